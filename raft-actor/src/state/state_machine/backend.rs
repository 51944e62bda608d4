//! What a node needs from a database that survives failed commands, damage and a full disk. This is public
//! only for our store.

#![allow(missing_docs, reason = "the module is no part of the stable API")]

use std::{any::Any, sync::Arc, time::Duration};

use super::{StateMachineError, TableInfo, execution::Executor, key_backend::KeyBackend};
use crate::model::{
    error::{ReadError, SnapshotError},
    types::ClusterTime,
};

/// The database below a state machine. A state in memory has none, nor does an application's own database.
pub trait Backend {
    /// Every call returns the same monitor.
    fn monitor(&self) -> Option<SharedMonitor>;

    /// Returns the current state for one read, which later batches do not change. `None` means that reads
    /// run between batches. With `wait_max`, the read may have to wait that long for larger ones, and may be
    /// refused.
    fn view(&self, wait_max: Option<Duration>) -> Option<Arc<dyn ReadView>> {
        let _ = wait_max;
        None
    }

    /// `None` means that all idempotency keys stay in memory.
    fn keys(&mut self) -> Option<&mut dyn KeyBackend> {
        None
    }

    /// `None` means that the log keeps getting commands.
    fn executor(&mut self) -> Option<&mut dyn Executor> {
        None
    }

    /// Returns to the last commit after a failed batch. The node then calls `load_records` again. An error
    /// means that the disk has failed.
    fn roll_back(&mut self) -> Result<(), StateMachineError>;

    /// Copies the database to a new file if its monitor still asks for this. An error changes nothing.
    fn rewrite(&mut self) -> Result<(), StateMachineError>;
}

/// The state that one read sees. Any thread can use it.
pub trait ReadView: Send + Sync {
    fn state(&self) -> &dyn Any;

    /// Frees the state without blocking. Every later access fails.
    fn end(&self, error: ReadError);

    /// Called after the last access. Returns why the view has ended, if it has.
    fn finish(&self) -> Option<ReadError>;
}

/// Answers a query from a [`ReadView::state`].
pub type AnswerInView<Q, A> = fn(&dyn Any, ClusterTime, Q) -> A;

pub type SharedMonitor = Arc<dyn DatabaseMonitor>;

/// Describes the current database of a state machine, on any thread.
pub trait DatabaseMonitor: Send + Sync + 'static {
    /// Returns why the database is unusable. Any access that has failed for this reason has set it before it
    /// returned, and only a restore clears it.
    fn failure(&self) -> Option<DatabaseFailure>;

    /// Returns the error of a full disk, while the database holds changes in memory because of it.
    fn lack_of_space(&self) -> Option<String>;

    /// Returns a problem that needs attention, although the database works.
    fn warning(&self) -> Option<String>;

    /// Returns whether this build does not fit the data, or has not checked all of it. Another node should
    /// lead.
    fn is_impaired(&self) -> bool;

    /// Returns a warning if a routine step would not fit on the disk.
    fn space_warning(&self) -> Option<String>;

    /// Describes the tables after the last batch, without blocking.
    fn tables(&self) -> Vec<TableInfo>;

    /// Makes the next call of [`Backend::rewrite`] copy the database.
    fn request_rewrite(&self) {}

    /// Does the same as `BatchStateMachine::sync`, between two batches, but leaves the fsync to
    /// [`DatabaseMonitor::finish_sync`]. After `false`, only `sync` can say what is wrong.
    fn begin_sync(&self) -> bool;

    /// Blocks until that state is durable. Batches can run meanwhile.
    fn finish_sync(&self) -> Result<(), SnapshotError>;

    /// Does a part of the background work, and scrubs about `scrub_bytes`. This can block.
    fn work(&self, scrub_bytes: u64) -> DatabaseWork;
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DatabaseFailure {
    /// The data is wrong or unreadable, so the node replaces it with the leader's.
    Damaged(String),
    /// The disk can't store data, so the node stops.
    Broken(String),
}

/// The result of [`DatabaseMonitor::work`].
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct DatabaseWork {
    pub scrubbed_bytes: u64,
    /// Whether the scrub has reached the end of the data.
    pub is_pass_complete: bool,
    /// Whether the next call should follow at once.
    pub has_more: bool,
    /// Whether the node should call [`Backend::rewrite`].
    pub needs_rewrite: bool,
}
