//! Which node a directory belongs to, and which process may open it.

use raft_actor::{
    entry::LogWrite,
    storage::{LogStorage, StorageError},
    types::{ClusterId, HardState, NodeId, Term},
};
use raft_storage_file::{FileLog, Identity};

use crate::support::{IDENTITY, block_on};

fn rejection(folder: &std::path::Path, identity: Identity) -> String {
    match FileLog::open(folder, identity) {
        Err(StorageError::Refused(reason)) => reason,
        other => panic!("the directory was not rejected: {other:?}"),
    }
}

#[test]
fn a_missing_directory_is_created() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("a/b/c");
    for _ in 0..2 {
        let mut log = FileLog::open(&path, IDENTITY).unwrap();
        assert!(block_on(log.recover()).unwrap().is_new());
    }
}

#[test]
fn a_directory_in_use_is_rejected() {
    let folder = tempfile::tempdir().unwrap();
    let log = FileLog::open(folder.path(), IDENTITY).unwrap();
    let reason = rejection(folder.path(), IDENTITY);
    assert!(reason.contains(&format!("in use by process {}", std::process::id())), "{reason}");
    drop(log);
    FileLog::open(folder.path(), IDENTITY).unwrap();
}

/// A child process shares its parent's open files until it executes its own program.
#[test]
fn a_child_process_does_not_keep_the_directory_locked() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().to_owned();
    let opener = std::thread::spawn(move || {
        for _ in 0..50 {
            drop(FileLog::open(&path, IDENTITY).unwrap());
        }
    });
    while !opener.is_finished() {
        std::process::Command::new(env!("CARGO_BIN_EXE_raft-storage")).arg("--help").output().unwrap();
    }
    opener.join().unwrap();
}

#[test]
fn a_directory_of_another_node_or_cluster_is_rejected() {
    let folder = tempfile::tempdir().unwrap();
    drop(FileLog::open(folder.path(), IDENTITY).unwrap());
    let others = [
        (Identity { node_id: NodeId(4), ..IDENTITY }, "node 4 of cluster 7"),
        (Identity { cluster_id: ClusterId(8), ..IDENTITY }, "node 3 of cluster 8"),
    ];
    for (other, name) in others {
        let reason = rejection(folder.path(), other);
        assert!(reason.contains("belongs to node 3 of cluster 7") && reason.contains(name), "{reason}");
    }
    FileLog::open(folder.path(), IDENTITY).unwrap();
}

#[test]
fn a_directory_with_other_files_is_rejected_and_not_changed() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("holiday.jpg"), b"beach").unwrap();
    let reason = rejection(folder.path(), IDENTITY);
    assert!(reason.contains("holiday.jpg") && reason.contains("not empty"), "{reason}");
    assert_eq!(std::fs::read(folder.path().join("holiday.jpg")).unwrap(), b"beach");
    assert!(!folder.path().join("META").exists());
}

#[test]
fn a_file_instead_of_a_directory_is_an_error() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("file");
    std::fs::write(&path, b"").unwrap();
    let error = FileLog::open(&path, IDENTITY).unwrap_err();
    assert!(error.to_string().contains(path.to_str().unwrap()), "{error}");
}

#[test]
fn recover_must_be_called_first_and_only_once() {
    let folder = tempfile::tempdir().unwrap();
    let mut log = FileLog::open(folder.path(), IDENTITY).unwrap();
    assert!(matches!(block_on(log.write(&[])), Err(StorageError::Contract(_))));
    block_on(log.recover()).unwrap();
    assert!(matches!(block_on(log.recover()), Err(StorageError::Contract(_))));
    block_on(log.write(&[])).unwrap();
}

#[test]
fn the_owner_and_the_incarnation_of_a_directory_never_change() {
    let folder = tempfile::tempdir().unwrap();
    assert_eq!(Identity::of_folder(folder.path()).unwrap(), None);
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0, "reading the owner creates no files");
    let mut incarnations = Vec::new();
    for term in 1..=2 {
        let mut log = FileLog::open(folder.path(), IDENTITY).unwrap();
        assert_eq!(Identity::of_folder(folder.path()).unwrap(), Some(IDENTITY));
        incarnations.push(block_on(log.recover()).unwrap().incarnation);
        let hard_state = Some(HardState { term: Term(term), voted_for: None, fence: None });
        block_on(log.write(&[LogWrite { hard_state, ..LogWrite::default() }])).unwrap();
    }
    assert!(incarnations[0] != 0 && incarnations[0] == incarnations[1], "{incarnations:?}");
}
