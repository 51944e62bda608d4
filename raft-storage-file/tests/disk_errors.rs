//! Disks that return errors: failed writes and flushes, a full disk, and unreadable sectors.

use std::{io::ErrorKind, path::Path, sync::Arc, time::Duration};

use raft_actor::{
    error::StartError,
    node::Node,
    runtime::SharedRuntime,
    storage::{LogStorage, StorageError},
    types::{LogId, LogIndex, NodeId, Term},
};
use raft_actor_testkit::{network::Network, simulator::SimRuntime};
use raft_storage_file::{
    FileLog,
    disk::Disk,
    simulated_disk::{SimulatedDisk, Unflushed},
};

use crate::{
    nodes::Sum,
    support::{
        BLOCK, FOLDER, IDENTITY, Model, Step, append, block_on, command, open, options, run, segments,
        some_below, vote, workload,
    },
};

/// Creates a log with one entry, which takes two blocks.
fn log_with_one_entry() -> (SimulatedDisk, FileLog) {
    let disk = SimulatedDisk::new();
    let (mut log, _) = open(&disk).unwrap();
    block_on(log.write(&[vote(1, 1), append(vec![command(1, 1, 5000)])])).unwrap();
    (disk, log)
}

#[test]
fn after_a_failed_flush_every_call_fails() {
    let (disk, mut log) = log_with_one_entry();
    disk.fail_next_sync();
    let first = block_on(log.write(&[append(vec![command(2, 1, 50)])])).unwrap_err();
    assert!(first.to_string().contains("cannot flush /store/log/"), "{first}");
    let calls = disk.calls();
    let errors = [
        block_on(log.write(&[append(vec![command(2, 1, 50)])])).unwrap_err(),
        block_on(log.write(&[vote(2, 2)])).unwrap_err(),
        block_on(log.read(LogIndex(1), LogIndex(1), 100)).unwrap_err(),
        block_on(log.purge(LogId::new(Term(1), LogIndex(1)))).unwrap_err(),
    ];
    for error in errors {
        assert!(error.to_string().contains(&first.to_string()), "{error}");
    }
    drop(log);
    assert_eq!(disk.calls(), calls, "after the error, the log does not use the disk");
    assert_eq!(open(&disk.crash(Unflushed::Dropped)).unwrap().1.last(), LogId::new(Term(1), LogIndex(1)));
}

#[test]
fn a_single_failed_call_is_reported_and_loses_nothing() {
    let steps = workload();
    let whole = SimulatedDisk::new();
    let (mut log, _) = open(&whole).unwrap();
    let first = whole.calls().total();
    steps.iter().for_each(|step| run(&mut log, step).unwrap());
    let calls = whole.calls().total() - first;
    assert!(calls > 90, "the workload makes enough calls, not only {calls}");
    for failing in some_below(calls) {
        let disk = SimulatedDisk::new();
        let (mut log, _) = open(&disk).unwrap();
        disk.fail_once(failing, ErrorKind::Other);
        let mut acknowledged = Model::default();
        let mut steps = steps.iter().filter(|step| !matches!(step, Step::Reopen));
        let failed = steps.find(|step| match run(&mut log, step) {
            Ok(()) => {
                acknowledged.apply(step);
                false
            }
            Err(_) => true,
        });
        let mut attempted = acknowledged.clone();
        attempted.apply(failed.unwrap_or_else(|| panic!("the error of call {failing} was not reported")));
        for step in steps {
            let error = run(&mut log, step).unwrap_err();
            assert!(matches!(error, StorageError::Poisoned { .. }), "call {failing}: {error}");
        }
        drop(log);
        // The process restarts on the same machine. Some of the data that it reads may only be in the page
        // cache. A power cut after the restart must not lose this data.
        let found = Model::open(&disk).unwrap_or_else(|error| panic!("call {failing}: {error}"));
        let is_allowed = found.entries == acknowledged.entries || found.entries == attempted.entries;
        assert!(is_allowed, "call {failing}: found {found:?}");
        for unflushed in [Unflushed::Dropped, Unflushed::Kept, Unflushed::Torn(failing)] {
            let left = Model::open(&disk.crash(unflushed)).unwrap();
            assert_eq!(left, found, "call {failing}, {unflushed:?}: a restart loses no data");
        }
    }
}

