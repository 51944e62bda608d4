//! The signals that stop the process, including the end of its parent.

use std::{future::pending, io};

use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::oneshot,
};

/// If this environment variable is set, [`run()`](crate::run()) also stops the node when standard input
/// closes. A supervisor sets it, so that no node keeps running if the supervisor is killed.
pub const EXIT_WITH_PARENT: &str = "RAFT_EXIT_WITH_PARENT";

/// The events that ask the process to stop.
pub(super) struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
    /// Resolves when the parent process has ended. `None` if that does not matter.
    pub(super) parent: Option<oneshot::Receiver<()>>,
}

impl StopSignals {
    pub(super) fn new() -> io::Result<StopSignals> {
        Ok(StopSignals {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            parent: raft_actor_protocol::is_variable_on(EXIT_WITH_PARENT).then(parent_ended),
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
