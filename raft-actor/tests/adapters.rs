//! The hooks of an application pass through the adapters. `code_rules::adapters` checks that none is missing.

#![allow(deprecated, reason = "the adapters also forward the hooks for old releases")]

use std::{cell::RefCell, collections::BTreeSet, io, time::Duration};

use bytes::Bytes;
use raft_actor::{
    ClusterTime, Digest, FeedView, Position, Queries, SerdeMachine, Sessions, Sharded, SnapshotView,
    StateMachine, StateMachineError, internal::MachineInfo, state_machine::Records,
};
use raft_actor_testkit::{Chance, DurableMachine, Faults, Operation, Release, Simulation, Workload};
use serde::{Deserialize, Serialize};

thread_local! {
    /// A simulation runs on the thread of its test.
    static CALLED: RefCell<BTreeSet<&'static str>> = const { RefCell::new(BTreeSet::new()) };
}

fn called<T>(hook: &'static str, result: T) -> T {
    CALLED.with_borrow_mut(|hooks| hooks.insert(hook));
    result
}

#[track_caller]
fn assert_called(hooks: &str) {
    let called = CALLED.take();
    assert!(hooks.split(' ').all(|hook| called.contains(hook)), "expected {hooks}, but got {called:?}");
}

/// Defines hooks that record their calls.
macro_rules! recording {
    ($(fn $hook:ident $arguments:tt $(-> $output:ty)? = $result:expr;)*) => {
        $(fn $hook $arguments $(-> $output)? { called(stringify!($hook), ()); $result })*
    };
}

/// Calls a hook of an adapter, and expects that it reaches the application.
macro_rules! assert_forwarded {
    ($adapter:ty: $($hook:ident $arguments:tt),*) => {
        $(
            CALLED.take();
            let _ = <$adapter>::$hook $arguments;
            assert_called(stringify!($hook));
        )*
    };
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Probe;

impl StateMachine for Probe {
    type Command = u8;
    type Output = u8;
    const INFO: MachineInfo = MachineInfo { outbox_names: || vec!["mail"], ..MachineInfo::DEFAULT };

    recording! {
        fn apply(&mut self, _: Position, _: u8) -> u8 = 0;
        fn next_deadline(&self) -> Option<ClusterTime> = None;
        fn fire(&mut self, _: Position) = ();
        fn version(&self) -> u32 = 1;
        fn since(_: &u8) -> u32 = 1;
        fn erased_outputs(_: &u8) -> Option<impl Fn(&u8) -> bool> = None::<fn(&u8) -> bool>;
        fn is_retryable(_: &u8) -> bool = false;
        fn encode_command(_: &u8) -> Result<Bytes, StateMachineError> = Ok(Bytes::new());
        fn decode_command(_: &Bytes) -> Result<u8, StateMachineError> = Ok(0);
        fn snapshot(&self) -> Option<SnapshotView> = Some(Box::new(|_| Ok(())));
        fn restore(&mut self, _: &mut dyn io::Read) -> Result<(), StateMachineError> = Ok(());
        fn check_snapshot(_: &mut dyn io::Read) -> Result<(), StateMachineError> = Ok(());
        fn digest(&self) -> Option<Digest> = None;
        fn raise_counters(&mut self, _: u64) = ();
        fn change_feed(&self) -> Option<FeedView<'_>> = None;
        fn outbox_view(&self) -> Option<FeedView<'_>> = None;
        fn named_outbox(&self, _: &str) -> Option<FeedView<'_>> = None;
        fn acknowledge_outbox(&mut self, _: &str, _: u64) = ();
        fn start_from_backup(&mut self) = ();
        fn decode_first_layout(_: &Bytes) -> Result<u8, StateMachineError> = Ok(0);
        fn restore_first_layout(&mut self, _: &mut dyn io::Read) -> Result<(), StateMachineError> = Ok(());
        fn encode_first_layout_output(_: Position, _: &u8) -> Option<Bytes> = None;
        fn convert_first_layout_output(_: &Bytes) -> Option<Bytes> = None;
    }
}

fn check_state_hooks<M: raft_actor::BatchStateMachine>(it: &mut M) {
    let mut bytes = Vec::new();
    it.snapshot().unwrap().unwrap()(&mut bytes).unwrap();
    assert_forwarded!(M: snapshot(it), check_snapshot(&mut &*bytes));
    assert_forwarded!(M: restore(it, &Records::new(), &mut &*bytes));
    assert_forwarded!(M: next_deadline(it), version(it), digest(it), raise_counters(it, 1));
    assert_forwarded!(M: change_feed(it), outbox_view(it), named_outbox(it, "mail"));
    assert_eq!((M::INFO.outbox_names)(), ["mail"]);
}

fn check_command_hooks<M: raft_actor::BatchStateMachine<Command = u8, Output = u8>>() {
    let (at, bytes) = (Position::default(), &Bytes::from_static(&[0]));
    assert_forwarded!(M: since(&0), erased_outputs(&0), is_retryable(&0));
    assert_forwarded!(M: decode_command(bytes), decode_first_layout(bytes));
    assert_forwarded!(M: encode_first_layout_output(at, &0), convert_first_layout_output(bytes));
}

fn check_hooks<M: StateMachine<Command = u8, Output = u8>>(mut machine: M) {
    let (it, at) = (&mut machine, Position::default());
    assert_forwarded!(M: apply(it, at, 0), fire(it, at), acknowledge_outbox(it, "mail", 1));
    assert_forwarded!(M: start_from_backup(it), restore_first_layout(it, &mut io::empty()));
    check_command_hooks::<M>();
    check_command_hooks::<DurableMachine<M>>();
    check_state_hooks(it);
    check_state_hooks(&mut Sessions::new(DurableMachine::new(machine, None)));
}

#[test]
fn the_public_adapters_forward_the_hooks() {
    check_hooks(SerdeMachine::new(Probe));
    check_hooks(Release::<Probe, Probe>::Previous(Probe));
    check_hooks(Release::<Probe, Probe>::Current(Probe));
    assert_forwarded!(Release<Probe, Probe>: encode_command(&0));
}

/// A command has an id, which is also its output, and says whether it erases all outputs.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Echo {
    last: u64,
}

