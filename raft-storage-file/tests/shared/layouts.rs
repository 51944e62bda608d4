//! The format of the shared log, directories with a log for each group, and the conversion between them.

use std::{fs, io::ErrorKind, path::Path};

use raft_actor::{
    storage::{GroupStorage, LogStorage, StorageError},
    types::{GroupId, NodeId},
};
use raft_storage_file::{
    FileLog, Identity, SharedGroupStorage,
    disk::Disk,
    internal::convert::{Direction, convert},
    simulated_disk::{SimulatedDisk, Unflushed},
};

use super::{Node, random_step, segments, shared, storage_with};
use crate::{
    format::{compare, dump, steps},
    support::{FOLDER, IDENTITY, Model, block_on, options, separate_logs, some_below},
};

#[test]
fn the_files_have_the_committed_bytes() {
    let disk = SimulatedDisk::new();
    let mut node = Node::on(storage_with(&disk, options().with_segment_bytes(64 << 10)));
    [0, 7].into_iter().for_each(|group| node.start(group).unwrap());
    node.push(0, 4, 3);
    steps().into_iter().for_each(|step| node.run(7, step));
    node.groups.clear();
    compare(&dump(&disk), concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/format-3.txt"));
    assert_eq!(Node::open(&disk, [0, 7]).unwrap().models, node.models);
}

fn on_real_disk(folder: &Path) -> Node {
    Node::on(SharedGroupStorage::new(folder, IDENTITY).with_options(options()))
}

#[test]
fn a_directory_with_separate_logs_keeps_them_also_for_new_groups() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = Node::on(separate_logs(folder.path()));
    for group in 0..2 {
        node.start(group).unwrap();
        node.push(group, 1, 10);
        node.groups.clear();
        let mut log = FileLog::open(folder.path().join(format!("group{group}/raft")), IDENTITY).unwrap();
        let state = block_on(log.recover()).unwrap();
        assert_eq!(Model::read(&mut log, &state).unwrap(), node.models[&group]);
    }
    assert!(!folder.path().join("wal").exists());
}

#[test]
fn no_program_starts_empty_next_to_a_shared_log_or_without_it() {
    let folder = tempfile::tempdir().unwrap();
    let (data, mut node) = (folder.path(), on_real_disk(folder.path()));
    let refusal = |storage: &dyn GroupStorage, group| storage.open(GroupId(group)).err().unwrap().to_string();
    node.start(0).unwrap();
    assert!(FileLog::is_new(data.join("group0/raft")));
    node.push(0, 1, 10);
    assert!(!FileLog::is_new(data.join("group0/raft")));
    assert!(refusal(&node.storage, 0).contains("in use by this process"));
    assert!(refusal(&on_real_disk(data).storage, 1).contains("is in use by process"));
    node.groups.clear();

    let as_own_log = FileLog::open(data.join("group0/raft"), IDENTITY).unwrap_err();
    assert!(as_own_log.to_string().contains("convert --to separate"));
    for name in ["raft", "wal"] {
        assert!(matches!(FileLog::open(data.join(name), IDENTITY), Err(StorageError::Refused(_))), "{name}");
    }
    drop(FileLog::open(data.join("group8"), IDENTITY).unwrap());
    assert!(refusal(&node.storage, 8).contains("group8 contains a log"));
    let other = SharedGroupStorage::new(data, Identity { node_id: NodeId(9), ..IDENTITY });
    assert!((0..2).all(|group| refusal(&other, group).contains("belongs to node 3")));
    fs::rename(data.join("group0"), data.join("group5")).unwrap();
    assert!(refusal(&node.storage, 5).contains("contains group 0"));
    fs::rename(data.join("group5"), data.join("group0")).unwrap();
    fs::rename(data.join("wal"), data.join("moved")).unwrap();
    assert!(refusal(&node.storage, 0).contains("missing there") && !data.join("wal").exists());
    fs::rename(data.join("moved"), data.join("wal")).unwrap();
    node.start(0).unwrap();
    assert_eq!(node.models[&0].entries.len(), 1);
}

#[test]
fn an_idle_group_notices_that_its_files_are_gone() {
    for name in ["wal", "wal/log", "wal/HARDSTATE", "group1", "group1/raft/META"] {
        let folder = tempfile::tempdir().unwrap();
        let mut node = on_real_disk(folder.path());
        node.start(1).unwrap();
        let mut scrubber = node.log(1).scrubber().unwrap();
        scrubber.check(0).unwrap();
        fs::rename(folder.path().join(name), folder.path().join("moved")).unwrap();
        assert!(scrubber.check(0).unwrap_err().to_string().contains("deleted or moved"), "{name}");
    }
}

#[test]
fn a_conversion_changes_no_group_even_if_the_power_fails() {
    let (mut disk, mut random) = (SimulatedDisk::new(), fastrand::Rng::with_seed(5));
    for direction in [Direction::ToSeparate, Direction::ToShared].repeat(2) {
        let mut node = Node::open(&disk, 0..3).unwrap();
        let call = |disk: &SimulatedDisk, really| convert(&shared(disk), FOLDER.as_ref(), direction, really);
        for group in (0..30).map(|number| number % 2) {
            node.run(group, random_step(&mut random, group, &node.models[&group]));
        }
        assert!(call(&disk, true).unwrap_err().to_string().contains("in use"));
        node.groups.clear();
        let check = |disk: &SimulatedDisk| {
            let found = Node::open(disk, 0..3).unwrap();
            assert!((&found.models, &found.incarnations) == (&node.models, &node.incarnations));
        };
        let whole = disk.crash(Unflushed::Kept);
        assert_eq!(call(&whole, false).unwrap(), [0, 1, 2].map(GroupId));
        assert_eq!(whole.calls().changes + whole.calls().writes, 0);
        assert_eq!(call(&whole, true).unwrap(), [0, 1, 2].map(GroupId));
        for stop in some_below(whole.calls().total()) {
            let copy = disk.crash(Unflushed::Kept);
            copy.fail_after(stop, ErrorKind::Other);
            drop(call(&copy, true));
            let crashed = copy.crash(Unflushed::Torn(stop));
            check(&crashed);
            call(&crashed, true).unwrap();
            check(&crashed);
        }
        let is_shared = direction == Direction::ToShared;
        assert_eq!(segments(&whole).is_empty(), !is_shared);
        assert_eq!(whole.open("/store/group1/raft/HARDSTATE".as_ref()).is_err(), is_shared);
        check(&whole);
        disk = whole;
    }
}
