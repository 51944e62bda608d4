//! Pins the command line of `raft-storage`. `tool.rs` provokes the exit codes 0 to 3 of its subcommands.

#[path = "../src/bin/raft_storage.rs"]
#[allow(dead_code, reason = "this test needs only the definition of the command line")]
mod program;

use std::process::Command;

use raft_harness::pins;

#[test]
fn subcommands_and_flags_are_pinned() {
    pins::check("tests/interface.txt", pins::command_line(program::command_line()));
}

#[test]
fn help_exits_with_0_and_wrong_usage_with_2() {
    let code =
        |flag| Command::new(env!("CARGO_BIN_EXE_raft-storage")).arg(flag).output().unwrap().status.code();
    assert_eq!(["--help", "--unknown"].map(code), [Some(0), Some(2)]);
}
