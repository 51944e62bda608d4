//! Entries that the file system or other tools put into a directory.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::Path,
    sync::Arc,
};

use raft_actor::{
    storage::{GroupStorage, LogStorage, SnapshotStorage, StorageError},
    types::GroupId,
};
use raft_storage_file::{
    FileLog, FileSnapshots,
    disk::{Disk, RealDisk},
    internal::inspect::{Verdict, inspect},
};

use crate::support::{IDENTITY, block_on};

const FILES: [&str; 6] =
    [".DS_Store", ".gitkeep", ".nfs0001", "._1-2.snap", ".snapshot/META", "lost+found/META"];

/// Runs `work` while each directory has foreign entries, and checks that they survive.
fn with_foreign_entries(directories: &[&Path], work: impl FnOnce()) {
    let files: Vec<_> = directories.iter().flat_map(|it| FILES.map(|file| it.join(file))).collect();
    for file in &files {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, "foreign").unwrap();
    }
    let set_mode = |mode| {
        for directory in directories {
            fs::set_permissions(directory.join("lost+found"), Permissions::from_mode(mode)).unwrap();
        }
    };
    set_mode(0o000);
    work();
    set_mode(0o700);
    files.iter().for_each(|file| assert_eq!(fs::read_to_string(file).unwrap(), "foreign"));
}

#[test]
fn the_log_the_snapshots_and_the_tool_ignore_foreign_entries() {
    let data = tempfile::tempdir().unwrap();
    let (log, snapshots) = (data.path().join("raft"), data.path().join("snapshots"));
    with_foreign_entries(&[data.path(), &log, &snapshots], || {
        for _ in 0..2 {
            assert!(block_on(FileLog::open(&log, IDENTITY).unwrap().recover()).unwrap().is_new());
            assert_eq!(block_on(FileSnapshots::open(&snapshots, IDENTITY).unwrap().recover()).unwrap(), None);
        }
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        assert_eq!(inspect(&disk, data.path()).unwrap().verdict(), Verdict::Valid);
    });
}

#[test]
fn the_tool_finds_a_log_in_a_hidden_directory() {
    let data = tempfile::tempdir().unwrap();
    block_on(FileLog::open(data.path().join(".log"), IDENTITY).unwrap().recover()).unwrap();
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    assert_eq!(inspect(&disk, data.path()).unwrap().verdict(), Verdict::Valid);
}

#[test]
fn a_foreign_entry_does_not_hide_other_files() {
    let log = tempfile::tempdir().unwrap();
    fs::write(log.path().join("notes.txt"), "").unwrap();
    with_foreign_entries(&[log.path()], || {
        let opened = FileLog::open(log.path(), IDENTITY);
        assert!(
            matches!(&opened, Err(StorageError::Refused(why)) if why.contains("notes.txt")),
            "{opened:?}"
        );
    });
}

#[test]
fn removing_a_group_deletes_only_its_own_files() {
    let data = tempfile::tempdir().unwrap();
    let storage = crate::support::separate_logs(data.path());
    let (group, log) = (data.path().join("group7"), data.path().join("group7/raft"));
    with_foreign_entries(&[&group, &log], || {
        for _ in 0..2 {
            block_on(storage.open(GroupId(7)).unwrap().log.recover()).unwrap();
            assert!(log.join("META").exists());
            storage.remove(GroupId(7)).unwrap();
            assert!(!log.join("META").exists() && !group.join("snapshots").exists());
        }
    });
}
