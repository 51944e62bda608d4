//! Tests whole clusters in the simulator, with all kinds of faults. The simulator must find deliberate bugs
//! in a state machine, and must find nothing in correct code.

use std::{collections::BTreeMap, io, time::Duration};

use raft_actor::{
    config::Config,
    entry::SnapshotView,
    state_machine::{Position, StateMachine, StateMachineError},
};
use raft_actor_testkit::{
    Chance, Coverage, FaultKind, Faults, Operation, Simulation, Workload,
    invariants::STATE_MACHINE_SAFETY,
    seeds,
    simulation::{NO_PANIC, coverage},
};
use serde::{Deserialize, Serialize};

use crate::{replay::assert_replays, support::first_seed};

/// A deliberate bug, as an application might have it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    None,
    /// Snapshots omit one of the lists.
    IncompleteSnapshot,
    /// The output depends on state that does not come from the log.
    UnstableOutput,
    ClearPanics,
    ReadPanics,
    NextPanics,
}

/// The lists by number, and the number of commands applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Ledger {
    lists: BTreeMap<u64, Vec<u64>>,
    commands: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Change {
    Append {
        list: u64,
        value: u64,
    },
    /// Clears the list if it has exactly this length.
    Clear {
        list: u64,
        length: u64,
    },
    /// Added in version 2.
    Reverse {
        list: u64,
    },
}

struct LedgerMachine {
    ledger: Ledger,
    bug: Bug,
    /// Counts calls since the node started, so it is not determined by the log. Used by
    /// [`Bug::UnstableOutput`].
    calls: u64,
    /// The version of the commands that this release can apply.
    version: u32,
}

impl StateMachine for LedgerMachine {
    type Command = Change;
    type Output = (u64, u64);

    fn version(&self) -> u32 {
        self.version
    }

    fn since(change: &Change) -> u32 {
        if matches!(change, Change::Reverse { .. }) { 2 } else { 1 }
    }

    fn apply(&mut self, at: Position, change: Change) -> (u64, u64) {
        self.calls += 1;
        let ledger = &mut self.ledger;
        ledger.commands += u64::from(at.version);
        let length = match change {
            Change::Append { list, value } => {
                let list = ledger.lists.entry(list).or_default();
                list.push(value);
                list.len() as u64
            }
            Change::Clear { list, length } => {
                assert!(self.bug != Bug::ClearPanics, "a bug");
                let list = ledger.lists.entry(list).or_default();
                let before = list.len() as u64;
                if before == length {
                    list.clear();
                }
                before
            }
            Change::Reverse { list } => {
                let list = ledger.lists.entry(list).or_default();
                list.reverse();
                list.len() as u64
            }
        };
        let commands = if self.bug == Bug::UnstableOutput { self.calls } else { ledger.commands };
        (length, commands)
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let mut ledger = self.ledger.clone();
        if self.bug == Bug::IncompleteSnapshot {
            ledger.lists.pop_first();
        }
        Some(Box::new(move |writer| {
            let bytes = postcard::to_vec(&ledger).map_err(io::Error::other)?;
            writer.write_all(&bytes)
        }))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let mut bytes = Vec::new();
        reader.read_to_end(&mut bytes)?;
        self.ledger = postcard::from_bytes(&bytes)?;
        Ok(())
    }

    fn check_snapshot(_: &mut dyn io::Read) -> Result<(), StateMachineError> {
        Ok(())
    }
}

/// A workload of clients that append to, clear and read three lists.
struct Ledgers(Bug);

impl Workload for Ledgers {
    type Machine = LedgerMachine;
    type Query = u64;
    type Answer = Vec<u64>;

    fn machine(&self) -> LedgerMachine {
        LedgerMachine { ledger: Ledger::default(), bug: self.0, calls: 0, version: 1 }
    }

    fn next(&self, client: u64, number: u64, chance: &mut Chance) -> Operation<Change, u64> {
        assert!(self.0 != Bug::NextPanics, "a bug");
        let list = chance.below(3);
        match chance.below(10) {
            0..5 => Operation::Write(Change::Append { list, value: client << 32 | number }),
            5..7 => Operation::Write(Change::Clear { list, length: chance.below(6) }),
            _ => Operation::Read(list),
        }
    }

    fn read(machine: &LedgerMachine, list: &u64) -> Vec<u64> {
        assert!(machine.bug != Bug::ReadPanics, "a bug");
        machine.ledger.lists.get(list).cloned().unwrap_or_default()
    }
}

/// The same clients during an upgrade to version 2.
struct Upgrade;

impl Workload for Upgrade {
    type Machine = LedgerMachine;
    type Query = u64;
    type Answer = Vec<u64>;

    fn machine(&self) -> LedgerMachine {
        LedgerMachine { version: 2, ..Ledgers(Bug::None).machine() }
    }

    fn previous_machine(&self) -> Option<LedgerMachine> {
        Some(Ledgers(Bug::None).machine())
    }

