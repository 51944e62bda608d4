//! Runs the test suites for logs, groups and power cuts on the file storage, and uses a real disk.

mod planted_bugs;

use std::{cell::Cell, sync::Arc};

use raft_actor::storage::LogStorage;
use raft_actor_testkit::{
    MemoryGroupStorage, MemoryLog,
    simulation::MemoryDisk,
    suite::{group_storage, log_storage, power_cuts},
};
use raft_storage_file::{
    FileLog, Options, SharedGroupStorage, simulated_disk::SimulatedDisk, simulation::SimulatedStorage,
};

use crate::support::{FOLDER, IDENTITY, Model, block_on, options, workload};

fn check_in_memory(options: &Options) {
    let seeds = Cell::new(42);
    let fresh = || {
        let (disk, options) = (Arc::new(SimulatedDisk::new()), options.clone());
        // The seed determines the incarnation.
        let options = options.with_seed(seeds.replace(seeds.get() + 1));
        async move || FileLog::open_on(disk.clone(), FOLDER, IDENTITY, options.clone()).unwrap()
    };
    log_storage::check_strict(fresh, |future| block_on(future), &[]);
}

#[test]
fn the_log_follows_the_contract_with_small_segments() {
    check_in_memory(&options().with_segment_bytes(16 << 10).with_tail_bytes(200));
}

#[test]
fn the_log_follows_the_contract_with_background_work() {
    check_in_memory(&Options::default().with_segment_bytes(64 << 10));
}

#[test]
fn the_file_storage_survives_power_cuts() {
    power_cuts::check(|seed| Arc::new(SimulatedStorage::new(seed)));
}

#[test]
fn the_group_storage_follows_the_contract() {
    let shared = tempfile::tempdir().unwrap();
    let open = || SharedGroupStorage::new(shared.path(), IDENTITY).with_options(options());
    group_storage::check_strict(open, |future| block_on(future), &[]);
}

#[test]
fn the_memory_storages_pass_without_their_omitted_methods() {
    let fresh = || {
        let log = MemoryLog::new();
        async move || log.clone()
    };
    let omitted = ["LogState::incarnation", "LogStorage::scrubber", "LogStorage::erase"];
    log_storage::check_strict(fresh, |future| block_on(future), &omitted);
    let groups = MemoryGroupStorage::new();
    let omitted = ["GroupStorage::stored_groups", "GroupStorage::protect_replicas", "GroupStorage::damage"];
    group_storage::check_strict(|| groups.clone(), |future| block_on(future), &omitted);
    power_cuts::check(|_| Arc::new(MemoryDisk::new()));
}

#[test]
fn a_log_on_a_real_disk_contains_what_was_written() {
    let folder = tempfile::tempdir().unwrap();
    let open = || {
        let options = options().with_preallocate_in_background(true);
        let mut log = FileLog::open_with(folder.path(), IDENTITY, options).unwrap();
        let state = block_on(log.recover()).unwrap();
        (log, state)
    };
    let (mut log, _) = open();
    let mut model = Model::default();
    workload().into_iter().for_each(|step| model.run(&mut log, step));
    drop(log);
    let (mut log, state) = open();
    assert_eq!(Model::read(&mut log, &state).unwrap(), model);
}
