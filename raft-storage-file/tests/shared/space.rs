//! The log stays within its limit, and keeps what groups need.

use std::fs;

use raft_actor::{
    entry::{Entry, Payload},
    membership::Membership,
    storage::GroupStorage,
    types::{GroupId, LogId, LogIndex, NodeId, Term},
};
use raft_storage_file::{
    SharedGroupStorage,
    simulated_disk::{SimulatedDisk, Unflushed},
};

use super::{Node, last, segments, storage};
use crate::support::{IDENTITY, Step, add_missing_files, append, block_on, options, vote};

const SEGMENT_BYTES: usize = 32 << 10;

fn size(disk: &SimulatedDisk) -> usize {
    segments(disk).iter().filter_map(|path| disk.bytes(path)).map(|bytes| bytes.len()).sum()
}

#[test]
fn idle_and_stopped_groups_of_any_size_keep_their_data_but_not_old_segments() {
    let disk = SimulatedDisk::new();
    let mut node = Node::open(&disk, 0..4).unwrap();
    node.run(1, Step::Write(vec![vote(7, 2)]));
    let members = Membership::new([(NodeId(1), "one:1".to_owned())]).unwrap();
    let entry = Entry::new(LogId::new(Term(1), LogIndex(1)), Payload::Membership(Box::new(members.clone())));
    node.run(2, Step::Write(vec![vote(1, 2), append(vec![entry.clone()])]));
    for number in 0..60 {
        (2..4).for_each(|group| node.push(group, 1 + number / 25, 5000));
    }
    node.groups.remove(&3);
    let needed = 2 * 60 * 5200;
    for _ in 0..40 {
        node.churn(0, 20);
        // Headers, seals and the ends of segments come on top of the frames.
        assert!(size(&disk) <= (2 * needed + 6 * SEGMENT_BYTES) * 3 / 2, "{} bytes", size(&disk));
    }
    let crashed = disk.crash(Unflushed::Dropped);
    assert_eq!(Node::open(&crashed, 0..4).unwrap().models, node.models);
    let state = block_on(storage(&crashed).open(GroupId(2)).unwrap().log.recover()).unwrap();
    assert_eq!(state.memberships, [(entry.id, members)]);
    let read = block_on(node.log(2).read(LogIndex(1), LogIndex(61), u64::MAX)).unwrap();
    assert_eq!(read.to_vec(), node.models[&2].entries);
}

#[test]
fn a_start_deletes_the_segments_that_a_crash_has_left() {
    let disk = SimulatedDisk::new();
    let mut node = Node::open(&disk, [0]).unwrap();
    (0..30).for_each(|_| node.push(0, 1, 10_000));
    let before = disk.crash(Unflushed::Kept);
    node.run(0, Step::Purge(last(&node.models[&0])));
    node.log(0).scrubber().unwrap().check(0).unwrap();
    let crashed = disk.crash(Unflushed::Kept);
    let kept = segments(&crashed);
    add_missing_files(&before, &crashed);
    assert!(segments(&crashed).len() > kept.len() + 5);
    assert_eq!(Node::open(&crashed, [0]).unwrap().models, node.models);
    assert_eq!(segments(&crashed), kept);
}

#[test]
fn an_idle_log_shrinks_after_a_purge_or_a_removal() {
    for is_removed in [false, true] {
        let disk = SimulatedDisk::new();
        let mut node = Node::open(&disk, 0..2).unwrap();
        node.push(0, 1, 10);
        (0..100).for_each(|_| node.push(1, 1, 10_000));
        if is_removed {
            node.groups.remove(&1);
            node.storage.remove(GroupId(1)).unwrap();
        } else {
            node.run(1, Step::Purge(last(&node.models[&1])));
        }
        assert_eq!(node.log(0).scrubber().unwrap().check(0).unwrap().damage, None);
        assert!(size(&disk) <= 7 * SEGMENT_BYTES, "{} bytes", size(&disk));
        assert_eq!(Node::open(&disk.crash(Unflushed::Dropped), [0]).unwrap().models[&0], node.models[&0]);
    }
}

