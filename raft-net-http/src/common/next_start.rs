//! What a node reads only when it starts. A mistake there stays hidden while the node runs.

use std::fmt::Debug;

use raft_actor::internal::Problem;

#[derive(Clone, Debug, Default)]
pub(crate) struct Outlook {
    /// Why the next start would fail.
    pub(crate) obstacles: Vec<String>,
    pub(crate) notices: Vec<Problem>,
}

pub(crate) trait NextStart: Debug + Send + Sync {
    /// Blocks while the file system does not respond.
    fn outlook(&self) -> Outlook;
}