impl StateMachine for Echo {
    type Command = (u64, bool);
    type Output = u64;

    fn apply(&mut self, _: Position, (id, _): (u64, bool)) -> u64 {
        self.last = id;
        id
    }

    fn erased_outputs(&(id, erases): &(u64, bool)) -> Option<impl Fn(&u64) -> bool> {
        erases.then_some(move |output: &u64| {
            called(if *output == id { "own_output" } else { "other_output" }, true)
        })
    }
}

impl Queries for Echo {
    type Query = ();
    type Answer = u64;

    fn answer(&self, (): ()) -> u64 {
        0
    }

    fn answer_at(&self, now: ClusterTime, (): ()) -> u64 {
        called("answer_at", now.0)
    }
}

impl Sharded for Echo {
    fn command_key(_: &(u64, bool)) -> Option<impl AsRef<[u8]>> {
        Some([0])
    }

    fn query_key((): &()) -> Option<impl AsRef<[u8]>> {
        Some([0])
    }
}

struct Erasures;

impl Workload for Erasures {
    type Machine = SerdeMachine<Echo>;
    type Query = ();
    type Answer = u64;

    fn machine(&self) -> Self::Machine {
        SerdeMachine::default()
    }

    fn next(&self, client: u64, number: u64, chance: &mut Chance) -> Operation<(u64, bool), ()> {
        match chance.below(3) {
            0 => Operation::Read(()),
            kind => Operation::Write((client << 32 | number, kind == 1)),
        }
    }

    fn read(machine: &Self::Machine, (): &()) -> u64 {
        machine.last
    }
}

fn simulation() -> Simulation<Erasures> {
    Simulation::new(Erasures).clients(4).sizes([3]).duration(Duration::from_secs(10))
}

/// The fourth client repeats its writes after each crash, and so finds erased outputs.
#[test]
fn a_simulation_erases_outputs() {
    for simulation in [simulation(), simulation().with_databases()] {
        simulation.check([1]);
        assert_called("own_output other_output");
    }
}

#[test]
fn a_sharded_simulation_erases_outputs_and_passes_the_time_to_queries() {
    simulation().faults(Faults::none()).sharded().check([1]);
    assert_called("own_output other_output answer_at");
}
