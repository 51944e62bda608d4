//! The default logger.

use std::{
    env,
    io::{IsTerminal, stderr},
};

use raft_net_http::LogWriter;
use tracing_subscriber::{EnvFilter, fmt::MakeWriter};

/// The HTTP server would log several lines per worker thread.
const DEFAULT_FILTER: &str = "info,actix_server=warn";

/// Logs to standard error, unless the program has installed a subscriber.
pub(crate) fn start() {
    if install(LogWriter::stderr) {
        // This covers a panic before the first line.
        LogWriter::stderr();
    }
}

/// Logs through `eprint!`, which the test harness captures in all threads that a test starts.
#[cfg(feature = "testing")]
pub(crate) fn start_captured() {
    install(tracing_subscriber::fmt::TestWriter::with_stderr());
}

/// Returns `false` if there is a subscriber already. `RUST_LOG` adds to the filter, so a directive for one
/// module does not silence the errors of the node.
fn install(writer: impl for<'a> MakeWriter<'a> + Send + Sync + 'static) -> bool {
    let directives: String =
        raft_actor_client::normalize_log_filter(&env::var("RUST_LOG").unwrap_or_default());
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::new(format!("{DEFAULT_FILTER},{directives}")))
        .with_ansi(stderr().is_terminal() && env::var_os("NO_COLOR").is_none_or(|it| it.is_empty()))
        .with_writer(writer);
    subscriber.try_init().is_ok()
}