#[test]
fn a_restart_flushes_data_that_was_only_in_memory() {
    // The calls are: two copies of the term and vote, their flush, the frame of the entry, and its flush.
    for failing in [2, 4] {
        let (disk, mut log) = log_with_one_entry();
        disk.fail_once(failing, ErrorKind::Other);
        block_on(log.write(&[vote(2, 2), append(vec![command(2, 2, 50)])])).unwrap_err();
        drop(log);
        let (mut log, state) = open(&disk).unwrap();
        let found = Model::read(&mut log, &state).unwrap();
        assert_eq!(found.hard_state.term, Term(2), "the data is still in memory");
        assert_eq!(Model::open(&disk.crash(Unflushed::Dropped)).unwrap(), found);
    }
}

#[test]
fn a_log_on_a_full_disk_continues_when_there_is_space_again() {
    let (disk, mut log) = log_with_one_entry();
    disk.set_bytes_max(Some(disk.paths().iter().map(|path| disk.bytes(path).unwrap().len() as u64).sum()));
    // The log can still write to existing files: votes, and entries while the segment has space.
    block_on(log.write(&[vote(2, 2), append(vec![command(2, 2, 100)])])).unwrap();
    let mut acknowledged = 2;
    let error = loop {
        match block_on(log.write(&[append(vec![command(acknowledged + 1, 2, 3000)])])) {
            Ok(()) => acknowledged += 1,
            Err(error) => break error,
        }
    };
    let is_full =
        matches!(&error, StorageError::Io { source, .. } if source.kind() == ErrorKind::StorageFull);
    assert!(is_full && error.to_string().contains("/store/log/spare-"), "{error}");
    drop(log);
    let disk = disk.crash(Unflushed::Dropped);
    let last = LogId::new(Term(2), LogIndex(acknowledged));
    // While the disk is full, the node can still start, read its log and vote.
    let (mut log, state) = open(&disk).unwrap();
    assert_eq!(state.last(), last);
    block_on(log.write(&[vote(3, 1)])).unwrap();
    drop(log);
    disk.set_bytes_max(None);
    let (mut log, state) = open(&disk).unwrap();
    assert_eq!((state.last(), state.hard_state.term), (last, Term(3)));
    block_on(log.write(&[append(vec![command(acknowledged + 1, 3, 3000)])])).unwrap();
}

/// A file system that copies on write can be full at any call, even if the file has its size already.
#[test]
fn any_call_but_a_flush_can_be_repeated_after_it_found_no_space() {
    let steps: Vec<Step> = workload().into_iter().filter(|step| !matches!(step, Step::Reopen)).collect();
    let mut repeated = 0;
    'calls: for failing in 0..120 {
        let disk = SimulatedDisk::new();
        let (mut log, _) = open(&disk).unwrap();
        disk.fail_once(failing, ErrorKind::StorageFull);
        let mut model = Model::default();
        for step in &steps {
            if let Err(error) = run(&mut log, step) {
                if !error.is_no_space() {
                    let is_final = ["flush", "remove"].iter().any(|call| error.to_string().contains(call));
                    assert!(is_final && run(&mut log, step).is_err(), "call {failing}: {error}");
                    continue 'calls;
                }
                Model::open(&disk.crash(Unflushed::Torn(failing))).unwrap();
                run(&mut log, step).unwrap();
                repeated += 1;
            }
            model.apply(step);
        }
        assert_eq!(Model::open(&disk.crash(Unflushed::Dropped)).unwrap(), model, "call {failing}");
    }
    assert!(repeated > 40, "only {repeated} calls were repeated");
}

#[test]
fn a_flush_that_finds_no_space_is_final() {
    let (disk, mut log) = log_with_one_entry();
    disk.fail_after(1, ErrorKind::StorageFull);
    let write = [append(vec![command(2, 1, 50)])];
    assert!(!block_on(log.write(&write)).unwrap_err().is_no_space());
    assert!(matches!(block_on(log.write(&write)), Err(StorageError::Poisoned { .. })));
}

