//! `check-config` finds the files that would stop the start.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    process::Command,
};

use super::{cluster, wait_for_write};

#[test]
fn the_check_names_a_file_that_the_node_cannot_open() {
    let mut cluster = cluster(1);
    cluster.start(1);
    wait_for_write(&cluster, 1);
    assert_eq!(cluster.signal(1, "TERM").code(), Some(0));
    let check = || {
        // In a user namespace without a mapping, even root obeys the permissions.
        let mut command = Command::new("unshare");
        command.args(["--user", crate::PROGRAM, "check-config"]).args(cluster.node_flags(1, 1));
        let output = command.output().unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    let data = cluster.data(1);
    for name in ["notes", "raft/.hidden", "raft/log/1.seg.damaged-1"] {
        fs::write(data.join(name), "").unwrap();
        fs::set_permissions(data.join(name), Permissions::from_mode(0o000)).unwrap();
    }
    assert_eq!(check(), (Some(0), String::new()));
    for name in ["raft/HARDSTATE", "raft/log", "snapshots"] {
        fs::set_permissions(data.join(name), Permissions::from_mode(0o500)).unwrap();
        let (code, error) = check();
        fs::set_permissions(data.join(name), Permissions::from_mode(0o700)).unwrap();
        assert!(code == Some(1) && error.contains(&format!("{name}: Permission denied")), "{error}");
    }
}
