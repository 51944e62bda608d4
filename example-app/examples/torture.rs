//! Runs three real nodes under load, causes real faults such as killed processes and full disks, and checks
//! that no data was lost.
//!
//! `cargo build -p example-app && cargo run -p example-app --example torture -- --help`
//!
//! Prints a table. The exit code is 1 in these cases: an acknowledged write is missing, was applied twice, or
//! was not visible to a later read; a key exists that no client has written; or the nodes differ.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    process::ExitCode,
    time::Instant,
};

use clap::{Arg, Command, value_parser};
use raft_harness::example::torture::{HEADINGS, Kind, Row, run};

/// All kinds of faults, in the order in which they are run.
const ALL: [Kind; 10] = [
    Kind::Kill,
    Kind::KillAll,
    Kind::KillAtWrite,
    Kind::KillAtFlush,
    Kind::KillAtRename,
    Kind::FlushFails,
    Kind::NoSpace,
    Kind::DiskFull,
    Kind::Freeze,
    Kind::Partition,
];

fn main() -> ExitCode {
    let matches = command_line().get_matches();
    let chosen: Option<Vec<String>> =
        matches.get_many::<String>("kinds").map(|kinds| kinds.cloned().collect());
    let is_chosen =
        |kind: &Kind| chosen.as_ref().is_none_or(|chosen| chosen.iter().any(|name| name == kind.name()));
    let times = matches.get_one("times").copied().unwrap_or(20);
    let seed = matches.get_one("seed").copied().unwrap_or_else(|| fastrand::u64(..1_000_000));
    println!("{times} faults of each kind, seed {seed}\n{:<14} {HEADINGS}", "kind");
    let began = Instant::now();
    let mut is_clean = true;
    for kind in ALL.into_iter().filter(is_chosen) {
        // `run` panics if one of its own checks fails, for example if a node does not come back.
        match catch_unwind(AssertUnwindSafe(|| run(program(), kind, times, seed))) {
            Err(_) => {
                println!("{:<14} a check has failed; see the message above", kind.name());
                is_clean = false;
            }
            Ok(Err(why)) => {
                println!("{:<14} cannot run: {why}", kind.name());
                is_clean = false;
            }
            Ok(Ok(row)) => {
                println!("{:<14} {row}", kind.name());
                print_problems(&row);
                is_clean &= row.is_clean();
            }
        }
    }
    println!("took {:.0?}", began.elapsed());
    if is_clean { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn command_line() -> Command {
    Command::new("torture")
        .about("Inject faults into three real nodes under load, and check that no data is lost")
        .after_help(
            "kill-at-..., flush-fails and no-space need strace. disk-full and partition need root. Kinds \
             that do not work on this machine count as failures, and the table shows the reason.",
        )
        .arg(
            Arg::new("kinds")
                .long("kinds")
                .value_delimiter(',')
                .value_parser(ALL.map(Kind::name))
                .help("Kinds of faults, comma-separated. Default: all"),
        )
        .arg(number("times", "Number of faults of each kind").default_value("20"))
        .arg(number("seed", "Seed for the choice of nodes and moments. Default: random"))
}

fn print_problems(row: &Row) {
    if row.not_reached > 0 {
        println!("  {} faults did not happen in time", row.not_reached);
    }
    for list in [&row.lost, &row.twice, &row.invented, &row.stale] {
        list.iter().take(10).for_each(|problem| println!("  {problem}"));
    }
}

fn number(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_parser(value_parser!(u64)).help(help)
}

/// Returns the path of the program `example-app`. Cargo builds examples into a subdirectory of its directory.
fn program() -> PathBuf {
    let here = std::env::current_exe().expect("this program has a path");
    let program =
        here.parent().and_then(Path::parent).expect("this program is in a subdirectory").join("example-app");
    if !program.exists() {
        panic!("{} is missing; build it first: cargo build -p example-app", program.display());
    }
    program
}