#[test]
fn a_log_with_a_torn_write_opens_on_a_full_disk() {
    let (disk, log) = log_with_one_entry();
    let torn = disk.crash(Unflushed::Dropped);
    drop(log);
    torn.damage(&segments(&torn)[0], |bytes| bytes[3 * BLOCK + 600] = 1);
    torn.set_bytes_max(Some(0));
    let (mut log, _) = open(&torn).unwrap();
    let write = [append(vec![command(2, 1, 50)])];
    assert!(block_on(log.write(&write)).unwrap_err().is_no_space());
    torn.set_bytes_max(None);
    block_on(log.write(&write)).unwrap();
    assert_eq!(Model::open(&torn.crash(Unflushed::Dropped)).unwrap().entries.len(), 2);
}

#[test]
fn an_unreadable_sector_of_a_segment_is_reported_as_damage() {
    let (disk, log) = log_with_one_entry();
    drop(log);
    let segment = &segments(&disk)[0];
    // The header, both blocks of the only frame, the block for the seal, and a block after the mark.
    for (lost, reported) in [(0, 0), (4096, 4096), (9000, 4096), (28_672, 28_672), (20_480, 16_384)] {
        let copy = disk.crash(Unflushed::Kept);
        copy.lose_sector(segment, lost);
        match open(&copy) {
            Err(StorageError::Corrupt { path, offset, detail }) => {
                assert!(path == *segment && detail.contains("the disk cannot read it"), "{lost}: {detail}");
                assert_eq!(offset, reported, "{lost}: {detail}");
            }
            other => panic!("{lost}: {other:?}"),
        }
    }
}

#[test]
fn an_unreadable_copy_is_restored_from_the_other_one() {
    let (disk, log) = log_with_one_entry();
    drop(log);
    for (name, offsets) in [("HARDSTATE", [0, 64 << 10]), ("META", [0, 4096])] {
        let path = Path::new(FOLDER).join(name);
        for offset in offsets {
            let copy = disk.crash(Unflushed::Kept);
            copy.lose_sector(&path, offset);
            assert_eq!(open(&copy).unwrap().1.hard_state.term, Term(1));
            copy.open(&path).unwrap().read_at(offset, &mut [0; BLOCK]).unwrap();
        }
        let copy = disk.crash(Unflushed::Kept);
        offsets.iter().for_each(|offset| copy.lose_sector(&path, *offset));
        let error = open(&copy).unwrap_err();
        assert!(matches!(&error, StorageError::Corrupt { path: damaged, .. } if *damaged == path), "{error}");
    }
}

#[test]
fn a_read_of_an_unreadable_sector_names_the_lost_entries() {
    let (disk, mut log) = log_with_one_entry();
    let segment = &segments(&disk)[0];
    disk.lose_sector(segment, 5000);
    let error = block_on(log.read(LogIndex(1), LogIndex(1), 0)).unwrap_err().to_string();
    assert!(error.contains(segment.to_str().unwrap()), "{error}");
    assert!(error.contains("at offset 4096") && error.contains("entries 1 to 1"), "{error}");
}

#[test]
fn a_node_with_a_damaged_log_does_not_start() {
    let (disk, log) = log_with_one_entry();
    drop(log);
    let segment = &segments(&disk)[0];
    for is_damaged in [false, true] {
        let simulator = SimRuntime::new(1);
        let disk = disk.crash(Unflushed::Dropped);
        if is_damaged {
            disk.flip_bit(segment, 4096 + 130, 1);
        }
        let runtime: SharedRuntime = Arc::new(simulator.node("one"));
        let network = Network::new(runtime.clone(), 1);
        let log =
            FileLog::open_simulated(runtime.clone(), Arc::new(disk), FOLDER, IDENTITY, options()).unwrap();
        let members = [1, 2, 3].map(|id| (NodeId(id), Network::address(NodeId(id))));
        let builder = Node::builder(NodeId(3), Sum::<true>(0)).members(members).storage(log);
        let started =
            simulator.run_until(builder.transport(network.transport(NodeId(3))).runtime(runtime).start());
        simulator.run_for(Duration::from_secs(10));
        match started {
            Ok(_) => assert!(!is_damaged, "a node with a damaged log does not start"),
            Err(StartError::Storage(StorageError::Corrupt { path, offset, .. })) => {
                assert!(is_damaged && path == *segment && offset == 4096);
                assert_eq!(simulator.tasks(), 0, "no part of the node is still running");
            }
            Err(other) => panic!("{other}"),
        }
    }
}
