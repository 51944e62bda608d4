//! Converts the JSON of a status back, so that the health model can judge nodes that send nothing else.

use std::time::Duration;

use raft_actor::{
    membership::{Membership, MembershipError},
    status::{PeerStatus, Status},
    types::{LogId, NodeId},
};

use super::{Members, NodeStatus, PeerProgress};

impl From<&NodeStatus> for Status {
    /// Restores the fields that the health model reads, as far as [`NodeStatus`] has them.
    fn from(node: &NodeStatus) -> Status {
        let mut status = Status::default();
        (status.id, status.role, status.term, status.leader) = (node.id, node.role, node.term, node.leader);
        status.fence = node.fence;
        status.last_log_id = LogId { term: node.last_term, index: node.last_index };
        (status.commit_index, status.applied_index) = (node.commit_index, node.applied_index);
        status.membership = node.members.to_membership().unwrap_or_default();
        status.membership_log_id = node.members.log_id;
        status.peers = node.peers.iter().map(|(id, progress)| (*id, peer(progress))).collect();
        status.disk_stalled_for = node.disk_hangs_for_ms.map(Duration::from_millis);
        status.refusal.clone_from(&node.refusal);
        status.replication_error.clone_from(&node.replication_error);
        status.failure.clone_from(&node.failure);
        status
    }
}

impl Members {
    /// Converts this view back. Fails if it describes no valid membership, such as one without voters.
    ///
    /// This method is public only for `raftctl`.
    #[doc(hidden)]
    pub fn to_membership(&self) -> Result<Membership, MembershipError> {
        let address = |node: &NodeId| self.addresses.get(node).cloned().unwrap_or_default();
        let voters = |nodes: &[NodeId]| Membership::new(nodes.iter().map(|node| (*node, address(node))));
        let mut all = voters(&self.voters)?.enter_joint(&voters(&self.outgoing).unwrap_or_default());
        all = self.learners.iter().fold(all, |all, node| all.with_learner(*node, address(node)));
        all = self.witnesses.iter().try_fold(all, |all, node| all.with_witness(*node))?;
        self.priorities.iter().try_fold(all, |all, (node, priority)| all.with_priority(*node, *priority))
    }
}

fn peer(progress: &PeerProgress) -> PeerStatus {
    let mut peer = PeerStatus::default();
    (peer.match_index, peer.state, peer.lag) = (progress.match_index, progress.state, progress.lag);
    peer.last_contact = progress.last_contact_ms.map(Duration::from_millis);
    peer.snapshot = progress.snapshot.map(|snapshot| (snapshot.bytes, snapshot.size_bytes));
    peer
}
