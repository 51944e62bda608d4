//! Compares the files in `docs/deploy` with the code.

use raft_net_http::run::{EXIT_FAILED, EXIT_REFUSED};

use crate::figure_2::read;

#[test]
fn systemd_knows_the_exit_codes_after_which_a_restart_cannot_help() {
    let permanent = format!("RestartPreventExitStatus={EXIT_REFUSED} {EXIT_FAILED}");
    assert!(read("docs/deploy/raft.service").lines().any(|line| line == permanent), "write `{permanent}`");
}
