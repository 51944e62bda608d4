//! A few seeds of the mixed simulation. The example `mixed` runs thousands.

use std::{cell::Cell, sync::Arc};

use raft_actor_testkit::simulation::{
    Coverage, Report,
    mixed::{self, Pairs},
};
use raft_storage_file::simulation::SimulatedStorage;

fn run(seed: u64) -> (Report, Pairs) {
    mixed::run(seed, |seed| Arc::new(SimulatedStorage::new(seed))).unwrap_or_else(|it| panic!("{it}"))
}

#[test]
fn automation_does_no_harm_where_features_and_faults_meet() {
    let mut pairs = Pairs::default();
    [1, 10, 22, 36, 48, 83].into_iter().for_each(|seed| pairs.add(&run(seed).1));
    let met = Vec::from_iter(pairs.counts().into_iter().filter(|it| it.1 > 0).map(|it| it.0));
    let has_met = |pair: &str| met.iter().any(|it| it == pair);
    for pair in ["Turns + FullDisks", "Shards + Restore", "Spares + SmallDisk", "SelfRepair + MissingVolume"]
    {
        assert!(has_met(pair), "{pair} is not in {met:?}");
    }
    assert!(!has_met("Witness + Shards"));
}

#[test]
fn no_node_applies_a_skipped_command_where_panics_and_faults_meet() {
    let mut coverage = Coverage::default();
    [0, 1, 1152, 1473]
        .into_iter()
        .for_each(|seed| coverage.add(&run(mixed::FIRST_SEED_WITH_PANICS + seed).0.coverage));
    assert!(coverage.to_string().contains("commands skipped by the leader"), "{coverage}");
}

#[test]
fn automation_does_no_harm_while_machines_come_and_go() {
    let mut coverage = Coverage::default();
    (1..=4).for_each(|seed| coverage.add(&run(mixed::FIRST_SEED_WITH_CHANGES + seed).0.coverage));
    assert!(coverage.to_string().contains("machines replaced in turn"), "{coverage}");
}

#[test]
fn a_group_regains_its_size_after_a_removed_node_has_become_a_successor() {
    thread_local!(static TIMING: Cell<u64> = const { Cell::new(0) });
    // The faults of this seed lead there with about half of all disk speeds.
    let is_reached = |timing| {
        TIMING.set(timing);
        let outcome = mixed::run(mixed::FIRST_SEED_WITH_PANICS + 1380, |seed| {
            Arc::new(SimulatedStorage::new(fastrand::Rng::with_seed(seed ^ TIMING.get()).u64(..)))
        });
        let (report, _) = outcome.unwrap_or_else(|it| panic!("{it}"));
        report.coverage.to_string().contains("replicas restored after a succession")
    };
    assert!((1..=12).any(is_reached));
}

#[test]
fn slowness_causes_no_outage() {
    // In seed 167, a turn begins during a slow command.
    let mut coverage = Coverage::default();
    [2, 11, 16, 167].into_iter().for_each(|seed| coverage.add(&run(seed).0.coverage));
    assert!(coverage.to_string().contains("large snapshots sent over slow links"), "{coverage}");
}

#[test]
fn a_mixed_run_depends_only_on_its_seed() {
    assert_eq!(run(1), run(1));
}
