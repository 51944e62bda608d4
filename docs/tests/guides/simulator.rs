//! A state machine with a bug, and the simulation that finds it.

use std::{collections::BTreeMap, io, sync::Arc};

use raft_actor::{Position, Queries, Sharded, SnapshotView, StateMachine, StateMachineError};
use raft_actor_testkit::{
    Chance, Coverage, FaultKind, Faults, Operation, Simulation, Workload, simulation::coverage,
};
use raft_storage_file::simulation::SimulatedStorage;

#[derive(Default)]
struct Bank {
    balances: BTreeMap<String, u64>,
    receipts: u64,
}

impl StateMachine for Bank {
    type Command = (String, u64);
    type Output = u64;

    /// Deposits an amount and returns the number of the receipt.
    fn apply(&mut self, _: Position, (account, amount): (String, u64)) -> u64 {
        *self.balances.entry(account).or_default() += amount;
        self.receipts += 1;
        self.receipts
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let balances = self.balances.clone();
        Some(Box::new(move |writer| Ok(serde_json::to_writer(writer, &balances)?)))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        self.balances = serde_json::from_reader(reader)?;
        Ok(())
    }

    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        Self::default().restore(reader)
    }
}

struct Customers;

impl Workload for Customers {
    type Machine = Bank;
    type Query = String;
    type Answer = Option<u64>;

    fn machine(&self) -> Bank {
        Bank::default()
    }

    fn next(&self, _client: u64, _number: u64, chance: &mut Chance) -> Operation<(String, u64), String> {
        let account = (*chance.pick(&["anna", "ben", "cleo"])).to_owned();
        if chance.once_in(3) {
            Operation::Read(account)
        } else {
            Operation::Write((account, chance.below(100)))
        }
    }

    fn read(bank: &Bank, account: &String) -> Option<u64> {
        bank.balances.get(account).copied()
    }
}

fn run() -> Coverage {
    // ANCHOR: run
    let simulation = Simulation::new(Customers);
    let mut total = Coverage::default();
    for seed in 1..=20 {
        match simulation.run(seed) {
            Ok(report) => total.add(&report.coverage),
            Err(failure) => panic!("{}", simulation.shrink(failure, 15)),
        }
    }
    // ANCHOR_END: run
    total
}

#[test]
fn the_simulation_finds_the_missing_field() {
    let panic = std::panic::catch_unwind(run).expect_err("the snapshot lacks a field");
    let failure = panic.downcast_ref::<String>().expect("the panic carries the failure");
    super::assert_shown("guides/simulator.md", failure);
}

#[test]
fn the_coverage_reaches_its_minimum() {
    let no_snapshots = |mut config: raft_actor::config::Config| {
        config.snapshot_entries = 1_000_000;
        config
    };
    let simulation = Simulation::new(Customers).config(no_snapshots(Default::default()));
    let faults = Faults::none().with(FaultKind::Crash, 1);
    let total = simulation.faults(faults).run(1).expect("nothing is restored from a snapshot").coverage;
    // ANCHOR: coverage
    let minimum = [(coverage::ACKNOWLEDGED, 100), (FaultKind::Crash.name(), 5)];
    assert_eq!(total.below(&minimum), Vec::<String>::new());
    // ANCHOR_END: coverage
}

impl Queries for Bank {
    type Query = String;
    type Answer = Option<u64>;

    fn answer(&self, account: String) -> Option<u64> {
        self.balances.get(&account).copied()
    }
}

impl Sharded for Bank {
    fn command_key((account, _): &(String, u64)) -> Option<impl AsRef<[u8]>> {
        Some(account)
    }

    fn query_key(account: &String) -> Option<impl AsRef<[u8]>> {
        Some(account)
    }
}

#[test]
#[should_panic(expected = "a snapshot omits data")]
fn the_sharded_simulation_finds_the_missing_field() {
    // ANCHOR: sharded
    let simulation = Simulation::new(Customers).disks(|seed| Arc::new(SimulatedStorage::new(seed)));
    simulation.sharded().shards(4).check(1..=3);
    // ANCHOR_END: sharded
}
