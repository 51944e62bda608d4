//! Tests the parts of the example, clusters of real processes, and the commands on its page.

mod cluster;
mod operations;
mod power_cuts;
#[path = "../../../docs/tests/session.rs"]
mod session;
mod storage;
mod torture;
mod transport;

use std::path::Path;

#[test]
fn the_page_shows_what_the_program_does() {
    let (page, program) = (include_str!("../README.md"), env!("CARGO_BIN_EXE_composed"));
    let raftctl = Path::new(program).with_file_name("examples/raftctl");
    assert!(raftctl.exists(), "run `cargo test` without `--test`, so that it builds the example `raftctl`");
    session::check_session(
        session::isolated_bash(program).env("RAFTCTL", raftctl),
        &session::session_of(page),
    );
}
