//! Power cuts and disk errors, while groups write, start and stop, and while the log copies old records.

use std::io::ErrorKind;

use raft_actor::{
    storage::{GroupStorage, StorageError},
    types::GroupId,
};
use raft_actor_testkit::seeds;
use raft_storage_file::simulated_disk::{SimulatedDisk, Unflushed};

use super::{Models, Node, random_step, segments, storage};
use crate::support::{Model, Step, block_on, some_below, vote};

const GROUPS: u32 = 4;

/// Runs random steps until the disk fails. Returns the acknowledged content, and the attempted one. Group 0
/// writes only at the start, so its records have to be copied again and again.
fn run_until_cut(disk: &SimulatedDisk, seed: u64, steps: u32) -> [Models; 2] {
    let (mut random, mut node) = (fastrand::Rng::with_seed(seed), Node::on(storage(disk)));
    let mut acknowledged: Models = (0..GROUPS).map(|group| (group, Model::default())).collect();
    for number in 0..steps {
        let group = if number < 5 { 0 } else { random.u32(1..GROUPS) };
        match random.u8(..30) {
            0 => node.groups.clear(),
            1 => drop(node.groups.remove(&group)),
            _ => {}
        }
        let (step, mut attempted) =
            (random_step(&mut random, group, &acknowledged[&group]), acknowledged.clone());
        attempted.get_mut(&group).unwrap().apply(&step);
        let started = node.groups.contains_key(&group) || node.start(group).is_ok();
        assert!(!started || node.models[&group] == acknowledged[&group], "seed {seed}, step {number}");
        if !started || node.try_run(group, &step).is_err() {
            return [acknowledged, attempted];
        }
        acknowledged = attempted;
    }
    [acknowledged.clone(), acknowledged]
}

fn check(crashed: &SimulatedDisk, allowed: &[Models; 2], what: &str) {
    let mut node = Node::open(crashed, 0..GROUPS).unwrap_or_else(|error| panic!("{what}: {error}"));
    assert!(allowed.contains(&node.models), "{what}: found {:?}", node.models);
    node.push(1, 1000, 700);
    let again = Node::open(&crashed.crash(Unflushed::Dropped), 0..GROUPS).unwrap();
    assert!((&again.models, &again.incarnations) == (&node.models, &node.incarnations), "{what}");
}

#[test]
fn a_power_cut_loses_no_acknowledged_write_of_any_group() {
    let whole = SimulatedDisk::new();
    run_until_cut(&whole, 1, 130);
    let oldest = segments(&whole)[0].to_string_lossy().into_owned();
    assert!(!oldest.ends_with("01.seg"), "the workload has copied group 0");
    for stop in some_below(whole.calls().total() + 1) {
        let disk = SimulatedDisk::new();
        disk.fail_after(stop, ErrorKind::Other);
        let allowed = run_until_cut(&disk, 1, 130);
        for unflushed in [Unflushed::Kept, Unflushed::Dropped, Unflushed::Torn(stop), Unflushed::Torn(!stop)]
        {
            check(&disk.crash(unflushed), &allowed, &format!("power cut after call {stop}, {unflushed:?}"));
        }
    }
}

#[test]
fn random_work_survives_a_power_cut_and_another_one_during_the_recovery() {
    for seed in 0..seeds(20) {
        let (disk, mut random) = (SimulatedDisk::new(), fastrand::Rng::with_seed(!seed));
        disk.fail_after(random.u64(..1500), ErrorKind::Other);
        let allowed = run_until_cut(&disk, seed, 400);
        let crashed = disk.crash(Unflushed::Torn(seed));
        crashed.fail_after(random.u64(..60), ErrorKind::Other);
        drop(Node::open(&crashed, 0..GROUPS));
        check(&crashed.crash(Unflushed::Torn(!seed)), &allowed, &format!("seed {seed}"));
    }
}

#[test]
fn a_failed_flush_stops_all_groups_and_is_never_repeated() {
    let disk = SimulatedDisk::new();
    let mut node = Node::open(&disk, 0..3).unwrap();
    (0..2).for_each(|group| node.push(group, 1, 10));
    disk.fail_next_sync();
    assert!(matches!(node.try_run(0, &Step::Write(vec![vote(1, 9)])), Err(StorageError::Io { .. })));
    let calls = disk.calls();
    assert!(matches!(block_on(node.log(1).write(&[vote(2, 1)])), Err(StorageError::Poisoned { .. })));
    assert!(node.log(2).scrubber().unwrap().check(0).is_err(), "an idle group notices it too");
    node.groups.clear();
    assert_eq!(disk.calls(), calls);
    assert_eq!(Node::open(&disk.crash(Unflushed::Dropped), 0..3).unwrap().models, node.models);
}

#[test]
fn a_removed_replica_never_returns() {
    for writes in [0, 20, 100] {
        let disk = SimulatedDisk::new();
        let mut node = Node::open(&disk, 0..2).unwrap();
        node.push(1, 5, 10);
        node.groups.remove(&1);
        node.storage.remove(GroupId(1)).unwrap();
        node.churn(0, writes);
        let again = Node::open(&disk.crash(Unflushed::Dropped), 0..2).unwrap();
        assert_eq!((&again.models[&0], &again.models[&1]), (&node.models[&0], &Model::default()));
        assert_ne!(again.incarnations[&1], node.incarnations[&1]);
    }
}
