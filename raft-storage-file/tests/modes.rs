//! Who can read the files on a real disk.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::Path,
};

use raft_actor::{storage::GroupStorage, types::GroupId};

use crate::support::{append, block_on, command, separate_logs, vote};

fn mode(path: &Path) -> u32 {
    path.metadata().unwrap().permissions().mode() & 0o777
}

/// Returns the number of files.
fn assert_private(path: &Path) -> usize {
    assert_eq!(mode(path), if path.is_dir() { 0o700 } else { 0o600 }, "{}", path.display());
    fs::read_dir(path).map_or(1, |entries| entries.map(|entry| assert_private(&entry.unwrap().path())).sum())
}

#[test]
fn new_files_and_directories_are_private_and_existing_ones_keep_their_modes() {
    let parent = tempfile::tempdir().unwrap();
    let (parent, data) = (parent.path(), parent.path().join("data"));
    let write = |index| {
        let mut storages = separate_logs(&data).open(GroupId(1)).unwrap();
        block_on(storages.log.recover()).unwrap();
        block_on(storages.log.write(&[vote(1, 1), append(vec![command(index, 1, 10)])])).unwrap();
    };
    fs::set_permissions(parent, Permissions::from_mode(0o755)).unwrap();
    write(1);
    assert!(assert_private(&data) >= 4);
    assert_eq!(mode(parent), 0o755);

    let shared = ["group1/raft", "group1/raft/LOCK", "group1/raft/HARDSTATE"].map(|name| data.join(name));
    for path in &shared {
        fs::set_permissions(path, Permissions::from_mode(0o750)).unwrap();
    }
    write(2);
    assert_eq!(shared.map(|path| mode(&path)), [0o750; 3]);
}
