//! Files and directories that disappear while they are in use, on a real disk.

use std::{fs, path::Path, thread, time::Duration};

use raft_actor::{
    storage::{GroupStorage, Storages},
    types::GroupId,
};

use crate::support::{append, block_on, command, separate_logs, vote};

const SEGMENT: &str = "group1/raft/log/00000000000000000001-0000000000000001.seg";

fn open(folder: &Path, entries: u64) -> Storages {
    let mut storages = separate_logs(folder).open(GroupId(1)).unwrap();
    block_on(storages.log.recover()).unwrap();
    for index in 1..=entries {
        block_on(storages.log.write(&[vote(1, 1), append(vec![command(index, 1, 10_000)])])).unwrap();
    }
    storages
}

fn errors(storages: &Storages) -> String {
    let scrubbers = [storages.log.scrubber(), storages.snapshots.scrubber()];
    scrubbers.into_iter().filter_map(|it| Some(it.unwrap().check(0).err()?.to_string())).collect()
}

#[test]
fn an_idle_storage_notices_each_deleted_or_moved_file_and_directory() {
    let folders = ["group1", "group1/raft", "group1/raft/log", "group1/snapshots"];
    let files = ["group1/raft/META", "group1/raft/LOCK", "group1/raft/HARDSTATE", SEGMENT];
    for name in folders.into_iter().chain(files) {
        for is_moved in [false, true] {
            let folder = tempfile::tempdir().unwrap();
            let (storages, path) = (open(folder.path(), 3), folder.path().join(name));
            assert_eq!(errors(&storages), "");
            match is_moved {
                true => fs::rename(&path, folder.path().join("moved")).unwrap(),
                false => fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)).unwrap(),
            }
            let error = errors(&storages);
            assert!(error.contains(name) && error.contains("deleted or moved"), "{name}: {error}");
        }
    }
}

#[test]
fn a_write_to_a_file_that_a_copy_has_replaced_fails_without_a_scrubber() {
    for name in ["group1/raft/HARDSTATE", SEGMENT] {
        let folder = tempfile::tempdir().unwrap();
        let mut storages = open(folder.path(), 1);
        let (path, copy) = (folder.path().join(name), folder.path().join("copy"));
        fs::copy(&path, &copy).unwrap();
        fs::rename(&copy, &path).unwrap();
        // The documented window.
        thread::sleep(Duration::from_millis(100));
        let error = block_on(storages.log.write(&[append(vec![command(2, 1, 1)])])).unwrap_err().to_string();
        assert!(error.contains(name) && error.contains("was replaced"), "{error}");
    }
}

#[test]
fn a_scrubber_does_not_keep_its_log_locked() {
    let folder = tempfile::tempdir().unwrap();
    let mut scrubber = open(folder.path(), 1).log.scrubber().unwrap();
    let _reopened = open(folder.path(), 0);
    assert_eq!(scrubber.check(u64::MAX).unwrap().bytes_read, 0);
}
