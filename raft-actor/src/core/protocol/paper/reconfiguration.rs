//! Membership changes (Raft §6, thesis §4).
//!
//! Every change to the voters uses a joint configuration, even if only one voter changes. First, the old and
//! the new voters decide together. When that configuration is committed, the leader appends a second entry,
//! and the new voters decide alone. If the leader is lost in between, the next leader appends the second
//! entry. A change that only concerns learners or addresses does not affect any quorum, and needs one entry.
//!
//! A membership takes effect as soon as it is in the log, even if it is not committed yet. If its entry is
//! truncated, the previous membership applies again.
//!
//! The other nodes stay in contact with a removed node until the change is committed and an election timeout
//! has passed. So the node can learn that it was removed, and a leader that is leaving receives the answers
//! that it needs.

use std::mem;

use super::{
    membership_checks::Amendment,
    progress::Progress,
    state::{PendingChange, Protocol, RemovedPeer, RoleState},
};
use crate::{
    core::Effect,
    model::{
        membership::{ChangeError, Membership, MembershipChange, MembershipError},
        types::{NodeId, Time},
    },
};

// Changes.
impl Protocol {
    /// Starts a membership change.
    pub(super) fn change_membership(&mut self, id: u64, change: &MembershipChange) {
        let target = match self.check_can_change().and_then(|()| self.requested_target(change)) {
            Ok(target) => target,
            Err(reason) => return self.effects.push(Effect::MembershipRefused { id, reason }),
        };
        let (log_id, now) = self.log.membership();
        if target == *now && target.has_plans_of(now) {
            // There is nothing to change. Perhaps an earlier attempt succeeded, but its answer was lost.
            return self.effects.push(Effect::MembershipChanged { id, log_id });
        }
        let done_by = match self.append_membership(Amendment::Roles(target)) {
            Ok(entry) => (!self.membership().is_joint()).then_some(entry.index),
            Err(reason) => return self.effects.push(Effect::MembershipRefused { id, reason }),
        };
        if let Some(leadership) = self.leadership_mut() {
            leadership.change = Some(PendingChange { id, done_by });
        }
        if let Some((node, _)) = change.requested_join() {
            self.report_repair(format!("adds node {node} as a learner, because it has asked to join"));
        }
    }

    /// Returns the membership after the change of a caller, or after a node has asked to join.
    fn requested_target(&self, change: &MembershipChange) -> Result<Membership, ChangeError> {
        let now = self.membership();
        let records_removals = self.config.self_repair && self.is_main_group();
        match change.requested_join() {
            Some((node, _)) if !self.admits_nodes() => Err(MembershipError::NotAMember(node).into()),
            Some((node, address)) if self.is_id_in_use(node, address) => {
                Err(MembershipError::AlreadyAMember(node).into())
            }
            Some((node, address)) => Ok(now.admit(node, address)?),
            None if records_removals => Ok(now.apply(change)?.with_removals_since(now)),
            None => Ok(now.apply(change)?),
        }
    }

    /// Returns whether the members may change without an operator. After its first change, a second cluster
    /// no longer yields to the real one. With `join`, the operator has confirmed this cluster.
    pub(crate) fn may_change_unasked(&self) -> bool {
        self.identity.is_joining || !self.may_be_second_cluster()
    }

    /// Returns whether this leader is in contact with a member that has this id, but another address.
    fn is_id_in_use(&self, node: NodeId, address: &str) -> bool {
        self.membership().address(node).is_some_and(|logged| logged != address) && self.is_in_contact(node)
    }

    /// Returns whether this node leads, is connected to a member, and accepts its replies.
    pub(crate) fn is_in_contact(&self, node: NodeId) -> bool {
        let peer = self.leadership().and_then(|leadership| leadership.peers.get(&node));
        self.responds(node) && peer.is_none_or(|peer| !peer.is_disconnected)
    }

    /// Returns whether this node, as the leader, grants requests to join.
    pub(crate) fn admits_nodes(&self) -> bool {
        self.config.self_repair && self.is_main_group() && self.may_change_unasked()
    }

    /// Returns an error if this node cannot start any change now.
    pub(crate) fn check_can_change(&self) -> Result<(), ChangeError> {
        if let Some((failure, _)) =
            self.halt().filter(|_| self.leadership().is_some() && !self.awaits_reports())
        {
            let index = failure.entry.index;
            let reason =
                format!("the group waits at the failed entry {index}; run `raftctl health` for advice");
            return Err(ChangeError::FailedCommand { reason });
        }
        self.accepts_proposals().map_err(|leader| ChangeError::NotLeader { leader })?;
        self.check_no_other_change()
    }

    /// Returns whether the node has answered this leader within the longest election timeout.
    pub(crate) fn responds(&self, node: NodeId) -> bool {
        let peer = self.leadership().and_then(|leadership| leadership.peers.get(&node));
        let timeout = self.config.election_timeout_max;
        node == self.id || peer.is_some_and(|peer| peer.has_responded_within(timeout, self.now))
    }

