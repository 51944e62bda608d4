//! Starts and joins the threads of a log.

use std::{
    path::Path,
    thread::{Builder, JoinHandle},
};

use raft_actor::{runtime::use_batch_scheduling, storage::StorageError};

use crate::error::io_error;

/// Waits for the end of its thread when it is dropped.
#[derive(Debug)]
pub(crate) struct Thread(Option<JoinHandle<()>>);

impl Thread {
    pub(crate) fn spawn(
        name: &str,
        folder: &Path,
        run: impl FnOnce() + Send + 'static,
    ) -> Result<Thread, StorageError> {
        let thread = Builder::new().name(name.to_owned()).spawn(move || {
            use_batch_scheduling();
            run();
        });
        Ok(Thread(Some(thread.map_err(io_error("start the thread for", folder))?)))
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        // If the thread has panicked, its callers have already received an error.
        let _ = self.0.take().map(JoinHandle::join);
    }
}

pub(crate) fn ended() -> StorageError {
    StorageError::Poisoned { first: "the thread of the log has ended".to_owned() }
}
