//! Tests of the commands, with a cluster in this process. The tests of `example-app` and `docs` use real
//! processes.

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
mod outcomes;
mod output;
mod servers;
mod versions;

use raft_harness::{in_process as support, mock, ports};
use raftctl::Failure;

/// Runs a command, and returns its output.
fn run(nodes: &str, arguments: &[&str]) -> Result<String, Failure> {
    let mut output = Vec::new();
    let arguments = [&["raftctl", "--node", nodes], arguments].concat();
    let outcome = raftctl::commands::run(arguments.into_iter().map(Into::into), &mut output);
    outcome.map(|()| String::from_utf8(output).expect("the output is text"))
}
