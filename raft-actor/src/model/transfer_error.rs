//! The error of a leadership transfer. It is not in `error`, because the core returns it.

use serde::{Deserialize, Serialize};

use crate::model::types::NodeId;

/// Why a leadership transfer failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError {
    /// Leadership was not transferred: this node is not the leader.
    /// What to do: Send the request to `leader`. If `leader` is `None`, retry after a moment.
    #[error("not the leader{}", .leader.map(|node| format!("; node {node} is")).unwrap_or_default())]
    NotLeader {
        /// The leader, if this node knows it.
        leader: Option<NodeId>,
    },
    /// Leadership was not transferred: the node is already the leader.
    /// What to do: Name another node, or let the leader choose one.
    #[error("node {0} is already the leader")]
    AlreadyLeader(NodeId),
    /// Leadership was not transferred: the node has no vote.
    /// What to do: Make the node a voter first, or correct the id.
    #[error("node {0} is not a voter, so it cannot lead")]
    NotAVoter(NodeId),
    /// Leadership was not transferred: the node is a witness.
    /// What to do: Name a voter that is not a witness.
    #[error("node {0} is a witness; name a full voter instead")]
    Witness(NodeId),
    /// Leadership was not transferred: a node with priority 0 cannot become leader.
    /// What to do: Raise the priority of the node first, or name another node.
    #[error("node {0} has priority 0, so it cannot lead; raise its priority first")]
    PriorityZero(NodeId),
    /// Leadership was not transferred: the node cannot apply the log. Its version of the application is too
    /// old, its state machine hangs, or it has lost its state and waits for a snapshot.
    /// What to do: Check the status of the node. Upgrade it, or wait until it has caught up.
    #[error("node {0} cannot apply the log yet; upgrade it, or wait until its state machine has caught up")]
    NotReady(NodeId),
    /// Leadership was not transferred: no other voter that could lead responds.
    /// What to do: Start such a voter, or repair the network between the nodes. Then retry.
    #[error("no other voter that could lead responds")]
    NoCandidate,
    /// The node did not become leader within an election timeout. Usually, the old leader continues to lead.
    /// What to do: Check the leader's status to see how far the node is behind. Then retry, or name another
    /// node.
    #[error("node {0} did not take over in time")]
    TimedOut(NodeId),
    /// The node was shut down, or has stopped after an error.
    /// What to do: Use another node. See the field `failure` in the node's status for the reason.
    #[error("the node has stopped")]
    Stopped,
}
