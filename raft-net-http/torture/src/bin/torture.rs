//! Runs the torture on the program `test-app` next to this one.

use std::{env, process::ExitCode};

use clap::Parser;
use raft_torture::{Plan, run};

fn main() -> ExitCode {
    let program = env::current_exe().expect("this program has a path").with_file_name("test-app");
    match run(&program, &Plan::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}