#[test]
fn a_missing_directory_keeps_its_entries_unless_it_was_deleted_and_their_space_is_needed() {
    for (case, writes, returns) in [
        ("stopped", 1, true),
        ("stopped", 300, false),
        ("running", 300, true),
        ("unmounted", 300, true),
        ("protected", 300, true),
    ] {
        let data = tempfile::tempdir().unwrap();
        let (group, moved) = (data.path().join("group1"), data.path().join("moved"));
        let mut node = Node::on(SharedGroupStorage::new(data.path(), IDENTITY).with_options(options()));
        (0..2).for_each(|group| node.start(group).unwrap());
        (0..20).for_each(|_| node.push(1, 1, 10_000));
        let running = node.groups.remove(&1).filter(|_| case == "running");
        fs::rename(&group, &moved).unwrap();
        drop(running);
        if case == "protected" {
            node.storage.protect_replicas(&[]).unwrap();
            assert!(node.start(1).unwrap_err().to_string().contains("has no META"));
        }
        if case == "unmounted" {
            fs::create_dir(&group).unwrap();
            assert!(node.start(1).unwrap_err().to_string().contains("mount its volume"));
        }
        node.churn(0, writes);
        node.groups.clear();
        fs::rename(&moved, &group).unwrap();
        let expected = node.models[&1].clone();
        match node.start(1) {
            Ok(()) => assert!(returns && node.models[&1] == expected, "{case}"),
            Err(error) => assert!(!returns && error.to_string().contains("missing there"), "{error}"),
        }
    }
}

#[test]
fn an_idle_log_frees_the_space_of_a_deleted_group_unless_that_is_little() {
    for (entries, is_freed) in [(3, false), (100, true)] {
        let data = tempfile::tempdir().unwrap();
        let mut node = Node::on(SharedGroupStorage::new(data.path(), IDENTITY).with_options(options()));
        (0..3).for_each(|group| node.start(group).unwrap());
        [0, 2].into_iter().for_each(|group| node.push(group, 1, 10));
        (0..entries).for_each(|_| node.push(1, 1, 10_000));
        node.groups.clear();
        fs::rename(data.path().join("group1"), data.path().join("moved")).unwrap();
        node.start(0).unwrap();
        node.log(0).scrubber().unwrap().check(0).unwrap();
        assert!(fs::read_dir(data.path().join("wal/log")).unwrap().count() <= 8);

        fs::rename(data.path().join("moved"), data.path().join("group1")).unwrap();
        let expected = node.models.clone();
        node.start(2).unwrap();
        assert_eq!((node.start(1).is_err(), &node.models), (is_freed, &expected));
    }
}

#[test]
fn a_removed_group_starts_empty_after_a_restart_although_its_directory_remains() {
    for is_log_open in [true, false] {
        let data = tempfile::tempdir().unwrap();
        let mut node = Node::on(SharedGroupStorage::new(data.path(), IDENTITY));
        (0..2).for_each(|group| node.start(group).unwrap());
        node.push(1, 1, 10);
        fs::write(data.path().join("group1/.keep"), "").unwrap();
        node.groups.retain(|group, _| is_log_open && *group == 0);
        node.storage.remove(GroupId(1)).unwrap();
        node.groups.clear();
        node.start(1).unwrap();
        assert!(data.path().join("group1/.keep").exists() && node.models[&1].entries.is_empty());
    }
}

#[test]
fn a_removed_group_is_retired_if_its_directory_returns() {
    let data = tempfile::tempdir().unwrap();
    let (group, moved) = (data.path().join("group1"), data.path().join("moved"));
    let mut node = Node::on(SharedGroupStorage::new(data.path(), IDENTITY));
    node.start(1).unwrap();
    node.push(1, 1, 10);
    node.groups.clear();
    fs::rename(&group, &moved).unwrap();
    node.storage.remove(GroupId(1)).unwrap();
    fs::rename(&moved, &group).unwrap();
    node.start(1).unwrap();
    assert!(node.models[&1].hard_state.is_retired());
}

#[test]
fn a_deleted_group_starts_empty_also_after_a_crash_during_its_creation() {
    let data = tempfile::tempdir().unwrap();
    let mut node = Node::on(SharedGroupStorage::new(data.path(), IDENTITY));
    for leftover in [None, Some("group1.new"), Some("group1.new/raft"), Some("group1/raft")] {
        node.start(1).unwrap();
        node.push(1, 1, 10);
        node.groups.clear();
        fs::remove_dir_all(data.path().join("group1")).unwrap();
        leftover.into_iter().for_each(|path| fs::create_dir_all(data.path().join(path)).unwrap());
        node.start(1).unwrap();
        assert!(node.models[&1].entries.is_empty() && !data.path().join("group1.new").exists());
        node.groups.clear();
    }
}

#[test]
fn reads_return_the_right_entries_while_the_log_moves_them() {
    let disk = SimulatedDisk::new();
    let mut node = Node::open(&disk, 0..2).unwrap();
    (0..30).for_each(|_| node.push(1, 1, 50));
    let (mut reader, expected) = (node.groups.remove(&1).unwrap(), node.models[&1].entries.clone());
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| node.churn(0, 500));
        while !writer.is_finished() {
            assert_eq!(
                block_on(reader.log.read(LogIndex(1), LogIndex(30), u64::MAX)).unwrap().to_vec(),
                expected
            );
        }
    });
}
