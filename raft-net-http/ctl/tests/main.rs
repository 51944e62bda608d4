//! Tests of the commands, with a cluster in this process. `any_program.rs` has tests with real processes,
//! which the tests of `example-app` and `docs` include.

mod backup;
mod clients;
mod commands;
mod dev;
mod errors;
mod forms;
mod groups;
mod health;
mod interface;
mod mistakes;
mod mock;
mod outcomes;
mod output;
#[path = "../../tests/ports.rs"]
mod ports;
mod servers;
#[path = "../../admin/tests/support.rs"]
#[allow(dead_code, reason = "the tests of raft-actor-admin use more of it")]
mod support;

use raftctl::Failure;

/// Runs a command, and returns its output.
fn run(nodes: &str, arguments: &[&str]) -> Result<String, Failure> {
    let mut output = Vec::new();
    let arguments = [&["raftctl", "--node", nodes], arguments].concat();
    let outcome = raftctl::commands::run(arguments.into_iter().map(Into::into), &mut output);
    outcome.map(|()| String::from_utf8(output).expect("the output is text"))
}
