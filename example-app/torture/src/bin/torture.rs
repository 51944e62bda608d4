//! Runs the torture on the program `test-app` next to this one.

use std::{env, process::ExitCode};

use clap::Parser;
use raft_torture::{Plan, interrupt, run};
use tokio::{
    signal::unix::{SignalKind, signal},
    task::spawn_blocking,
};

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    // A run that ends by itself removes its namespaces, mounts and processes.
    for kind in [SignalKind::interrupt(), SignalKind::terminate()] {
        let mut signals = signal(kind).expect("a process can handle this signal");
        tokio::spawn(async move { signals.recv().await.inspect(|()| interrupt()) });
    }
    let program = env::current_exe().expect("this program has a path").with_file_name("test-app");
    let plan = Plan::parse();
    match spawn_blocking(move || run(&program, &plan)).await.expect("the torture does not panic") {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}
