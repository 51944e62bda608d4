#![doc = include_str!("../README.md")]
//!
//! This library contains the commands, so that other programs can include them. [`commands`] defines the
//! command line, and [`dev`] runs local clusters.

mod application;
mod backup;
mod certs;
pub mod commands;
mod compare;
pub mod dev;
mod flags;
mod groups;
mod leader;
mod members;
mod preflight;
mod progress;
mod replace;
mod shards;
mod snapshot;
mod status;
pub mod table;
mod tokens;
mod trace;
mod watch;

use std::{
    ffi::OsString,
    io::{self, Write},
    process::ExitCode,
};

use raft_actor_client::{ClientError, Reason};

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Failure {
    /// The arguments are wrong. `--help` also counts as a failure.
    #[error(transparent)]
    Usage(#[from] clap::Error),
    /// A node did not carry out the request.
    #[error("{0}{advice}", advice = advice(.0))]
    Client(#[from] ClientError),
    /// Nothing was changed.
    #[error("{0}")]
    Refused(String),
    /// The command has failed in some of its steps or Raft groups. It may have completed others.
    #[error("{message}")]
    Incomplete {
        /// The groups that have failed, with the reasons.
        message: String,
        /// Whether anything may have changed.
        is_unknown: bool,
    },
    /// The cluster has accepted a change of the shard map, but the command did not see its end.
    #[error("{0}; the cluster continues the change, so check `raftctl shard list` and `raftctl status`")]
    Unfinished(String),
    /// The cluster is not healthy. The command has already printed the reason.
    #[error("the cluster is not healthy")]
    Unhealthy,
    /// The output can't be written.
    #[error("cannot write the output: {0}")]
    Output(#[from] io::Error),
}

fn advice(error: &ClientError) -> &'static str {
    match error {
        ClientError::NoResponse { .. } => "; start a node, or name another one with --node",
        ClientError::Unknown { .. } => "; look at the cluster before you repeat the command",
        error if error.reason() == Some(Reason::GroupRequired) => ", or with the option --group",
        _ => "",
    }
}

impl Failure {
    /// Adds what the command has already changed, so that the exit code does not say that nothing was.
    fn after(self, changed: &str) -> Failure {
        match self.exit_code() {
            0 => self,
            _ => Failure::Incomplete { message: format!("{self}\n{changed}"), is_unknown: true },
        }
    }

    /// Returns the exit code for the process.
    pub fn exit_code(&self) -> u8 {
        match self {
            Failure::Usage(error) if !error.use_stderr() => 0,
            Failure::Usage(_) => 2,
            Failure::Client(ClientError::NoResponse { .. }) => 3,
            Failure::Client(ClientError::Unknown { .. } | ClientError::Applied { .. })
            | Failure::Incomplete { is_unknown: true, .. }
            | Failure::Unfinished(_) => 4,
            Failure::Unhealthy => 10,
            // The reader of the pipe may have exited, as `head` does. That is not an error.
            Failure::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => 0,
            _ => 1,
        }
    }
}

/// Runs the command in `arguments`, which begin with the name of the program. Returns the exit code for the
/// process.
pub fn main(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let Err(failure) = commands::run(arguments, &mut io::stdout()) else { return ExitCode::SUCCESS };
    match &failure {
        Failure::Usage(error) => drop(error.print()),
        Failure::Unhealthy => {}
        _ if failure.exit_code() == 0 => {}
        // If this message cannot be written either, the exit code still shows the error.
        _ => drop(writeln!(io::stderr(), "{failure}")),
    }
    ExitCode::from(failure.exit_code())
}
