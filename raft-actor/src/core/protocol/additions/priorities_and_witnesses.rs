//! Which members should lead: priorities and witnesses.
//!
//! Members have priorities. After the leader is lost, a node waits one election timeout for each higher
//! priority among the voters. Then it starts an election anyway, because the nodes with higher priorities may
//! have failed, or may be unable to win. So priorities never prevent a node from winning, and never replace a
//! running leader.
//!
//! A *witness* has a log, but no state machine. It votes, and the entries that it has flushed count for
//! commit. So a witness may be the only remaining node with an acknowledged entry, and must be able to lead.
//! It is the last node to start an election, and leads only until a full member has the whole log. A witness
//! has no state to send, so it keeps all entries that a full voter may still need, however many there are.

use std::collections::BTreeSet;

use super::state::Protocol;
use crate::model::{
    entry::SnapshotMeta,
    membership::Membership,
    message::{Message, ReplicatedIndex},
    types::{LogIndex, NodeId, Role},
};

// Elections.
impl Protocol {
    /// Returns the membership that decides whether this node can start an election. Normally, this is the
    /// latest membership. If the latest membership removes this node and is not committed yet, the previous
    /// one decides. All other logs may be behind, so this node may still have to lead, although its own vote
    /// does not count (thesis §4.2.2).
    pub(super) fn own_membership(&self) -> &Membership {
        let (log_id, membership) = self.log.membership();
        let is_committed = log_id.index <= self.commit_index;
        if is_committed || membership.is_voter(self.id) { membership } else { self.log.previous_membership() }
    }

    /// Returns whether this node can start an election. It must be a voter with a priority above 0, and the
    /// other members must accept its identity. Its log must contain every entry that it has acknowledged, and
    /// its disk must be able to store its vote.
    pub(super) fn can_start_election(&self) -> bool {
        let membership = self.own_membership();
        membership.is_voter(self.id)
            && membership.priority(self.id) > 0
            && self.is_accepted()
            && !self.is_fenced()
            && self.disk_stalled_for(self.now).is_none()
    }

    /// Called after an election timeout without a leader. Returns whether this node lets a node with a higher
    /// priority start an election first. If so, this node waits for another `election_timeout_max`.
    pub(super) fn skips_timeout(&mut self) -> bool {
        // A node that has caught up in the meantime waits less.
        let to_skip = self.elections.timeouts_to_skip.unwrap_or(usize::MAX).min(self.higher_priorities());
        self.elections.timeouts_to_skip = Some(to_skip.saturating_sub(1));
        if to_skip > 0 {
            self.elections.deadline = self.now.after(self.config.election_timeout_max);
        }
        to_skip > 0
    }

    /// Returns how many higher priorities the other voters have. The lost leader does not count. Witnesses
    /// rank below all full members, and so does this node if it cannot serve.
    fn higher_priorities(&self) -> usize {
        let membership = self.own_membership();
        // This node assumes that the others can serve.
        let is_able = |node| if node == self.id { self.can_serve() } else { !membership.is_witness(node) };
        let rank = |node: NodeId| (is_able(node), membership.priority(node));
        let voters = membership.all_voters();
        let others = voters.filter(|node| membership.priority(*node) > 0 && Some(*node) != self.leader);
        let higher = others.map(rank).filter(|other| *other > rank(self.id)).collect::<BTreeSet<_>>().len();
        // The others don't know that this state machine is busy or this log is full, so they may skip a
        // timeout for this node.
        let is_busy = self.declines_leadership() || self.applying.is_housekeeping || self.is_behind(self.now);
        if is_busy || self.is_log_full() { higher + 2 } else { higher }
    }
}

// Witnesses.
impl Protocol {
    /// Returns whether this node is a witness. A witness that leads accepts no proposals.
    pub(super) fn is_witness(&self) -> bool {
        self.own_membership().is_witness(self.id)
    }

    /// Returns whether this leader is a witness or cannot apply the log, and has nothing left to do.
    pub(crate) fn is_unready_leader(&self) -> bool {
        let gives_up = !self.can_serve() && !self.awaits_slow_command();
        gives_up && self.is_term_start_committed() && !self.awaits_reports()
    }

    /// Returns the snapshot to send to a peer, or `None` if this leader has none that the peer can use.
    pub(super) fn snapshot_for(&self, peer: NodeId) -> Option<SnapshotMeta> {
        let latest = self.snapshots.latest.clone()?;
        if self.membership().is_witness(peer) {
            // A witness needs no state, only the members and the position at which its log continues.
            return Some(SnapshotMeta { size_bytes: 0, without_state: true, ..latest });
        }
        // A full member needs the state. If this leader is a witness, the peer waits for another leader.
        (!latest.without_state && !self.snapshots.damage.in_snapshot).then_some(latest)
    }

    /// Returns the last index that this node can purge if a snapshot covers it. A witness keeps the entries
    /// that a full voter may still need.
    pub(super) fn purge_limit(&self) -> LogIndex {
        match self.is_witness() {
            false => LogIndex(u64::MAX),
            true if self.role() == Role::Leader => self.replicated_index(),
            true => self.following.replicated_index,
        }
    }

    /// Returns the highest index up to which all full voters are known to have the log.
    fn replicated_index(&self) -> LogIndex {
        let membership = self.membership();
        let full_voters = membership.all_voters().filter(|node| !membership.is_witness(*node));
        let peers = self.leadership().map(|leadership| &leadership.peers);
        let matched = full_voters.map(|node| match peers.and_then(|peers| peers.get(&node)) {
            _ if node == self.id => self.log.flushed(),
            peer => peer.map_or(LogIndex(0), |peer| peer.match_index()),
        });
        matched.min().unwrap_or_default()
    }

    /// Sends all witnesses the index up to which they can purge their logs.
    pub(super) fn inform_witnesses(&mut self) {
        for witness in self.membership().witnesses() {
            if witness != self.id {
                let message = ReplicatedIndex { term: self.term(), index: self.replicated_index() };
                self.send(witness, Message::ReplicatedIndex(message));
            }
        }
    }

    pub(super) fn handle_replicated_index(&mut self, from: NodeId, message: ReplicatedIndex) {
        if self.leader == Some(from) && self.role() != Role::Leader {
            // Don't keep the highest index instead. After a malformed message, the node would purge entries
            // that full voters still need.
            self.following.replicated_index = message.index;
        }
    }
}
