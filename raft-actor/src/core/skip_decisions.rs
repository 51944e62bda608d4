//! How the leader decides to skip a command on which the state machine has failed.
//!
//! A failure belongs to a build, and not to the log: another build, or another run, may apply the command. So
//! the log records the skip, and the leader decides it by itself only if no node has ever applied the
//! command. A quorum can't prove that, because any one node may have answered a client.
//!
//! 1. The members report that they have failed on the entry, and have never applied it. A node knows that
//!    only of an entry that it has first received since its start.
//! 2. The leader appends a *hold*. A node with the hold in its log does not apply the entry, even after a
//!    restart with another build. So a report from a node that has flushed the hold stays true.
//! 3. When the hold is committed, and every member has reported after it, the leader appends the skip. If a
//!    report is missing, it releases the hold, and the members wait for a fixed build or for an operator.
//!
//! A member needs no report if it can't know that the entry is committed: the entry is from this leader's
//! term, and this leader has not told it. Every later leader has the hold, and sends that first.

#[cfg(test)]
mod tests;

use super::{
    interface::Effect,
    state::{PendingChange, Raft},
};
use crate::{
    membership::{
        ChangeError,
        decision::{ApplyFailure, Decision, Verdict},
    },
    types::{LogId, LogIndex, NodeId, Term, Time},
};

#[derive(Clone, Debug, Default)]
pub(super) struct Deciding {
    /// Since when this leader has worked on its current step: the term, the entry and the newest decision.
    began: Option<((Term, LogId, LogIndex), Time)>,
}

// The leader's own decisions.
impl Raft {
    fn open_hold(&self) -> Option<&Decision> {
        self.log.decisions().last().filter(|decision| decision.verdict == Verdict::Held)
    }

    /// Returns whether a decision should not wait for the next heartbeat.
    pub(super) fn is_decision_pending(&self) -> bool {
        self.halt().is_some() || self.open_hold().is_some()
    }

    /// Returns the failure that keeps this leader's group from applying its log.
    pub(crate) fn open_failure(&self) -> Option<&ApplyFailure> {
        let leadership = self.leadership()?;
        let own = self.halt().map(|(failure, _)| failure);
        let reports = leadership.peers.values().filter_map(|peer| peer.report.as_ref()?.failure.as_ref());
        // A leader that can serve reaches the entry itself.
        let reported = reports.filter(|_| !self.can_serve()).max_by_key(|failure| failure.entry);
        let failure = self.open_hold().map(|hold| &hold.failure).or(own).or(reported)?;
        self.skip_of(failure.entry.index).is_none().then_some(failure)
    }

    pub(super) fn decide_failure(&mut self) {
        let failure = self.open_failure().cloned();
        self.inquire(failure.is_some());
        let Some(failure) = failure.filter(|it| it.command.is_some() && self.check_can_decide().is_ok())
        else {
            return;
        };
        let step = (self.term(), failure.entry, self.last_decision());
        let began = self.deciding.began.filter(|(it, _)| *it == step).map_or(self.now, |(_, began)| began);
        self.deciding.began = Some((step, began));
        let (waited, is_held) = (self.now.since(began), self.open_hold().is_some());
        // Until then, a member that works learns that the entry is committed, and tries it.
        let ignores_absent = is_held || waited >= self.config.election_timeout_min;
        let is_proven = self.has_same_members_since(failure.entry.index)
            && self.membership().nodes().all(|node| self.has_proof_for(node, failure.entry, ignores_absent));
        let verdict = match (is_held, is_proven) {
            (false, true) => Verdict::Held,
            (true, true) => Verdict::Skipped,
            (true, false) if waited >= self.config.election_timeout_max * 2 => Verdict::Released,
            (_, false) => return,
        };
        self.append_decision(verdict, failure);
    }

    fn last_decision(&self) -> LogIndex {
        self.log.decisions().last().map_or(LogIndex(0), |decision| decision.at)
    }

    fn has_proof_for(&self, node: NodeId, entry: LogId, ignores_absent: bool) -> bool {
        let has_reported = self.has_never_applied(node, entry)
            && (self.open_hold().is_some() || self.is_stuck_before(node, entry));
        let is_absent = ignores_absent && self.is_uninformed(node, entry);
        self.reads_decisions(node) && (self.membership().is_witness(node) || has_reported || is_absent)
    }

    /// On a leader that waits at a command, says why it does not skip that command by itself.
    pub(crate) fn missing_proof(&self) -> Option<String> {
        let entry = self.open_failure()?.entry;
        let Some(node) = self.membership().nodes().find(|node| !self.has_proof_for(*node, entry, true))
        else {
            let has_changed = !self.has_same_members_since(entry.index);
            return has_changed.then(|| "the members have changed since the command".to_owned());
        };
        Some(match (self.reads_decisions(node), self.is_in_contact(node)) {
            (false, _) => {
                format!("node {node} is not known to run release 0.1.4, which it needs after a skip")
            }
            (true, false) => format!("node {node} does not respond"),
            (true, true) => format!("node {node} can't rule out that it has applied it"),
        })
    }

