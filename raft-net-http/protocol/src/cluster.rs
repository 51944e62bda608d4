//! The state of a whole cluster, and what follows from it: which nodes have problems, and how many more may
//! fail.

use std::collections::BTreeMap;

use raft_actor::{
    status::{Cause, Evidence, GroupHealth, Health, Status},
    types::{ClusterId, NodeId, Role},
};
use serde::{Deserialize, Serialize};

use crate::{
    changes::MembersChange,
    status::{Members, NodeStatus, PeerProgress},
};

/// The state of a cluster: `GET /raft/v1/cluster`. The node that answers has asked all others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// The state of the cluster in plain words. See [`summary()`](crate::summary()).
    pub summary: String,
    /// See [`Health::is_healthy`].
    pub is_healthy: bool,
    /// The id of the cluster.
    pub cluster_id: ClusterId,
    /// The node that has collected this information.
    pub collected_by: NodeId,
    /// The leader, if there is one.
    pub leader: Option<NodeId>,
    /// The members.
    pub members: Members,
    /// All members, and the node that has collected this information.
    pub nodes: BTreeMap<NodeId, NodeReport>,
}

/// The status of a node, or the reason why it did not respond.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    /// The status of the node, or `None` if it has not responded.
    pub status: Option<NodeStatus>,
    /// Why the node has not responded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// A problem of a node that needs attention. [`Cause`] has more detail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Problem {
    /// The node does not respond.
    Silent,
    /// The node has stopped after an error.
    Failed,
    /// The other nodes reject this node.
    Rejected,
    /// The node can't read what the leader sends.
    CannotReplicate,
    /// The disk of the node does not respond.
    DiskStalled,
    /// The node has lost log entries, so it does not vote.
    Fenced,
    /// The node is far behind the leader.
    CatchingUp,
}

impl Cluster {
    /// Returns the evidence that the reports contain.
    pub(crate) fn evidence(&self) -> BTreeMap<NodeId, Evidence> {
        let statuses = self.nodes.iter().filter_map(|(node, report)| Some((*node, report.status.as_ref()?)));
        statuses.map(|(node, status)| (node, Status::from(status).into())).collect()
    }

    pub(crate) fn health(&self) -> GroupHealth {
        Health::of(&self.evidence()).groups.into_values().next().unwrap_or_default()
    }

    pub(crate) fn cause(&self, node: NodeId) -> Option<Cause> {
        match self.nodes.get(&node) {
            Some(NodeReport { status: Some(_), .. }) => self.health().problems.remove(&node),
            _ => Some(Cause::Silent),
        }
    }

    /// Returns what the leader knows about another node.
    pub fn progress(&self, node: NodeId) -> Option<&PeerProgress> {
        let leader = self.nodes.get(&self.leader?)?.status.as_ref()?;
        leader.peers.get(&node).filter(|_| leader.role == Role::Leader)
    }

    /// Returns the most important problem of a node, if it has one.
    pub fn problem(&self, node: NodeId) -> Option<Problem> {
        Some(match self.cause(node)? {
            Cause::Failed => Problem::Failed,
            Cause::Rejected | Cause::Disputed => Problem::Rejected,
            Cause::CannotReplicate => Problem::CannotReplicate,
            Cause::DiskStalled => Problem::DiskStalled,
            Cause::Fenced => Problem::Fenced,
            Cause::CatchingUp => Problem::CatchingUp,
            _ => Problem::Silent,
        })
    }

    /// Returns the cluster as it will be after a change.
    pub fn after(&self, change: &MembersChange) -> Cluster {
        let mut after = self.clone();
        let voters = &mut after.members.voters;
        voters.extend(&change.promote);
        voters.retain(|node| !change.remove.contains(node) && !change.demote.contains(node));
        voters.sort_unstable();
        voters.dedup();
        after
    }

    /// Returns how many more nodes may fail before the cluster stops accepting writes. Returns `None` if too
    /// few voters are left already. `removed` does not count as a voter.
    pub fn failures_tolerated(&self, removed: Option<NodeId>) -> Option<usize> {
        let health = self.health();
        // While the voters are being changed, the old and the new ones must agree.
        let sets = [&self.members.voters, &self.members.outgoing].into_iter().filter(|set| !set.is_empty());
        let remaining = sets.map(|set| set.iter().copied().filter(|node| Some(*node) != removed).collect());
        remaining.map(|voters| health.spare_voters(&voters)).min().flatten()
    }
}
