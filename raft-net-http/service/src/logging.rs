//! The default logger.

use std::{
    env,
    io::{IsTerminal, stderr},
};

use raft_net_http::LogWriter;
use tracing_subscriber::EnvFilter;

/// The HTTP server would log several lines per worker thread.
const DEFAULT_FILTER: &str = "info,actix_server=warn";

/// Logs to standard error, unless the program has installed a subscriber. `RUST_LOG` adds to the filter, so
/// a directive for one module does not silence the errors of the node.
pub(crate) fn start() {
    let directives: String =
        raft_actor_client::normalize_log_filter(&env::var("RUST_LOG").unwrap_or_default());
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::new(format!("{DEFAULT_FILTER},{directives}")))
        .with_ansi(stderr().is_terminal() && env::var_os("NO_COLOR").is_none_or(|it| it.is_empty()))
        .with_writer(LogWriter::stderr);
    // An error means that there is a subscriber already.
    if subscriber.try_init().is_ok() {
        // This covers a panic before the first line.
        LogWriter::stderr();
    }
}