    /// Returns whether this node must apply its log before it can append a decision.
    pub(crate) fn is_recovering(&self) -> bool {
        self.skip.is_some()
    }

    /// A decision repeats the newest membership, so that one must be final. This also makes a hold final
    /// before its skip.
    fn check_can_decide(&self) -> Result<(), ChangeError> {
        let leadership = self.leadership().ok_or(ChangeError::NotLeader { leader: self.leader })?;
        let (log_id, members) = self.log.membership();
        if let Some(transfer) = &leadership.transfer {
            Err(ChangeError::NotLeader { leader: Some(transfer.to) })
        } else if self.is_recovering() && self.halt().is_some() {
            let reason =
                "a recovered node can't skip a command online; follow the advice of `raftctl health`";
            Err(ChangeError::FailedCommand { reason: reason.to_owned() })
        } else if !self.has_committed_in_term() || self.is_log_full() {
            Err(ChangeError::NotReady)
        } else if log_id.index > self.commit_index || members.is_joint() || leadership.change.is_some() {
            Err(ChangeError::InProgress)
        } else {
            Ok(())
        }
    }

    /// Returns whether `node` has reported that it never applied `entry`. A report counts only if the node
    /// sent it after storing the newest decision.
    fn has_never_applied(&self, node: NodeId, entry: LogId) -> bool {
        self.report_of(node).is_some_and(|report| {
            report.touched < entry
                && report.stored >= self.last_decision()
                && report.incarnation == self.only_disk_with(node, entry)
        })
    }

    /// Returns the only disk with which a member can have applied the entry, or 0 if it is unknown.
    fn only_disk_with(&self, node: NodeId, entry: LogId) -> u64 {
        let recorded = self.log.memberships_from(entry.index).next().map_or(0, |it| it.incarnation(node));
        if recorded != 0 || entry.term != self.term() {
            return recorded;
        }
        // The first commands of a cluster can precede the record.
        self.peer(node).map_or(self.identity.incarnation, |peer| peer.only_disk_told(entry.index))
    }

    /// Returns whether a member has failed on the entry, or can't try it.
    fn is_stuck_before(&self, node: NodeId, entry: LogId) -> bool {
        self.report_of(node).is_some_and(|report| match report.failure {
            Some(failure) => failure.entry == entry,
            None => report.applicable < entry.index,
        })
    }

    fn is_uninformed(&self, node: NodeId, entry: LogId) -> bool {
        entry.term == self.term() && self.peer(node).is_some_and(|peer| peer.ever_sent_commit() < entry.index)
    }

    fn has_same_members_since(&self, index: LogIndex) -> bool {
        self.log.memberships_from(index).all(|members| members.nodes().eq(self.membership().nodes()))
    }

    /// An older release could store no later entry. That is acceptable only for a learner that is gone.
    fn reads_decisions(&self, node: NodeId) -> bool {
        node == self.id
            || self.had_skip_support(node)
            || !self.log.decisions().is_empty()
            || !(self.membership().is_voter(node) || self.responds(node))
    }

    fn append_decision(&mut self, verdict: Verdict, failure: ApplyFailure) -> LogId {
        let place = (self.log.last().index.next(), self.cluster_time());
        let decision = Decision::after(self.membership(), verdict, failure, place);
        self.append_membership(self.membership().clone().with_decision(Some(&decision)))
    }
}

// An operator's decision.
impl Raft {
    pub(super) fn skip_command(&mut self, id: u64, index: LogIndex) {
        if let Some(decision) = self.skip_of(index) {
            return self.effects.push(Effect::MembershipChanged { id, log_id: self.log_id_at(decision.at) });
        }
        let checked = self.check_can_decide().and_then(|()| {
            self.failure_to_skip(index).cloned().map_err(|reason| ChangeError::FailedCommand { reason })
        });
        match checked {
            Ok(failure) => {
                let done_by = Some(self.append_decision(Verdict::Skipped, failure).index);
                if let Some(leadership) = self.leadership_mut() {
                    leadership.change = Some(PendingChange { id, done_by });
                }
            }
            Err(reason) => self.effects.push(Effect::MembershipRefused { id, reason }),
        }
    }

    /// The operator vouches only for the members that do not respond, and for earlier runs.
    pub(crate) fn failure_to_skip(&self, index: LogIndex) -> Result<&ApplyFailure, String> {
        let failure = self.open_failure().ok_or("the group does not wait at a failed command")?;
        if failure.entry.index != index {
            return Err(format!("the group waits at index {}, and not at {index}", failure.entry.index));
        }
        if failure.command.is_none() {
            return Err(format!("no command has caused the failure at index {index}; start a fixed build"));
        }
        for node in self.membership().nodes().filter(|node| self.is_in_contact(*node)) {
            let report = self.report_of(node).ok_or_else(|| {
                format!("node {node} has not confirmed that it runs release 0.1.4 or later; upgrade it")
            })?;
            if report.applied >= index && !self.membership().is_witness(node) {
                return Err(format!(
                    "node {node} has applied the command at index {index}; start its build on a voter, or \
                     stop node {node} before you discard the command"
                ));
            }
        }
        Ok(failure)
    }
}
