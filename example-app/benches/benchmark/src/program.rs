//! The programs that a node can run, and the options that select them.

use std::{env, fmt, io, path::PathBuf, process::Command};

use clap::{Args, ValueEnum};

use crate::Result;

/// Gives etcd the default timeouts of raft-actor, which are shorter than its own.
pub const ETCD_TIMEOUTS: &str = "--heartbeat-interval 50 --election-timeout 300";

/// The number of users of the booking and metering services.
pub const CUSTOMERS: u32 = 1000;

/// Returns the setting `api_users`, in which the user `uN` has the token `tN`.
pub fn customer_tokens() -> String {
    Vec::from_iter((1..=CUSTOMERS).map(|number| format!("u{number}=t{number}"))).join(",")
}

#[derive(Clone, PartialEq)]
pub enum Program {
    Plain,
    Cloned,
    Stored,
    Sharded {
        groups: u32,
    },
    /// Another build of the plain map.
    Baseline(PathBuf),
    Example(PathBuf),
    ShardedExample {
        executable: PathBuf,
        groups: u32,
    },
    Booking(PathBuf),
    Metering {
        server: &'static str,
    },
    Etcd,
}

impl Program {
    /// Returns the map with this number of data groups, or without shards for 0.
    pub fn with_groups(groups: u32) -> Program {
        if groups == 0 { Program::Plain } else { Program::Sharded { groups } }
    }

    pub fn executable(&self) -> io::Result<PathBuf> {
        match self {
            Program::Plain | Program::Cloned | Program::Stored | Program::Sharded { .. } => {
                Ok(env::current_exe()?.with_file_name("node"))
            }
            Program::Baseline(executable)
            | Program::Example(executable)
            | Program::Booking(executable)
            | Program::ShardedExample { executable, .. } => Ok(executable.clone()),
            Program::Metering { .. } => Ok(env::current_exe()?.with_file_name("metering")),
            Program::Etcd => Ok("etcd".into()),
        }
    }

    /// Adds the arguments and variables that are the same for all nodes.
    pub fn configure(&self, command: &mut Command) {
        match self {
            Program::Plain | Program::Baseline(_) => command.env("MAP_FORM", "plain"),
            Program::Cloned => command.env("MAP_FORM", "cloned"),
            Program::Stored => command.env("MAP_FORM", "stored"),
            Program::Sharded { groups } => {
                command.env("MAP_FORM", "sharded").env("DATA_GROUPS", groups.to_string())
            }
            Program::Example(_) => command.args(["serve", "--log", "warn"]).env("RAFT_JOIN", "false"),
            Program::ShardedExample { groups, .. } => command
                .args(["serve-sharded", "--log", "warn", "--groups", &groups.to_string()])
                .env("RAFT_JOIN", "false"),
            Program::Booking(_) => command.args([
                "--insecure",
                "--webhook",
                "stderr",
                "--deployment",
                "benchmark",
                "--api-users",
                &customer_tokens(),
            ]),
            Program::Metering { server } => {
                command.env("METERING_SERVER", server).args(["--insecure", "--api-users", &customer_tokens()])
            }
            Program::Etcd => command.args(["--log-level", "error"]),
        };
    }
}

impl fmt::Display for Program {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Program::Plain => write!(formatter, "plain"),
            Program::Cloned => write!(formatter, "cloned"),
            Program::Stored => write!(formatter, "stored"),
            Program::Sharded { groups } => write!(formatter, "groups: {groups}"),
            Program::Baseline(executable) => write!(formatter, "{}", executable.display()),
            Program::Example(_) | Program::ShardedExample { .. } => write!(formatter, "example"),
            Program::Booking(_) => write!(formatter, "booking"),
            Program::Metering { .. } => write!(formatter, "metering"),
            Program::Etcd => write!(formatter, "etcd"),
        }
    }
}

#[derive(Args)]
pub struct Example {
    /// The example application, from `cargo build --release -p example-app`
    #[arg(long = "example", default_value = EXAMPLE)]
    executable: PathBuf,
}

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../target/release/example-app");

impl Example {
    pub fn with_one_group(&self) -> Program {
        Program::Example(self.executable.clone())
    }

    pub fn sharded(&self, groups: u32) -> Program {
        Program::ShardedExample { executable: self.executable.clone(), groups }
    }
}

#[derive(Args)]
pub struct Systems {
    /// Measure only one of the two systems
    #[arg(long)]
    only: Option<System>,
}

#[derive(Clone, Copy, ValueEnum)]
enum System {
    RaftActor,
    Etcd,
}

impl Systems {
    /// Returns the programs to compare, and prints the version of etcd.
    pub fn etcd_and(&self, ours: Program) -> Result<Vec<Program>> {
        let programs = match self.only {
            Some(System::RaftActor) => return Ok(vec![ours]),
            Some(System::Etcd) => vec![Program::Etcd],
            None => vec![Program::Etcd, ours],
        };
        let output = Command::new("etcd").arg("--version").output();
        let output = output
            .map_err(|error| format!("cannot run etcd: {error}; install it, or pass `--only raft-actor`"))?;
        println!("{}.", String::from_utf8(output.stdout)?.lines().next().unwrap_or_default());
        Ok(programs)
    }
}
