//! Items that are public only for `raftctl` and `raft-service`. Any release can change them.

pub use raft_actor_protocol::internal::*;

pub use crate::operator::backup::BackupBody;