    /// If the latest membership is committed, starts the second step of the change, or reports that the
    /// change is complete.
    pub(super) fn continue_change(&mut self) {
        let (log_id, membership) = self.log.membership();
        if log_id.index > self.commit_index || !self.has_committed_in_term() {
            return;
        }
        if membership.is_joint() {
            // Raft §6: when C_old,new is committed, the current leader appends C_new, even if an earlier
            // leader started the change. This happens only once, because C_new is not joint.
            let done_by = self.append_membership(Amendment::LeaveJoint).ok().map(|entry| entry.index);
            if let Some(change) = self.leadership_mut().and_then(|leadership| leadership.change.as_mut()) {
                change.done_by = done_by;
            }
            return;
        }
        let Some(leadership) = self.leadership_mut() else { return };
        if let Some(change) = leadership.change.take_if(|change| change.done_by == Some(log_id.index)) {
            self.effects.push(Effect::MembershipChanged { id: change.id, log_id });
        }
    }

    /// Returns whether this node was removed from the voters, and the change is committed.
    pub(crate) fn is_removed(&self) -> bool {
        let (log_id, membership) = self.log.membership();
        log_id.index <= self.commit_index && !membership.is_voter(self.id)
    }

    /// Raft §6: a leader that is not a voter in C_new leads until C_new is committed. The leader first
    /// informs the other nodes that C_new is committed.
    pub(crate) fn must_leave(&self) -> bool {
        self.is_removed() && self.log.membership().0.index <= self.dispatched_index
    }

    /// Such a leader steps down, unless it is transferring leadership (thesis §4.2.2).
    pub(super) fn leave_if_removed(&mut self) {
        if self.leadership().is_some_and(|leadership| leadership.transfer.is_none()) && self.must_leave() {
            self.become_follower(self.term(), None);
        }
    }

    /// Reports that the result of a membership change is unknown, because this node is no longer the leader.
    /// The next leader completes the change if its log contains it.
    pub(super) fn fail_pending_change(&mut self, change: Option<PendingChange>) {
        if let Some(PendingChange { id, .. }) = change {
            self.effects.push(Effect::MembershipRefused { id, reason: ChangeError::Unknown });
        }
    }
}

// Peers.
impl Protocol {
    /// Sets the peers of a node that starts, from the membership in its log. This creates no
    /// [`Effect::PeersChanged`], because the caller reads the first list with [`Protocol::peers`].
    pub(super) fn find_first_peers(&mut self) {
        // A recovery begins another cluster. An emptied node of the old one must not receive this log as if
        // it were removed, because it would never ask to join.
        let (before, now) = (self.log.previous_membership(), self.membership());
        let known = if before.genesis() == now.genesis() { before } else { now };
        self.peers.members = (None, known.clone());
        self.update_peers();
        self.effects.clear();
    }

    /// Updates the peers after the latest membership in the log has changed, because an entry was appended or
    /// truncated. Also forgets removed nodes after a while.
    pub(super) fn update_peers(&mut self) {
        let (log_id, membership) = self.log.membership();
        let is_new = self.peers.members.0 != Some(log_id);
        if !is_new && self.peers.removed.is_empty() {
            return;
        }
        if is_new {
            let (_, before) = mem::replace(&mut self.peers.members, (Some(log_id), membership.clone()));
            for (node, address) in before.addresses() {
                self.peers.removed.insert(node, RemovedPeer { address, until: None });
            }
            if let RoleState::Leader(leadership) = &mut self.role {
                // A node that was removed and added again may have lost its disk, so its earlier progress
                // does not count.
                leadership.peers.retain(|node, _| before.contains(*node) || !membership.contains(*node));
            }
        }
        // The removed node hears of the commit only once the entry is cleared.
        let is_committed = log_id.index <= self.leader_first.cleared;
        let until = self.now.after(self.config.election_timeout_max);
        self.peers.removed.retain(|node, removed| {
            if is_committed {
                removed.until.get_or_insert(until);
            }
            let is_over = removed.until.is_some_and(|until| until <= self.now);
            !is_over && *node != self.id && !membership.contains(*node)
        });
        let mut addresses = membership.addresses();
        addresses.extend(self.peers.removed.iter().map(|(node, removed)| (*node, removed.address.clone())));
        addresses.remove(&self.id);
        if is_new || addresses != self.peers.addresses {
            self.peers.addresses.clone_from(&addresses);
            self.update_progress();
            self.effects.push(Effect::PeersChanged { peers: addresses });
        }
    }

    /// Adds and removes the leader's progress records to match the list of peers.
    fn update_progress(&mut self) {
        // Assume that the log of a new node is empty. If it is not, the node's first reply corrects this.
        let next_index = self.log.purged().index.next();
        let RoleState::Leader(leadership) = &mut self.role else { return };
        leadership.peers.retain(|node, _| self.peers.addresses.contains_key(node));
        // Answers to earlier rounds may come from a previous node with the same ID and another disk.
        let first_round = leadership.round + 1;
        for node in self.peers.addresses.keys() {
            leadership.peers.entry(*node).or_insert_with(|| {
                leadership.round = first_round;
                Progress::new(next_index, first_round)
            });
        }
    }

    /// Returns when this node will next stop communicating with a removed node.
    pub(super) fn removal_deadline(&self) -> Option<Time> {
        self.peers.removed.values().filter_map(|removed| removed.until).min()
    }
}
