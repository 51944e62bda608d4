//! Compares the files in `docs/deploy` with the code.

use std::{io, process::ExitCode};

use raft_actor::storage::StorageError;
use raft_net_http::run::{EXIT_FAILED, EXIT_PORT_BUSY, cannot_start};

use crate::figure_2::read;

#[test]
fn systemd_restarts_a_node_except_after_a_fatal_error() {
    let permanent = format!("RestartPreventExitStatus={EXIT_FAILED}");
    assert!(read("docs/deploy/raft.service").lines().any(|line| line == permanent), "write `{permanent}`");
}

#[test]
fn a_lack_of_file_descriptors_is_no_fatal_error() {
    // These are ENFILE, EMFILE and EIO.
    for (number, code) in [(23, EXIT_PORT_BUSY), (24, EXIT_PORT_BUSY), (5, EXIT_FAILED)] {
        let source = io::Error::from_raw_os_error(number);
        let error = StorageError::Io { operation: "open", path: "log".into(), source };
        assert_eq!(cannot_start(error), ExitCode::from(code));
    }
}
