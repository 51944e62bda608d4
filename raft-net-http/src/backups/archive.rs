//! The log archive: files with applied entries, in a directory beside the scheduled backups.
//!
//! Each node with state saves its own log. Applied entries are committed, so the nodes need no agreement, and
//! the files of one node close the gaps of another. A backup and the unbroken chain of files after it give
//! the state at any later entry.
//!
//! A node has two threads. [`upload`] blocks for as long as the destination wants. [`watch`] never touches
//! the destination, so it can note the times of entries and raise alarms meanwhile.

mod coverage;
mod file;
mod history;
mod name;
pub(crate) mod reader;
pub(crate) mod state;
mod timeline;
mod upload;
mod watch;

use std::{io, sync::Arc, thread, time::Duration};

use raft_actor::{
    node::AnyNode,
    types::{ClusterId, LogIndex},
};
use tokio::runtime::Builder;

pub(super) use self::history::{archived_lineage, delete_expired, last_command};
use self::state::Archiving;
use super::location::Location;

/// How often both threads look at the node.
const TICK: Duration = Duration::from_millis(250);

/// What both threads of a node know.
#[derive(Clone)]
pub(super) struct Archiver {
    pub(super) node: Arc<dyn AnyNode>,
    pub(super) cluster: ClusterId,
    pub(super) location: Location,
    pub(super) shared: Arc<Archiving>,
}

impl Archiver {
    /// The threads end with the node. `pause` is the shortest time between two backups that close a gap.
    pub(super) fn start(self, interval: Duration, pause: Duration) -> io::Result<()> {
        self.shared.state().begin(interval, pause);
        // A purge waits only for an archive that runs, and can precede the first survey.
        self.node.record_archived(LogIndex(0));
        let threads = [("raft-archive", upload::run as fn(&_, &_)), ("raft-marks", watch::run)];
        for (name, run) in threads {
            let (archiver, runtime) = (self.clone(), Builder::new_current_thread().enable_time().build()?);
            thread::Builder::new().name(name.to_owned()).spawn(move || run(&archiver, &runtime))?;
        }
        Ok(())
    }
}
