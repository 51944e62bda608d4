//! Measures nodes that keep their state in a database, with the state machine of the guide about databases.
//!
//! * `writes`: writes per second of the database and of a counter in memory, both with a log on disk
//! * `restart`: how long a node with a large database needs after `kill -9`
//! * `catch-up`: how writes slow down while the leader sends a large database to a new node
//!
//! `cargo run --release -p docs --features examples --example database -- writes --directory DIRECTORY`

mod catch_up;
mod cluster;
mod load;
mod restart;
mod writes;

use std::{error::Error, path::PathBuf, process::ExitCode, time::Duration};

use clap::{Arg, Command, value_parser};

// The page shows this file. Its test is not part of this program.
#[allow(dead_code, unused_imports, unreachable_pub)]
#[path = "../../tests/guides/database.rs"]
mod stock;

/// The reason why a benchmark failed.
type Failure = Box<dyn Error + Send + Sync>;

/// Command-line options that all benchmarks share.
struct Options {
    directory: PathBuf,
    gigabytes: u64,
    rounds: u64,
    time: Duration,
}

fn main() -> ExitCode {
    let number = |name: &'static str, default: &'static str, help: &'static str| {
        Arg::new(name)
            .long(name)
            .default_value(default)
            .value_parser(value_parser!(u64).range(1..))
            .help(help)
    };
    let directory = Arg::new("directory")
        .long("directory")
        .default_value("target/database-benchmark")
        .value_parser(value_parser!(PathBuf))
        .help("Directory for the data, on a real disk. Each benchmark deletes what it finds there")
        .global(true);
    let command = Command::new("database")
        .about("Measure nodes that keep their state in a database")
        .subcommand_required(true)
        .arg(directory)
        .arg(number("gigabytes", "10", "Size of the database, for `restart` and `catch-up`").global(true))
        .arg(number("rounds", "5", "Number of rounds of `writes`").global(true))
        .arg(number("seconds", "5", "Duration of each measurement").global(true))
        .subcommand(Command::new("writes").about("Compare the database with a counter in memory"))
        .subcommand(Command::new("restart").about("Kill a node with a large database, and start it again"))
        .subcommand(Command::new("catch-up").about("Add a node, which must receive a large database"))
        .subcommand(Command::new("victim").hide(true));
    let matches = command.get_matches();
    let get = |name: &str| matches.get_one::<u64>(name).copied().unwrap_or(1);
    let options = Options {
        directory: matches.get_one::<PathBuf>("directory").cloned().unwrap_or_default(),
        gigabytes: get("gigabytes"),
        rounds: get("rounds"),
        time: Duration::from_secs(get("seconds")),
    };
    let benchmark = async {
        match matches.subcommand_name() {
            Some("writes") => writes::run(&options).await,
            Some("restart") => restart::run(&options).await,
            Some("catch-up") => catch_up::run(&options).await,
            _ => restart::victim(&options).await,
        }
    };
    match actix_web::rt::System::new().block_on(benchmark) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("the benchmark failed: {error}");
            ExitCode::FAILURE
        }
    }
}
