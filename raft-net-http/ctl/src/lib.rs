#![doc = include_str!("../README.md")]
//!
//! This library contains the commands, so that other programs can include them. [`commands::run`] runs one.

mod application;
mod backup;
mod certs;
pub mod commands;
mod compare;
mod dev;
mod flags;
mod groups;
mod init;
mod input;
#[doc(hidden)]
pub mod internal;
mod leader;
mod members;
mod meter;
mod outbox;
mod placement;
mod preflight;
mod progress;
mod recover;
mod replace;
mod resize;
mod rows;
mod shards;
mod skip;
mod snapshot;
#[cfg(feature = "sql")]
mod sql;
mod status;
mod table;
mod terminal;
mod tokens;
mod trace;
mod versions;
mod watch;

use std::{ffi::OsString, io, process::ExitCode};

use raft_actor_client::{ClientError, Reason};
use serde_json::{Value, json};

use self::terminal::{Printable, wants_json};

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

    /// Returns the error for `--json`: its kind in the field `error`, and its text in `message`.
    pub fn to_json(&self) -> Value {
        let kind: &str = match self {
            Failure::Usage(_) => "usage",
            Failure::Client(ClientError::Refused { .. } | ClientError::OlderRelease { .. })
            | Failure::Refused(_) => "refused",
            Failure::Client(ClientError::Unavailable { .. }) => "unavailable",
            Failure::Client(ClientError::NoResponse { .. }) => "no_response",
            Failure::Client(ClientError::Applied { .. }) => "applied",
            Failure::Incomplete { is_unknown: false, .. } => "refused",
            Failure::Client(_) | Failure::Incomplete { .. } | Failure::Unfinished(_) => "unknown",
            Failure::Unhealthy => "unhealthy",
            Failure::Output(_) => "output",
        };
        json!({ "error": kind, "message": self.to_string().trim_end() })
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
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    let json: bool = wants_json(&arguments);
    let Err(failure) = commands::run(arguments, &mut io::stdout()) else { return ExitCode::SUCCESS };
    match &failure {
        Failure::Usage(error) if !json || !error.use_stderr() => drop(error.print()),
        Failure::Unhealthy => {}
        _ if failure.exit_code() == 0 => {}
        _ if json => terminal::print_error(&failure.to_json().to_string()),
        _ => terminal::print_error(&failure.to_string()),
    }
    ExitCode::from(failure.exit_code())
}
