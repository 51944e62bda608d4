//! The only way in which a leader appends a membership, with the rule for each kind of change (Raft §6).

use super::{progress::Progress, state::Protocol};
use crate::model::{
    entry::Payload,
    membership::{ChangeError, Membership, decision::Decision, digest},
    types::{LogId, NodeId},
};

/// How the next membership differs from the current one. Only the first two kinds can affect a quorum.
pub(super) enum Amendment {
    /// The result of [`Membership::apply`], perhaps with another plan.
    Roles(Membership),
    LeaveJoint,
    /// Records the incarnations that the members have reported.
    Incarnations,
    /// Forgets the incarnation and the progress of a member that has [lost its disk](super::lost_disks).
    ForgetDisk(NodeId),
    Version(u32),
    /// From here on, the store [logs rows](super::switch).
    Switch,
    Decision(Decision),
    EndFirstLayout,
    /// Draws the origin of a new cluster, in the first entry of its first leader.
    Origin,
}

impl Protocol {
    /// Changes nothing if it fails.
    pub(super) fn append_membership(&mut self, amendment: Amendment) -> Result<LogId, ChangeError> {
        let term_start = self.leadership().ok_or(ChangeError::NotLeader { leader: self.leader })?.term_start;
        let (log_id, now) = self.log.membership();
        let is_committed = log_id.index <= self.commit_index && self.has_committed_in_term();
        let next = match amendment {
            Amendment::Roles(target) => self.first_step_to(target)?,
            Amendment::LeaveJoint if is_committed && now.is_joint() => now.leave_joint(),
            Amendment::EndFirstLayout if self.log.last().index < term_start => {
                now.end_of_first_layout().ok_or(ChangeError::NotReady)?
            }
            Amendment::Origin if self.is_before_origin() => {
                now.clone().with_origin(Some(digest([self.elections.random, self.identity.incarnation])))
            }
            Amendment::Origin => return Err(ChangeError::NotReady),
            // All further kinds need a final membership.
            _ if !self.is_membership_final() => return Err(ChangeError::InProgress),
            Amendment::Incarnations => self.with_known_incarnations(now.clone()),
            Amendment::ForgetDisk(node) if !now.is_voter(node) && self.has_lost_disk(node) => {
                let next = now.clone().with_incarnation(node, 0);
                if let Some(leadership) = self.leadership_mut() {
                    leadership.peers.remove(&node);
                }
                next
            }
            Amendment::Version(version) if version > now.version() => now.clone().with_version(version),
            Amendment::Switch => now.clone().with_rows(true),
            Amendment::Decision(decision) => now.clone().with_decision(Some(&decision)),
            // The condition of its kind does not hold.
            _ => return Err(ChangeError::NotReady),
        };
        let id = self.append_own(Payload::Membership(Box::new(self.with_size(next))));
        self.update_peers();
        Ok(id)
    }

    /// Returns whether the log has only the initial members. A leader with such a log knows that no other
    /// origin, and no command, is committed (Raft §5.4). A backup is compacted, and brings its own origin.
    fn is_before_origin(&self) -> bool {
        self.receipts.is_in_node
            && !self.is_data_group()
            && self.membership().origin().is_none()
            && self.log.last().index.0 == 1
            && self.log.purged() == LogId::ZERO
    }

    /// Returns whether this node leads, does not transfer leadership, and has completed every change.
    pub(crate) fn is_membership_final(&self) -> bool {
        let (log_id, membership) = self.log.membership();
        self.leadership().is_some_and(|leadership| leadership.transfer.is_none())
            && self.has_committed_in_term()
            && log_id.index <= self.commit_index
            && !membership.is_joint()
    }

    pub(super) fn check_no_other_change(&self) -> Result<(), ChangeError> {
        if !self.has_committed_in_term() {
            // Ongaro 2015, on single-server changes: an earlier leader may have started a change that is not
            // in this leader's log. Both changes could be committed, by two quorums without a common node.
            return Err(ChangeError::NotReady);
        }
        let (id, membership) = self.log.membership();
        let is_settled = id.index <= self.commit_index || self.has_previous_members();
        if membership.is_joint() || !is_settled {
            // Raft §6: only one change can be in progress.
            return Err(ChangeError::InProgress);
        }
        Ok(())
    }

    fn first_step_to(&self, target: Membership) -> Result<Membership, ChangeError> {
        self.check_no_other_change()?;
        // From the first change on, the replicas of a data group restart as nodes that join. These start an
        // election only if their incarnation is recorded.
        let (now, target) = (self.membership(), self.with_known_voters(target));
        if target.voters() == now.voters() {
            return Ok(target);
        }
        for node in target.voters().difference(&now.voters()) {
            // thesis §4.2.1: a voter that is far behind would delay commits.
            self.check_can_vote(*node)?;
        }
        if !target.has_quorum(|node| self.responds(node)) {
            let silent = target.voters().into_iter().filter(|node| !self.responds(*node)).collect();
            return Err(ChangeError::NoQuorum { silent });
        }
        if !target.voters().iter().any(|node| !target.is_witness(*node) && self.has_state(*node)) {
            return Err(ChangeError::NoState);
        }
        // Raft §6: if the voters change, both the old and the new majority must agree until the joint
        // configuration is committed.
        Ok(target.enter_joint(now))
    }

    /// Returns an error if the learner `node` cannot become a voter yet.
    pub(crate) fn check_can_vote(&self, node: NodeId) -> Result<(), ChangeError> {
        if !self.responds(node) {
            return Err(ChangeError::Unresponsive { node });
        }
        let peer = self.leadership().and_then(|leadership| leadership.peers.get(&node));
        let lag = peer.map_or(0, |peer| self.log.last().index.0.saturating_sub(peer.match_index().0));
        let lag_max = self.config.promotion_lag_max;
        // A snapshot of a few entries can take any time to arrive.
        let needs_snapshot = |peer: &Progress| {
            peer.match_index() < self.log.purged().index || !self.reports_usable_state(peer)
        };
        if peer.is_some_and(needs_snapshot) {
            return Err(ChangeError::Lagging { node, lag, lag_max });
        }
        if lag > lag_max { Err(ChangeError::Lagging { node, lag, lag_max }) } else { Ok(()) }
    }

    /// Returns whether the state machine of a node can apply the log. The leader's own can, because otherwise
    /// it would accept no change.
    pub(crate) fn has_state(&self, node: NodeId) -> bool {
        let peer = self.leadership().and_then(|leadership| leadership.peers.get(&node));
        node == self.id || peer.is_some_and(|peer| self.is_ready(peer))
    }
}
