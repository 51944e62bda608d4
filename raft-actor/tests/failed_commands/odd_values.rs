//! The traits of an application's values can have bugs, too.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use futures_util::{FutureExt, future::join_all};
use raft_actor::{
    Batch, BatchStateMachine, Config, Node, Position, SerdeMachine, Sessions, SnapshotView, StateMachine,
    StateMachineError,
    internal::MachineInfo,
    sessions::{SessionCommand, SessionLimits, SessionOutput},
    state_machine::Records,
};
use raft_actor_testkit::{MemoryLog, SimRuntime, internal::site::Site};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::site::is_skipped;
use crate::support::simulate;

/// Panics in the trait that it names.
#[derive(Debug, PartialEq)]
struct Odd(String);

impl Serialize for Odd {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        assert_ne!(self.0, "Serialize");
        self.0.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Odd {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Odd, D::Error> {
        String::deserialize(deserializer).inspect(|name| assert_ne!(name, "Deserialize")).map(Odd)
    }
}

impl Drop for Odd {
    fn drop(&mut self) {
        assert_ne!(self.0, "Drop");
    }
}

#[derive(PartialEq, Serialize, Deserialize)]
enum Command {
    Return(String),
    KeepAndPanic(String),
    Panic(HashMap<u8, u8>),
}

/// Only one test sends `Panic`.
static PANICS: AtomicU64 = AtomicU64::new(0);

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Odds(Vec<Odd>);

impl StateMachine for Odds {
    type Command = Command;
    type Output = Odd;

    fn apply(&mut self, _: Position, command: Command) -> Odd {
        match command {
            Command::Return(name) => return Odd(name),
            Command::KeepAndPanic(name) => self.0.push(Odd(name)),
            Command::Panic(_) => _ = PANICS.fetch_add(1, Relaxed),
        }
        panic!("a bug")
    }
}

type OddNode = Node<Sessions<SerdeMachine<Odds>>>;

async fn start<S: BatchStateMachine>(simulator: &Arc<SimRuntime>, state: fn() -> S) -> (Site, Vec<Node<S>>) {
    let mut config = Config::default();
    config.skip_panics = Some(true);
    let cluster: Site = Site::new(simulator, 3, config);
    (1..=3).for_each(|node| cluster.volume(node).replace_log(MemoryLog::new().with_incarnation(node)));
    let nodes = join_all((1..=3).map(|node| cluster.start(node, state()))).await;
    cluster.sleep(3000).await;
    (cluster, nodes)
}

fn odds() -> Sessions<SerdeMachine<Odds>> {
    Sessions::new(SerdeMachine::new(Odds::default()))
}

async fn expect_writes(nodes: &[OddNode]) {
    for node in nodes {
        node.write(SessionCommand::WithoutSession(Command::Return(String::new()))).await.unwrap();
        node.read(|_| ()).await.unwrap();
    }
}

#[test]
fn a_panic_in_a_trait_of_an_output_fails_at_most_its_request() {
    simulate(1, async |simulator| {
        let (_cluster, nodes) = start(&simulator, odds).await;
        let opened = nodes[0].write(SessionCommand::Open(SessionLimits::default())).await;
        let Ok(SessionOutput::Opened(session)) = opened else { panic!("{opened:?}") };
        for (sequence, name) in (1..).zip(["Serialize", "Deserialize", "Drop"]) {
            for node in &nodes {
                let command = || Command::Return(name.to_owned());
                // This client leaves at once.
                assert!(node.write(SessionCommand::WithoutSession(command())).now_or_never().is_none());
                let repeated =
                    SessionCommand::InSession { session, sequence, lowest_awaited: 1, command: command() };
                for write in [SessionCommand::WithoutSession(command()), repeated] {
                    std::mem::forget(node.write(write).await);
                }
                expect_writes(&nodes).await;
            }
        }
    });
}

#[test]
fn a_panic_in_the_drop_of_a_half_changed_state_stops_no_node() {
    simulate(1, async |simulator| {
        let (_cluster, nodes) = start(&simulator, odds).await;
        let command = Command::KeepAndPanic("Drop".to_owned());
        assert!(is_skipped(&nodes[0].write(SessionCommand::WithoutSession(command)).await));
        expect_writes(&nodes).await;
    });
}

#[test]
fn a_repeated_command_with_a_hash_map_causes_no_further_panic() {
    simulate(1, async |simulator| {
        let (_cluster, nodes) = start(&simulator, odds).await;
        for _ in 0..5 {
            let command = Command::Panic((0..20).zip(0..).collect());
            assert!(is_skipped(&nodes[0].write(SessionCommand::WithoutSession(command)).await));
        }
        assert_eq!(PANICS.load(Relaxed), 1);
    });
}

/// Panics on a command even if it is skipped, as a wrapper with a bug would.
struct Wrapper;

impl BatchStateMachine for Wrapper {
    type Command = ();
    type Output = ();

    const INFO: MachineInfo = MachineInfo { receives_skipped_commands: true, ..MachineInfo::DEFAULT };

    fn apply_batch(&mut self, batch: &mut Batch<'_, Wrapper>) -> Result<(), StateMachineError> {
        assert!(batch.next()?.is_none());
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Option<SnapshotView>, StateMachineError> {
        Ok(Some(Box::new(|_| Ok(()))))
    }

    fn restore(&mut self, _: &Records, _: &mut dyn std::io::Read) -> Result<(), StateMachineError> {
        Ok(())
    }

    fn check_snapshot(_: &mut dyn std::io::Read) -> Result<(), StateMachineError> {
        Ok(())
    }
}

#[test]
fn a_failure_at_a_skipped_command_asks_for_a_fixed_build() {
    simulate(1, async |simulator| {
        let (cluster, nodes) = start(&simulator, || Wrapper).await;
        nodes[0].write(()).await.unwrap_err();
        cluster.sleep(3000).await;
        assert!(nodes[0].status().await.replication_error.unwrap().contains("no skip helps"));
    });
}
