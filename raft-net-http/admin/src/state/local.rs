//! Operations on this node alone, without the other nodes.

use std::sync::Arc;

use raft_actor::{
    membership::{MembershipChange, TransferError},
    node::AnyNode,
    status::StateDigest,
    types::{ClusterId, ClusterTime, LogIndex, NodeId},
};
use raft_actor_protocol::{
    ApiError, NodeStatus,
    changes::{CommandSkipped, SnapshotTaken},
    error::ErrorKind,
    status::Members,
};

use super::history::History;
use crate::answer::{change_error, transfer_error};

/// This node, without the rest of the cluster.
pub(crate) struct LocalNode {
    pub(crate) node: Arc<dyn AnyNode>,
    pub(crate) cluster_id: ClusterId,
    pub(crate) history: Arc<History>,
    /// All groups of the process share these events.
    pub(crate) startup_repairs: Arc<History>,
}

impl LocalNode {
    pub(crate) async fn status(&self) -> NodeStatus {
        NodeStatus::new(self.cluster_id, &self.node.status().await)
    }

    /// Transfers leadership from this node. Succeeds if `to` leads already, so that a script can repeat it.
    pub(crate) async fn transfer_leadership(&self, to: Option<NodeId>) -> Result<(), ApiError> {
        match self.node.transfer_leadership(to).await {
            Err(TransferError::AlreadyLeader(_)) => Ok(()),
            result => result.map_err(transfer_error),
        }
    }

    pub(crate) async fn skip_command(&self, index: LogIndex) -> Result<CommandSkipped, ApiError> {
        self.node.skip_command(index).await.map_err(change_error)?;
        Ok(CommandSkipped::new(index))
    }

    pub(crate) async fn want_voters(&self, count: u64) -> Result<Members, ApiError> {
        self.node.change_membership(MembershipChange::want_voters(count)).await.map_err(change_error)?;
        Ok(Members::new(&self.node.status().await))
    }

    pub(crate) async fn digest(&self, time: ClusterTime, in_turn: bool) -> Result<StateDigest, ApiError> {
        let digest = if in_turn { self.node.digest_in_turn(time) } else { self.node.digest(time) };
        digest.await.map_err(|error| ApiError::new(ErrorKind::Conflict, error.to_string()))
    }

    pub(crate) async fn take_snapshot(&self) -> Result<SnapshotTaken, ApiError> {
        let snapshot = self.node.snapshot().await?;
        let last = snapshot.last;
        Ok(SnapshotTaken { index: last.index, term: last.term, size_bytes: snapshot.size_bytes })
    }
}
