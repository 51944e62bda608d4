//! Compares the durable writes per second of a `Service` with those of a program that composes the crates.
//!
//! `cargo run --release -p docs --features examples --example service_cost -- writes`

mod servers;
mod writes;

use std::{env, error::Error, path::Path, process::ExitCode};

use raft_service::cannot_start;

/// The reason why a benchmark failed.
type Failure = Box<dyn Error>;

/// Makes this program run a node. Its arguments are then the settings.
const SERVER_VARIABLE: &str = "SERVICE_COST_SERVER";

/// The data must be on a real disk, which the directory for temporary files may not be.
const DIRECTORY: &str = "target";

#[tokio::main]
async fn main() -> ExitCode {
    let result: Result<(), Failure> =
        match (env::var(SERVER_VARIABLE).as_deref(), env::args().nth(1).as_deref()) {
            (Ok("service"), _) => return servers::service().await,
            (Ok(_), _) => return servers::composed().await.unwrap_or_else(cannot_start),
            (_, Some("writes")) => writes::run(Path::new(DIRECTORY)),
            _ => Err("name a benchmark: `writes`".into()),
        };
    result.map_or_else(
        |error| {
            eprintln!("{error}");
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    )
}
