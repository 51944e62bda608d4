//! Benchmarks of real processes on this machine, compared with etcd if it is installed.
//!
//! `cargo run --release -p example-app --example bench -- headline` (`--help` lists the other benchmarks)
//!
//! Every run uses new directories, and flushes to a real disk. Within a round, the systems are measured one
//! after the other. The table shows medians and ranges. Ratios are calculated within each round, because
//! other load on the machine then affects both systems alike. This command builds the nodes in release mode,
//! without the features that only tests need.

mod backup;
mod counters;
mod endurance;
mod failover;
mod headline;
mod http;
mod idle;
mod leases;
mod machine;
mod markdown;
mod nodes;
mod report;
mod shards;
mod store;
mod template;
mod watch;
mod writers;
mod wrk;

use std::{error::Error, path::PathBuf, process::ExitCode};

use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};

use self::{
    nodes::{Stage, System},
    report::Report,
};

/// The reason why a benchmark failed.
type Failure = Box<dyn Error>;

fn main() -> ExitCode {
    let matches = command_line().get_matches();
    let Some((name, flags)) = matches.subcommand() else { return ExitCode::FAILURE };
    match run(name, flags) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("the benchmark failed: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(name: &str, flags: &ArgMatches) -> Result<(), Failure> {
    let directory: Option<&PathBuf> = flags.get_one("directory");
    let only: Option<&String> = flags.get_one("only");
    let with_tls = name == "http" && flags.get_flag("tls");
    let mut stage = Stage::prepare(flags.get_one("program"), directory, only.map(String::as_str), with_tls)?;
    if name == "headline" && headline::has_part(flags, "writes") {
        stage.add_template(flags.get_one("template-program"))?;
    }
    let mut report = match flags.get_one::<PathBuf>("json") {
        Some(file) if flags.get_flag("append") => Report::read(file)?,
        _ => Report::default(),
    };
    let rounds = flags.get_one::<u64>("rounds").copied().unwrap_or(5);
    let first = report.rounds();
    for round in first..first + rounds {
        match name {
            "headline" => headline::round(&stage, flags, round, &mut report)?,
            "http" => http::round(&stage, &http::Course::new(flags), round, &mut report)?,
            "watch" => watch::round(&stage, flags, round, &mut report)?,
            "leases" => leases::round(&stage, flags, round, &mut report)?,
            "memory" => store::many_puts(&stage, flags, round, &mut report)?,
            "large" => store::many_keys(&stage, flags, round, &mut report)?,
            "groups" => shards::throughput(&stage, flags, round, &mut report)?,
            "move" => shards::moves(&stage, flags, round, &mut report)?,
            "backup" => backup::round(&stage, flags, round, &mut report)?,
            "endurance" => endurance::endurance(&stage, flags, round, &mut report)?,
            _ => failover::round(&stage, flags, round, &mut report)?,
        }
        if let Some(file) = flags.get_one::<PathBuf>("json") {
            report.write(file)?;
        }
    }
    match name {
        "headline" => markdown::print(&stage, flags, &report),
        _ => report.print(),
    }
    Ok(())
}

fn command_line() -> Command {
    Command::new("bench")
        .about("Measure real nodes on this machine, and compare them with etcd if it is installed")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(with_flags(headline_command()))
        .subcommand(with_flags(
            Command::new("http")
                .about("Measure writes and reads over HTTP. Needs the program wrk")
                .arg(list("connections", "1,16,64,256,1024", "Numbers of connections for writes"))
                .arg(list("reading", "1,64,256", "Numbers of connections for reads"))
                .arg(number("seconds", "3", "Duration of each measurement, after a second of warm-up"))
                .arg(
                    Arg::new("tls")
                        .long("tls")
                        .action(ArgAction::SetTrue)
                        .conflicts_with("only")
                        .help("Compare raft-actor with and without TLS, instead of raft-actor and etcd"),
                ),
        ))
        .subcommand(with_flags(
            Command::new("failover")
                .about("Measure the time without writes after the leader was killed or has frozen")
                .arg(number("times", "4", "Number of failures of each kind per round")),
        ))
        .subcommand(with_flags(
            Command::new("watch")
                .about("Measure writes, memory and delays while clients watch a key. Needs the program wrk")
                .arg(number("watches", "10000", "Number of clients that watch"))
                .arg(number("seconds", "5", "Duration of each measurement of writes")),
        ))
        .subcommand(with_flags(
            Command::new("leases")
                .about("Measure how late a lease expires if the leader is killed")
                .arg(number("times", "5", "Number of kills per round, each with and without other writes")),
        ))
        .subcommand(with_flags(
            Command::new("memory").about("Measure the memory of a node after many puts").arg(number(
                "puts",
                "300000",
                "Number of puts",
            )),
        ))
        .subcommand(with_flags(
            Command::new("large")
                .about("Measure the memory of a large store, and how long writes wait for its maintenance")
                .arg(number("keys", "1000000", "Number of keys")),
        ))
        .subcommands(shard_commands().map(with_flags))
}

fn headline_command() -> Command {
    Command::new("headline")
        .about("Measure the headline figures with default settings, and print Markdown. Needs wrk and perf")
        .arg(
            Arg::new("parts")
                .long("parts")
                .value_delimiter(',')
                .value_parser([headline::DEFAULT_PARTS.as_slice(), &["endurance"]].concat())
                .default_values(headline::DEFAULT_PARTS)
                .help("Parts to measure. The part `endurance` runs only in the first round"),
        )
        .arg(list("connections", "1,16,64,256,1024", "Numbers of connections in the part `writes`"))
        .arg(list("counting", "64,256", "Those of them with which to count switches and system calls"))
        .arg(list("groups", "1,8,64", "Numbers of groups in the part `groups`"))
        .arg(number("seconds", "2", "Duration of each measurement. Those with a slow start take 1 s more"))
        .arg(number("idle-groups", "1000", "Number of groups in the part `idle`"))
        .arg(number("idle-seconds", "11", "Time without requests in the part `idle`"))
        .arg(number("endurance-seconds", "600", "Duration of the load in the part `endurance`"))
        .arg(
            Arg::new("template-program")
                .long("template-program")
                .value_parser(value_parser!(PathBuf))
                .help("The template application to measure. By default, this command builds it"),
        )
}

fn shard_commands() -> [Command; 4] {
    let writers = || number("writers", "256", "Number of writes in flight");
    [
        Command::new("groups")
            .about("Compare the throughput of the sharded store with few and many groups")
            .args([list("groups", "1,8,64", "Numbers of groups"), writers()])
            .arg(number("seconds", "5", "Duration of each measurement")),
        Command::new("move").about("Measure how long writes wait while a shard of 16 MiB moves").arg(number(
            "times",
            "20",
            "Number of moves per round",
        )),
        Command::new("backup")
            .about("Save the sharded store during writes and moves, and restore it on other nodes")
            .arg(number("mebibytes", "1024", "Size of the data")),
        Command::new("endurance")
            .about("Count the elections of many groups under load, and then kill a node")
            .args([number("groups", "64", "Number of groups"), writers()])
            .arg(number("seconds", "60", "Duration of the load in each round")),
    ]
}

fn with_flags(command: Command) -> Command {
    let path = |name: &'static str, help: &'static str| {
        Arg::new(name).long(name).value_parser(value_parser!(PathBuf)).help(help)
    };
    command
        .arg(number("rounds", "5", "Number of rounds"))
        .arg(path("json", "File for the results, in JSON"))
        .arg(
            Arg::new("append")
                .long("append")
                .action(ArgAction::SetTrue)
                .requires("json")
                .help("Keep the results that are already in the file"),
        )
        .arg(path(
            "directory",
            "Directory for the data of the nodes, on a real disk. Default: next to this program",
        ))
        .arg(path("program", "The example-app to measure. By default, this command builds it"))
        .arg(
            Arg::new("only")
                .long("only")
                .value_parser([System::Ours.name(), System::Etcd.name()])
                .help("Measure only one of the two systems"),
        )
}

fn number(name: &'static str, default: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_parser(value_parser!(u64).range(1..)).default_value(default).help(help)
}

fn list(name: &'static str, default: &'static str, help: &'static str) -> Arg {
    number(name, default, help).value_delimiter(',').default_values(default.split(','))
}

/// Returns the values of an option that was created with `list`.
fn numbers(flags: &ArgMatches, name: &str) -> Vec<u64> {
    flags.get_many(name).map(|numbers| numbers.copied().collect()).unwrap_or_default()
}
