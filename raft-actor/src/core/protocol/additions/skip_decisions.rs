//! How the leader decides to skip a command on which the state machine has failed.
//!
//! A failure belongs to a build, and not to the log: another build, or another run, may apply the command. So
//! the log records the skip, and the leader decides it by itself only if no node has ever applied the
//! command. It knows that because [leaders apply first](super::leader_first). A node with the skip in its log
//! does not apply the command. A later leader without the skip can apply it only after it has committed an
//! entry of its own, and then the skip can never be committed.

use super::{
    membership_checks::Amendment,
    state::{PendingChange, Protocol},
};
use crate::{
    core::Effect,
    model::{
        membership::{
            ChangeError,
            decision::{ApplyFailure, Decision, Verdict},
        },
        types::{LogId, LogIndex},
    },
};

// The leader's own decisions.
impl Protocol {
    /// Only the log of a leader of release 0.1.4 contains a hold.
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
        if self.open_hold().is_some() {
            _ = self.append_decision(Verdict::Released, failure);
        } else if self.missing_proof().is_none() {
            _ = self.append_decision(Verdict::Skipped, failure);
        }
    }

    /// On a leader that waits at a command, says why it does not skip that command by itself.
    pub(crate) fn missing_proof(&self) -> Option<String> {
        let term = self.term_in_doubt(self.open_failure()?.entry)?;
        Some(format!("it can't rule out that a node has applied it in term {term}"))
    }

    /// Returns whether this node must apply its log before it can append a decision.
    pub(crate) fn is_recovering(&self) -> bool {
        self.skip.is_some()
    }

    /// A decision repeats the newest membership, so that one must be final.
    pub(crate) fn check_can_decide(&self) -> Result<(), ChangeError> {
        let leadership = self.leadership().ok_or(ChangeError::NotLeader { leader: self.leader })?;
        if let Some(transfer) = &leadership.transfer {
            Err(ChangeError::NotLeader { leader: Some(transfer.to) })
        } else if self.is_recovering() && self.halt().is_some() {
            let reason =
                "a recovered node can't skip a command online; follow the advice of `raftctl health`";
            Err(ChangeError::FailedCommand { reason: reason.to_owned() })
        } else if !self.has_committed_in_term() || self.is_log_full() {
            Err(ChangeError::NotReady)
        } else if !self.is_membership_final() || leadership.change.is_some() {
            Err(ChangeError::InProgress)
        } else {
            Ok(())
        }
    }

    fn append_decision(&mut self, verdict: Verdict, failure: ApplyFailure) -> Result<LogId, ChangeError> {
        let place = (self.log.last().index.next(), self.cluster_time());
        let decision = Decision::after(self.membership(), verdict, failure, place);
        self.append_membership(Amendment::Decision(decision))
    }
}

// An operator's decision.
impl Protocol {
    pub(super) fn skip_command(&mut self, id: u64, index: LogIndex) {
        if let Some(decision) = self.skip_of(index) {
            return self.effects.push(Effect::MembershipChanged { id, log_id: self.log_id_at(decision.at) });
        }
        let checked = self.check_can_decide().and_then(|()| {
            self.failure_to_skip(index).cloned().map_err(|reason| ChangeError::FailedCommand { reason })
        });
        match checked.and_then(|failure| self.append_decision(Verdict::Skipped, failure)) {
            Ok(entry) => {
                if let Some(leadership) = self.leadership_mut() {
                    leadership.change = Some(PendingChange { id, done_by: Some(entry.index) });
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
        if self.membership().logs_rows() {
            return Err(format!(
                "later entries may contain rows that rest on the entry at index {index}; start a build that \
                 can apply it, and correct the rows with `raftctl table`"
            ));
        }
        if self.has_receipt(failure.entry) {
            return Err(format!(
                "another build has applied the entry at index {index}, and recorded its result; start that \
                 build, which loses nothing"
            ));
        }
        if failure.command.is_none() {
            return Err(format!("no command has caused the failure at index {index}; start a fixed build"));
        }
        for node in self.membership().nodes().filter(|node| self.is_in_contact(*node)) {
            let report = self
                .report_of(node)
                .ok_or_else(|| format!("node {node} has not reported what it has applied; try again"))?;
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
