//! Counts the instructions of important operations with valgrind, and compares them with the recorded counts.
//!
//! The counts hardly depend on the state of the machine: the code reads no clock, does not wait for a disk or
//! a network, and uses random numbers from a fixed seed. So a tolerance of a few percent is enough, which
//! would not be possible for times.

mod append;
mod booking;
mod cluster;
mod commit;
mod frame;
mod operations;
mod put;
mod record;
mod report;
mod valgrind;

/// The stores of the example applications and the wire format, included as source files. So this program does
/// not need to build the web server and the command line in the same crates.
#[path = "../../../src/store/mod.rs"]
#[allow(dead_code, unused_imports, unreachable_pub, reason = "this program uses only a part of it")]
mod kv;
#[path = "../../../booking/src"]
#[allow(dead_code, reason = "this program uses only a part of it")]
mod rooms {
    pub(crate) mod machine;
}
#[path = "../../../../raft-net-http/src/wire/mod.rs"]
#[allow(dead_code, unused_imports, unreachable_pub, reason = "this program uses only a part of it")]
mod wire;

use std::{env, process::ExitCode};

use operations::Operation;
// The names that `rooms` imports from raft-service.
use raft_actor::{ClusterTime, Position};
use raft_storage_file::store::{self, StoreError as Error};
extern crate self as raft_service;

const USAGE: &str = "\
Counts the instructions of important operations with valgrind, and compares them with the recorded counts.

  --record          Write the new counts to recorded.txt
  --only TEXT       Measure only operations whose names contain this text
  --run NAME TIMES  Execute an operation this many times, without counting. valgrind runs this command
  --help            Print this help

The exit code is 1 if an operation needs too many instructions, and 2 after an error.
";

fn main() -> ExitCode {
    match run(env::args().skip(1)) {
        Ok(is_within) => ExitCode::from(u8::from(!is_within)),
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
    }
}

/// Runs the command line. Returns true if all counts are within the tolerance.
fn run(mut arguments: impl Iterator<Item = String>) -> Result<bool, String> {
    let (mut operations, mut is_recording) = (Operation::ALL.to_vec(), false);
    while let Some(flag) = arguments.next() {
        let mut value = || arguments.next().ok_or_else(|| format!("{flag} needs a value"));
        match flag.as_str() {
            "--help" => {
                print!("{USAGE}");
                return Ok(true);
            }
            "--record" => is_recording = true,
            "--only" => {
                let text = value()?;
                operations.retain(|operation| operation.name.contains(&text));
            }
            "--run" => {
                let (name, times) = (value()?, value()?);
                let operation =
                    Operation::named(&name).ok_or_else(|| format!("there is no operation {name:?}"))?;
                let times = times.parse().map_err(|_| format!("{times:?} is not a number"))?;
                return (operation.run)(times).map(|()| true);
            }
            _ => return Err(format!("unknown option {flag}\n\n{USAGE}")),
        }
    }
    if operations.is_empty() {
        let names = Operation::ALL.iter().map(|operation| operation.name).collect::<Vec<_>>().join(", ");
        return Err(format!("no name contains the text after --only; the operations are: {names}"));
    }
    let counted = operations.into_iter().map(|operation| Ok((operation, valgrind::count(&operation)?)));
    let counted = counted.collect::<Result<Vec<_>, String>>()?;
    if is_recording { record::write(&counted).map(|()| true) } else { report::compare(&counted) }
}
