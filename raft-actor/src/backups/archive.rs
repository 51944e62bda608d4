//! The log archive: files with applied entries, in a directory beside the scheduled backups.
//!
//! Each node with state saves its own log. Applied entries are committed, so the nodes need no agreement, and
//! the files of one node close the gaps of another. A backup and the unbroken chain of files after it give
//! the state at any later entry.
//!
//! A node has two tasks. [`upload`], with its [`survey`]s, waits for as long as the destination wants.
//! [`watch`] never touches the destination, so it can note the times of entries and raise alarms meanwhile.

pub(super) mod coverage;
pub(super) mod file;
pub(super) mod name;
pub(crate) mod reader;
pub(super) mod state;
mod survey;
pub(super) mod timeline;
mod upload;
mod watch;

use std::{sync::Arc, time::Duration};

use parking_lot::{Mutex, MutexGuard};

use self::state::State;
use super::{destination::Files, schedule::Schedule};
use crate::{environment::runtime::SharedRuntime, model::types::ClusterId, node::archive::BackupNode};

/// How often both tasks look at the node.
const TICK: Duration = Duration::from_millis(250);

/// The longest pause after an error.
const RETRY_MAX: Duration = Duration::from_secs(10);

/// What the tasks of a node share.
pub(super) struct Archiver {
    node: BackupNode,
    runtime: SharedRuntime,
    cluster: ClusterId,
    schedule: Schedule,
    state: Mutex<State>,
}

impl Archiver {
    /// Returns `None` unless the node archives its log. The tasks end with the node.
    pub(super) fn start(
        node: BackupNode,
        cluster: ClusterId,
        files: &Files,
        schedule: Schedule,
    ) -> Option<Arc<Archiver>> {
        let (interval, guard) = (schedule.archive_interval?, node.begin_archive()?);
        let runtime: SharedRuntime = node.0.0.runtime.clone();
        let state = Mutex::new(State::new(interval, schedule.grace(), runtime.unix_time().as_secs()));
        let archiver = Arc::new(Archiver { node, runtime: runtime.clone(), cluster, schedule, state });
        // The tasks also run where they get no thread of their own.
        let _ =
            runtime.spawn_apart("log archive", Box::pin(upload::run(archiver.clone(), files.clone(), guard)));
        let _ = runtime.spawn_apart("time marks", Box::pin(archiver.clone().watch()));
        Some(archiver)
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}