    fn next(&self, client: u64, number: u64, chance: &mut Chance) -> Operation<Change, u64> {
        match chance.below(10) {
            0 => Operation::Write(Change::Reverse { list: chance.below(3) }),
            _ => Ledgers(Bug::None).next(client, number, chance),
        }
    }

    fn read(machine: &LedgerMachine, list: &u64) -> Vec<u64> {
        Ledgers::read(machine, list)
    }
}

fn simulation(bug: Bug) -> Simulation<Ledgers> {
    Simulation::new(Ledgers(bug))
}

/// Checks that enough has happened to make the runs a meaningful test. `minimum` applies to each run.
#[track_caller]
fn assert_covered(total: &Coverage, minimum: &[(&'static str, u64)]) {
    println!("{total}");
    let runs = total.count(coverage::RUNS);
    let minimum: Vec<_> = minimum.iter().map(|(name, each)| (*name, each * runs)).collect();
    assert_eq!(total.below(&minimum), [""; 0]);
}

#[test]
fn no_rule_is_broken_under_any_combination_of_faults() {
    let faults = Faults::default().every(Duration::from_secs(1));
    let total = simulation(Bug::None).faults(faults).duration(Duration::from_secs(20)).check(1..=seeds(3));
    let minimum = [
        (coverage::ACKNOWLEDGED, 100),
        (coverage::IN_SESSIONS, 50),
        (coverage::PRODUCER_CRASHES, 5),
        (coverage::READS, 50),
        (coverage::ELECTIONS, 2),
        (coverage::DEADLINES, 5),
        (coverage::SNAPSHOTS, 1),
        (coverage::MEMBERSHIP_CHANGES, 1),
    ];
    assert_covered(&total, &minimum);
    if total.count(coverage::RUNS) >= 20 {
        // In-memory disks have no bit flips. The other kinds have their own tests.
        let others = [
            FaultKind::BitFlip,
            FaultKind::OldCopy,
            FaultKind::Misbehaviour,
            FaultKind::LostDatabase,
            FaultKind::Upgrade,
        ];
        let kinds = FaultKind::ALL.into_iter().filter(|kind| !others.contains(kind)).map(FaultKind::name);
        let missing: Vec<&str> = kinds.filter(|name| total.count(name) == 0).collect();
        assert_eq!(missing, [""; 0], "every kind of fault occurs");
    }
}

#[test]
fn lost_disks_heal_without_an_operator_under_any_combination_of_faults() {
    let faults = Faults::default().with(FaultKind::LostDisk, 12).every(Duration::from_secs(1));
    let simulation = simulation(Bug::None).with_self_repair().faults(faults).clients(2);
    let total = simulation.check(first_seed()..first_seed() + seeds(3));
    assert_covered(&total, &[(coverage::ACKNOWLEDGED, 50), (coverage::DISKS_HEALED, 1)]);
}

#[test]
fn spares_replace_dead_voters_under_any_combination_of_faults() {
    let faults = Faults::default().with(FaultKind::Members, 20).every(Duration::from_secs(1));
    let simulation = simulation(Bug::None).with_self_repair().faults(faults).clients(2);
    let total = simulation.check((first_seed()..first_seed() + seeds(4)).map(|seed| 2 * seed + 1));
    assert_covered(&total, &[(coverage::ACKNOWLEDGED, 50)]);
    assert_eq!(total.below(&[(coverage::VOTERS_REPLACED, seeds(1))]), [""; 0]);
}

#[test]
fn no_rule_is_broken_if_the_state_is_in_a_database() {
    // With a short log, a node that was away needs a snapshot.
    let mut config = Config::default();
    (config.snapshot_entries, config.trailing_entries) = (20, 5);
    let faults = Faults::default().every(Duration::from_secs(1));
    let simulation = simulation(Bug::None).with_databases().config(config).faults(faults);
    let total = simulation.duration(Duration::from_secs(20)).check(1..=seeds(3));
    assert_covered(&total, &[(coverage::ACKNOWLEDGED, 100), (coverage::IN_SESSIONS, 50)]);
    assert!(total.count(coverage::INSTALLED) > 0, "a node receives a snapshot");
}

#[test]
fn no_rule_is_broken_while_nodes_are_upgraded_and_lose_their_databases() {
    let mut config = Config::default();
    (config.snapshot_entries, config.trailing_entries) = (20, 5);
    let faults = Faults::default().with(FaultKind::Upgrade, 6).with(FaultKind::LostDatabase, 12);
    let in_memory = Simulation::new(Upgrade).faults(faults.every(Duration::from_secs(1)));
    let total = in_memory.check(1..=seeds(2));
    assert_covered(&total, &[(coverage::ACKNOWLEDGED, 50), (FaultKind::Upgrade.name(), 1)]);
    let total = in_memory.with_databases().config(config).check(1..=seeds(3));
    let minimum =
        [(coverage::ACKNOWLEDGED, 100), (FaultKind::LostDatabase.name(), 1), (coverage::RESTORED, 1)];
    assert_covered(&total, &minimum);
}

#[test]
fn the_same_seed_gives_the_same_run_in_another_process() {
    let faults = Faults::default().every(Duration::from_secs(1));
    let simulation = simulation(Bug::None).faults(faults).duration(Duration::from_secs(10));
    assert_replays(|seed| simulation.run(seed).expect("no rule is broken").hash);
}

/// Returns a simulation that restarts nodes all the time, and takes many snapshots.
fn simulation_with_restarts(bug: Bug) -> Simulation<Ledgers> {
    let mut config = Config::default();
    (config.snapshot_entries, config.trailing_entries) = (20, 5);
    let faults = Faults::none().with(FaultKind::Restart, 1).every(Duration::from_millis(500));
    simulation(bug).config(config).faults(faults).duration(Duration::from_secs(8))
}

#[test]
fn a_snapshot_that_lacks_a_field_is_found_and_the_failure_is_reduced() {
    let simulation = simulation_with_restarts(Bug::IncompleteSnapshot);
    let failure = simulation.run(1).expect_err("this seed finds the bug");
    assert_eq!(failure.violation.invariant, STATE_MACHINE_SAFETY, "{failure}");
    let before = failure.faults.len();
    let reduced = simulation.shrink(failure, 8);
    println!("{reduced}");
    assert!(reduced.faults.len() < before, "fewer than {before} faults are left: {}", reduced.faults.len());
    let again = simulation.replay(reduced.seed, &reduced.numbers());
    assert_eq!(again.expect_err("the same run fails again"), reduced);
}

#[test]
fn an_output_that_does_not_only_depend_on_the_log_is_found() {
    let failure = simulation_with_restarts(Bug::UnstableOutput).run(1).expect_err("this seed finds the bug");
    assert_eq!(failure.violation.invariant, STATE_MACHINE_SAFETY, "{failure}");
}

#[test]
fn without_faults_no_write_fails() {
    let simulation = simulation(Bug::None).faults(Faults::none()).duration(Duration::from_secs(10));
    let coverage = simulation.run(1).expect("no rule is broken").coverage;
    assert_eq!((coverage.count(coverage::UNKNOWN), coverage.count(coverage::REJECTED)), (0, 0), "{coverage}");
    assert!(coverage.count(coverage::ELECTIONS) <= 2 && coverage.count(coverage::ACKNOWLEDGED) > 50);
}

/// Returns a simulation with ten seconds of faults of one kind. At the end of each run, the cluster must have
/// a leader, every node must serve requests, and no acknowledged data may be lost.
fn simulation_of(kind: FaultKind) -> Simulation<Ledgers> {
    let faults = Faults::none().with(kind, 1).every(Duration::from_secs(3));
    simulation(Bug::None).faults(faults).duration(Duration::from_secs(10))
}

#[test]
fn a_cluster_recovers_from_a_misbehaving_member() {
    let total = simulation_of(FaultKind::Misbehaviour).check(1..=seeds(3));
    assert_covered(&total, &[(FaultKind::Misbehaviour.name(), 1), (coverage::ACKNOWLEDGED, 50)]);
}

#[test]
fn a_cluster_recovers_from_a_misbehaving_member_while_other_faults_occur() {
    let faults = Faults::default().with(FaultKind::Misbehaviour, 12).every(Duration::from_secs(1));
    let simulation = simulation(Bug::None).faults(faults).duration(Duration::from_secs(15));
    let total = simulation.check(1..=seeds(2));
    assert_covered(&total, &[(FaultKind::Misbehaviour.name(), 1), (coverage::ACKNOWLEDGED, 50)]);
}

#[test]
fn a_node_recovers_the_data_that_its_disk_has_lost() {
    let total = simulation_of(FaultKind::OldCopy).check(1..=seeds(2));
    assert_covered(&total, &[(FaultKind::OldCopy.name(), 1), (coverage::ACKNOWLEDGED, 50)]);
}

/// With these seeds, forged messages once fenced most nodes of a new cluster, so that it never elected a
/// leader.
#[test]
fn forged_messages_cannot_fence_a_new_cluster() {
    simulation_of(FaultKind::Misbehaviour).check([275, 673, 719, 760]);
}

#[test]
fn a_panic_is_reported_with_its_command_and_without_advice_for_operators() {
    let what = simulation(Bug::ClearPanics).run(1).unwrap_err().violation.what;
    assert!(what.contains("(a bug); the command is Clear { list: ") && !what.contains("skip"), "{what}");
}

#[test]
fn a_panic_in_the_workload_fails_the_run() {
    for bug in [Bug::ReadPanics, Bug::NextPanics] {
        let violation = simulation(bug).run(1).unwrap_err().violation;
        assert_eq!((violation.invariant, &*violation.what), (NO_PANIC, "a bug"));
    }
}
