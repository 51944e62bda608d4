//! The exit codes of the process, and its messages about starting and stopping.

use std::{
    error::Error,
    io::{self, Write},
    iter,
    process::ExitCode,
};

use raft_actor::{error::StartError, internal::is_shortage, storage::StorageError};
use rustix::io::Errno;
use tracing::level_filters::LevelFilter;

use crate::{LogWriter, common::temporary};

/// The exit code if the node could not start, for example because of its configuration, its address or its
/// data directory. If the process starts again, the same happens until the cause is gone.
pub const EXIT_REFUSED: u8 = 1;
/// The exit code after a permanent error, such as a failing disk or a corrupt file.
pub const EXIT_FAILED: u8 = 70;
/// The exit code if the node did not shut down in time, or if the process received a second signal.
pub const EXIT_FORCED: u8 = 75;
/// The exit code if the port of the node is in use, its certificate is not valid yet, its disk is too full
/// for a start, it lacks threads, memory or file descriptors, the bucket with its backup is unavailable, or
/// its repair has to wait. As after [`EXIT_FORCED`], start the process again.
pub const EXIT_PORT_BUSY: u8 = 75;

/// Reports why a node could not start, and returns the exit code for the process: [`EXIT_FAILED`] for a
/// failing disk or a corrupt file, [`EXIT_PORT_BUSY`] for a port in use, a shortage, a certificate that is
/// not valid yet or [`StorageError::Waiting`], and [`EXIT_REFUSED`] for everything else.
pub fn cannot_start(error: impl Into<Box<dyn Error>>) -> ExitCode {
    let error = error.into();
    report_error(&format!("cannot start: {error}"));
    LogWriter::drain();
    let mut causes = iter::successors(Some(&*error), |&cause| cause.source());
    if causes.any(|cause| cause.downcast_ref().map(io::Error::kind) == Some(io::ErrorKind::AddrInUse)) {
        return ExitCode::from(EXIT_PORT_BUSY);
    }
    let storage = match error.downcast_ref() {
        Some(StartError::Storage(storage)) => Some(storage),
        _ => error.downcast_ref(),
    };
    match storage {
        Some(error) if error.is_no_space() => ExitCode::from(EXIT_PORT_BUSY),
        Some(StorageError::Waiting(_)) => ExitCode::from(EXIT_PORT_BUSY),
        Some(error @ StorageError::Io { .. }) => code_for_failure(&error.to_string()),
        Some(StorageError::Corrupt { .. }) => ExitCode::from(EXIT_FAILED),
        _ if is_shortage(&error.to_string()) => ExitCode::from(EXIT_PORT_BUSY),
        _ => ExitCode::from(code_for_refusal(&error.to_string())),
    }
}

/// The application's server can also fail, for example because its port is in use.
pub(super) fn code_for_failure(reason: &str) -> ExitCode {
    let is_temporary = is_shortage(reason) || reason.contains(&io::Error::from(Errno::ADDRINUSE).to_string());
    ExitCode::from(if is_temporary { EXIT_PORT_BUSY } else { EXIT_FAILED })
}

/// For example, a machine can boot with a wrong clock, and correct it later.
pub(crate) fn code_for_refusal(reason: &str) -> u8 {
    if temporary::is_temporary(reason) { EXIT_PORT_BUSY } else { EXIT_REFUSED }
}

pub(super) fn report(message: &str) {
    match LevelFilter::current() {
        LevelFilter::OFF => print(message),
        _ => tracing::info!("{message}"),
    }
}

pub(super) fn report_warning(message: &str) {
    match LevelFilter::current() {
        LevelFilter::OFF => print(message),
        _ => tracing::warn!("{message}"),
    }
}

pub(super) fn report_error(message: &str) {
    match LevelFilter::current() {
        LevelFilter::OFF => print(message),
        _ => tracing::error!("{message}"),
    }
}

fn print(message: &str) {
    // This writer never fails.
    let _ = LogWriter::stderr().write_all(format!("{message}\n").as_bytes());
}
