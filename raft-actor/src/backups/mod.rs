//! Scheduled backups, and the log archive beside them.
//!
//! The files at the [`Destination`] tell a node whether a backup is due. The [`catalog`] sorts them into
//! histories, for the retention, the status, `init` and `replay`.

pub(crate) mod archive;
mod attempt;
mod catalog;
pub(crate) mod consent;
pub(crate) mod destination;
mod lineage;
pub(crate) mod name;
pub(crate) mod offline;
pub(crate) mod overview;
mod progress;
pub(crate) mod refusal;
mod retention;
pub(crate) mod schedule;
mod source;

use std::{fmt, sync::Arc, time::Duration};

use self::{
    archive::Archiver,
    destination::{Destination, Files},
    progress::Progress,
    schedule::{Schedule, Scheduler},
};
use crate::{
    environment::{runtime::SharedRuntime, transport::Transport},
    host::Host,
    model::{
        status::{
            ArchiveStatus,
            problems::{Problem, ProblemKind},
        },
        types::ClusterId,
    },
};

/// The running backups of one node.
#[derive(Clone)]
pub struct Backups {
    runtime: SharedRuntime,
    progress: Arc<Progress>,
    archiver: Option<Arc<Archiver>>,
}

impl Backups {
    /// Starts tasks that end with the node. `peers` reaches the settings of the other members.
    pub fn start(
        schedule: Schedule,
        host: Host,
        cluster: ClusterId,
        destination: Arc<dyn Destination>,
        peers: Option<Arc<dyn Transport>>,
    ) -> Backups {
        let (runtime, files) = (host.runtime().clone(), Files::new(destination));
        let archiver =
            source::main_node(&host).and_then(|node| Archiver::start(node, cluster, &files, schedule));
        let backups = Backups { runtime: runtime.clone(), progress: Arc::default(), archiver };
        let scheduler = Scheduler { schedule, host, cluster, files, peers, backups: backups.clone() };
        // The task also runs where it gets no thread of its own.
        let _ = runtime.spawn_apart("backup schedule", Box::pin(scheduler.run()));
        backups
    }

    /// Dates the newest entries. That needs a quorum, so call it before a shutdown. It takes up to a second.
    pub async fn note_time(&self) {
        if let Some(archiver) = &self.archiver {
            archiver.mark().await;
        }
    }

    /// Returns when the newest backup that this node has saved or found began, since 1970.
    pub fn newest(&self) -> Option<Duration> {
        self.progress.newest().map(Duration::from_secs)
    }

    /// Returns `None` unless the node archives its log.
    pub fn archive(&self) -> Option<ArchiveStatus> {
        self.archiver.as_ref().map(|it| it.state().status(self.runtime.now()))
    }

    /// Returns the alarms and the notices.
    pub fn problems(&self) -> Vec<Problem> {
        let now = self.runtime.now();
        let mut problems = Vec::from_iter(self.progress.alarm(now));
        problems.extend(self.progress.local_notice().map(|it| ProblemKind::BackupsAreLocal.with(it)));
        if let Some(archiver) = &self.archiver {
            let state = archiver.state();
            problems.extend(state.alarm().into_iter().chain(state.notices(now)));
        }
        problems
    }
}

impl fmt::Debug for Backups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Backups")
    }
}
