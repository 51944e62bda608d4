//! The simulation finds the typical mistakes of a sharded application, and names them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use raft_actor::{
    NodeId, Position, Queries, SerdeMachine, Sharded, StateMachine,
    runtime::SharedRuntime,
    storage::{StorageError, Storages},
};
use raft_actor_testkit::{
    Chance, Faults, Operation, Simulation, Workload,
    invariants::{FLUSHED_IS_KEPT, STATE_MACHINE_SAFETY},
    simulation::{
        Disk, DiskFault, ENCODABLE, MemoryDisk, NO_PANIC, ROUTING, SAME_STATE, SNAPSHOTS_WORK, STAYS_UP,
        coverage,
    },
};
use serde::{Deserialize, Serialize};

use super::accounts::{BUG, Bug, Customers};

/// Moves and restarts for the upgrade are enough to find these bugs.
fn short<W: Workload>(workload: W) -> Simulation<W> {
    Simulation::new(workload).faults(Faults::none()).sizes([3]).duration(Duration::from_secs(5))
}

#[track_caller]
fn assert_found(bug: Bug, upgrades: bool, rule: &str, words: &str) {
    BUG.set(Some(bug));
    let failure = short(Customers { upgrades }).sharded().run(1).expect_err("the simulation finds the bug");
    println!("{failure}");
    assert_eq!(failure.violation.invariant, rule);
    assert!(failure.violation.what.contains(words));
}

#[test]
fn a_snapshot_that_omits_a_field_is_found() {
    assert_found(Bug::SnapshotOmitsReceipts, false, SNAPSHOTS_WORK, "the snapshot omits data");
}

#[test]
fn a_nondeterministic_apply_is_found_although_no_client_sees_it() {
    assert_found(Bug::ApplyUsesGlobalCounter, false, SAME_STATE, "`apply` is not deterministic");
}

#[test]
fn a_panic_is_reported_with_its_command() {
    assert_found(Bug::ApplyPanics, false, STAYS_UP, "(a bug); the command is Order {");
}

#[test]
fn a_panic_in_a_query_is_found() {
    assert_found(Bug::OneQueryPanics, false, NO_PANIC, "a bug");
}

#[test]
fn a_routing_key_that_differs_between_releases_is_found() {
    assert_found(Bug::ChangesRoutingKeys, true, ROUTING, "on a node with the previous release");
}

#[test]
fn a_query_with_another_routing_key_than_its_commands_is_found() {
    assert_found(
        Bug::QueriesHaveOtherKeys,
        false,
        ROUTING,
        "`query_key` must return the key of the commands",
    );
}

#[test]
fn a_release_that_cannot_read_old_commands_is_found() {
    assert_found(Bug::RejectsOldCommands, true, ENCODABLE, "in a log of the previous release");
}

#[test]
fn a_release_that_cannot_read_old_snapshots_is_found() {
    assert_found(Bug::RejectsOldSnapshots, true, SNAPSHOTS_WORK, "the current release can't read a snapshot");
}

#[test]
fn new_formats_and_rules_before_their_version_are_found() {
    assert_found(Bug::WritesNewCommandsEarly, true, ENCODABLE, "the previous release can't decode");
    assert_found(
        Bug::WritesNewSnapshotsEarly,
        true,
        SNAPSHOTS_WORK,
        "the previous release can't read a snapshot",
    );
    assert_found(Bug::ChargesFeeEarly, true, STATE_MACHINE_SAFETY, "a replica with the previous release");
}

/// Every start finds it empty.
struct ForgetfulDisk;

impl Disk for ForgetfulDisk {
    fn open(&self, node: NodeId, runtime: &SharedRuntime) -> Result<Storages, StorageError> {
        MemoryDisk::new().open(node, runtime)
    }

    fn cut_power(&self, _: u64) {}

    fn inject(&self, _: DiskFault, _: u64) -> bool {
        false
    }

    fn end_faults(&self) {}
}

#[test]
fn a_storage_that_breaks_an_invariant_is_found_with_its_group() {
    let simulation = short(Customers { upgrades: true }).disks(|_| Arc::new(ForgetfulDisk));
    let violation = simulation.sharded().run(1).unwrap_err().violation;
    assert_eq!(violation.invariant, FLUSHED_IS_KEPT);
    assert!(violation.what.starts_with("in group 0, "), "{violation}");
}

