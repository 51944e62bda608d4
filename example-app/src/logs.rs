//! Logs one line per event to standard error, with the time and the id of the node.

use std::{
    env, fmt,
    io::{IsTerminal, Write},
};

use raft_actor::types::NodeId;
use raft_net_http::LogWriter;
use raftctl::internal::Printable;
use tracing_subscriber::{
    EnvFilter,
    fmt::{
        format::Writer,
        time::{FormatTime, SystemTime},
    },
};

/// Writes the time and the node id at the beginning of each line. The id is not part of a span, because
/// events come from many threads.
struct Stamp(NodeId);

impl FormatTime for Stamp {
    fn format_time(&self, writer: &mut Writer<'_>) -> fmt::Result {
        SystemTime.format_time(writer)?;
        write!(writer, " node{}", self.0)
    }
}

/// Starts logging for `node`, with the given filter. Only the first call in a process has an effect.
pub fn start(node: NodeId, filter: &str) {
    let lines = tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::new(filter))
        .with_timer(Stamp(node))
        .with_ansi(std::io::stderr().is_terminal() && env::var_os("NO_COLOR").is_none_or(|it| it.is_empty()))
        .with_writer(LogWriter::stderr);
    // An error means that logging has already started.
    if lines.try_init().is_ok() {
        // This covers a panic before the first line.
        LogWriter::stderr();
    }
}

/// Unlike `eprintln!`, this neither panics nor hangs if the reader of standard error has stopped.
pub(crate) fn print_error(message: impl fmt::Display) {
    let _ = Printable::new(LogWriter::stderr()).write_all(format!("{message}\n").as_bytes());
    LogWriter::drain();
}
