//! The signals that stop the process, including the end of its parent.
//!
//! Process 1 of a container receives only the signals that it handles (`pid_namespaces(7)`). So it installs
//! its handlers before the node starts. Any other process needs none until then: the default action ends it.

use std::{
    future::pending,
    io, process,
    sync::atomic::{AtomicUsize, Ordering},
};

use parking_lot::Mutex;
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::oneshot,
};

use super::exit::report;
use crate::LogWriter;

/// If this environment variable is set, [`run()`](crate::run()) also stops the node when standard input
/// closes. A supervisor sets it, so that no node keeps running if the supervisor is killed.
pub const EXIT_WITH_PARENT: &str = "RAFT_EXIT_WITH_PARENT";

/// In process 1, this keeps the signals that arrive before [`run()`](crate::run()) takes it.
static EARLY: Mutex<Option<StopSignals>> = Mutex::new(None);

/// The number of [`EarlyExit`] guards. While there is one, such a signal ends the process at once.
static EARLY_EXITS: AtomicUsize = AtomicUsize::new(0);

/// The guard that [`exit_on_early_signal`](crate::run::exit_on_early_signal) returns.
#[derive(Debug)]
#[must_use = "the early exit ends when you drop this guard"]
#[non_exhaustive]
pub struct EarlyExit;

impl EarlyExit {
    pub(super) fn begin() -> EarlyExit {
        EARLY_EXITS.fetch_add(1, Ordering::SeqCst);
        EarlyExit
    }

    fn is_active() -> bool {
        EARLY_EXITS.load(Ordering::SeqCst) > 0
    }
}

impl Drop for EarlyExit {
    fn drop(&mut self) {
        EARLY_EXITS.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Installs the handlers if this is process 1. Call this on a runtime that runs until the process ends.
pub(super) fn catch_early_signals() -> io::Result<()> {
    if process::id() != 1 {
        return Ok(());
    }
    let mut signals: StopSignals = StopSignals::without_parent()?;
    *EARLY.lock() = Some(StopSignals::without_parent()?);
    tokio::spawn(async move {
        let signal: &str = signals.next().await;
        if EarlyExit::is_active() && EARLY.lock().is_some() {
            report(&format!("{signal}: stopped during the start"));
            LogWriter::drain();
            // The node has served nothing yet, and its storage tolerates a crash at any point.
            process::exit(0);
        }
    });
    Ok(())
}

/// The events that ask the process to stop.
pub(super) struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
    /// Resolves when the parent process has ended. `None` if that does not matter.
    pub(super) parent: Option<oneshot::Receiver<()>>,
}

impl StopSignals {
    pub(super) fn new() -> io::Result<StopSignals> {
        let signals: StopSignals = EARLY.lock().take().map_or_else(StopSignals::without_parent, Ok)?;
        let parent = raft_actor_protocol::is_variable_on(EXIT_WITH_PARENT).then(parent_ended);
        Ok(StopSignals { parent, ..signals })
    }

    fn without_parent() -> io::Result<StopSignals> {
        Ok(StopSignals {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            parent: None,
        })
    }

    /// Waits for the next event, and describes it.
    pub(super) async fn next(&mut self) -> &'static str {
        let parent = async {
            match &mut self.parent {
                Some(ended) => ended.await,
                None => pending().await,
            }
        };
        tokio::select! {
            _ = self.interrupt.recv() => "SIGINT",
            _ = self.terminate.recv() => "SIGTERM",
            _ = parent => "the parent process has ended",
        }
    }
}

/// Resolves when standard input ends. This happens when the process at the other end of the pipe exits, even
/// if it is killed.
fn parent_ended() -> oneshot::Receiver<()> {
    let (sender, receiver) = oneshot::channel();
    std::thread::spawn(move || {
        // The content does not matter, and an error also means that the input has ended.
        let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
        let _ = sender.send(());
    });
    receiver
}

#[cfg(test)]
mod tests {
    use super::EarlyExit;

    #[test]
    fn the_early_exit_ends_with_its_last_guard() {
        let (outer, inner) = (EarlyExit::begin(), EarlyExit::begin());
        drop(inner);
        assert!(EarlyExit::is_active());
        drop(outer);
        assert!(!EarlyExit::is_active());
    }
}