#[test]
fn a_failure_shrinks_and_replays() {
    BUG.set(Some(Bug::SnapshotOmitsReceipts));
    let faults = Faults::default().every(Duration::from_millis(200));
    let simulation = short(Customers { upgrades: false }).faults(faults).sharded();
    let failure = simulation.run(1).unwrap_err();
    assert!(!failure.faults.is_empty(), "{failure}");
    let shortest = simulation.shrink(failure, 20);
    assert!(shortest.to_string().ends_with("\nreplay(1, &[])"), "a move is enough: {shortest}");
    assert_eq!(simulation.replay(1, &[]), Err(shortest));
}

#[test]
fn invalid_numbers_of_shards_and_groups_are_reported() {
    let simulation = short(Customers { upgrades: false }).sharded();
    for (simulation, name) in
        [(simulation.clone().shards(0), "shards"), (simulation.initial_groups(0), "groups")]
    {
        let violation = simulation.run(1).unwrap_err().violation;
        assert_eq!(violation.invariant, STAYS_UP);
        assert!(violation.what.contains(&format!("the number of {name} must be between")), "{violation}");
    }
}

#[test]
fn the_same_workload_runs_on_one_group() {
    assert!(short(Customers { upgrades: true }).check([1]).count(coverage::ACKNOWLEDGED) > 10);
}

/// A state as `Service` wraps it. Its snapshots and its digest lack `tickets`.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Visits {
    pages: BTreeMap<String, u64>,
    #[serde(skip)]
    tickets: raft_actor::Transient<u64>,
}

impl StateMachine for Visits {
    /// A page, and whether the visitor wants a ticket.
    type Command = (String, bool);
    type Output = Option<u64>;

    fn apply(&mut self, _: Position, (page, wants_ticket): (String, bool)) -> Option<u64> {
        *self.pages.entry(page).or_default() += 1;
        *self.tickets += 1;
        wants_ticket.then_some(*self.tickets)
    }
}

impl Queries for Visits {
    type Query = Option<String>;
    /// The visits of the page, and the number of pages in the shard.
    type Answer = (Option<u64>, usize);

    fn answer(&self, page: Option<String>) -> (Option<u64>, usize) {
        (page.and_then(|page| self.pages.get(&page).copied()), self.pages.len())
    }
}

impl Sharded for Visits {
    fn command_key((page, _): &(String, bool)) -> Option<impl AsRef<[u8]>> {
        Some(page).filter(|page| *page != "page0")
    }

    fn query_key(page: &Option<String>) -> Option<impl AsRef<[u8]>> {
        page.as_ref()
    }
}

#[derive(Default)]
struct Visitors {
    want_tickets: bool,
    upgrades: bool,
}

impl Workload for Visitors {
    type Machine = SerdeMachine<Visits>;
    type Query = Option<String>;
    type Answer = (Option<u64>, usize);

    fn previous_machine(&self) -> Option<Self::Machine> {
        self.upgrades.then(SerdeMachine::default)
    }

    fn machine(&self) -> Self::Machine {
        SerdeMachine::default()
    }

    fn next(&self, _: u64, _: u64, chance: &mut Chance) -> Operation<(String, bool), Option<String>> {
        let page = format!("page{}", chance.below(10));
        match chance.below(5) {
            0 => Operation::Read(None),
            1 => Operation::Read(Some(page)),
            _ => Operation::Write((page, self.want_tickets)),
        }
    }

    fn read(visits: &Self::Machine, page: &Option<String>) -> Self::Answer {
        visits.answer(page.clone())
    }
}

#[test]
fn a_serde_state_machine_runs_with_requests_that_have_no_routing_key() {
    let simulation = short(Visitors::default()).faults(Faults::default());
    let total = simulation.sharded().shards(5).initial_groups(3).check(0..raft_actor_testkit::seeds(1));
    let minimum =
        [(coverage::ACKNOWLEDGED, 20), (coverage::REJECTED, 1), (coverage::READS, 20), (coverage::MOVES, 1)];
    assert_eq!(total.below(&minimum), Vec::<String>::new());
}

#[test]
fn a_field_that_all_replicas_lose_in_a_move_is_found_without_a_digest_of_it() {
    let failure = short(Visitors { want_tickets: true, upgrades: false }).sharded().run(1).unwrap_err();
    assert_eq!(failure.violation.invariant, STATE_MACHINE_SAFETY);
    assert!(failure.violation.what.contains("but a copy without faults with"), "{failure}");
}

#[test]
fn a_previous_release_of_the_same_type_is_refused() {
    let failure = short(Visitors { want_tickets: false, upgrades: true }).sharded().run(1).unwrap_err();
    assert!(failure.violation.what.contains("combine them with `Release`"), "{failure}");
}
