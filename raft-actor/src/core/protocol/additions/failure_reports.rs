//! What the members and the leader tell each other about a failed command.
//!
//! Release 0.2.0 decodes every field of these messages, so the unused ones stay.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{progress::Progress, state::Protocol};
use crate::{
    core::Effect,
    model::{
        extensions::{Extensions, Tagged, tag},
        membership::decision::{ApplyFailure, Decision},
        message::Message,
        receipt::Upgraded,
        types::{LogId, LogIndex, NodeId, Role, Term, Time},
    },
};

/// Always empty.
type Releases = BTreeMap<NodeId, bool>;

/// The leader asks for a [`Report`].
#[derive(Serialize, Deserialize)]
struct Inquiry {
    term: Term,
    releases: Releases,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Report {
    term: Term,
    incarnation: u64,
    /// The log matches the leader's through this index, and is flushed.
    stored: LogIndex,
    pub(super) applied: LogIndex,
    /// See [`Protocol::last_applicable`].
    applicable: LogIndex,
    /// See [`Protocol::last_touched`].
    touched: LogId,
    pub(super) failure: Option<ApplyFailure>,
    releases: Releases,
    /// Whether the message also has [`AllowsSwitch`].
    #[serde(skip)]
    pub(super) allows_switch: bool,
    /// Whether it also has [`HasMismatch`].
    #[serde(skip)]
    has_mismatch: bool,
}

/// The sender gets another result than a receipt records.
#[derive(Serialize, Deserialize)]
struct HasMismatch;

impl Tagged for HasMismatch {
    const TAG: u32 = tag::MISMATCH;
}

/// The sender can follow the [switch](super::switch).
#[derive(Serialize, Deserialize)]
struct AllowsSwitch;

impl Tagged for AllowsSwitch {
    const TAG: u32 = tag::ALLOWS_SWITCH;
}

impl Tagged for Inquiry {
    const TAG: u32 = tag::APPLY_INQUIRY;
}

impl Tagged for Report {
    const TAG: u32 = tag::APPLY_REPORT;
}

/// A node that applies first when it leads adds this to each inquiry and report.
#[derive(Serialize, Deserialize)]
struct ApplyProgress {
    /// See [`Protocol::applied_anywhere`].
    applied: LogIndex,
    /// See [`Protocol::is_leader_waiting`].
    is_waiting: bool,
}

impl Tagged for ApplyProgress {
    const TAG: u32 = tag::APPLY_PROGRESS;
}

/// What this node has heard about the state machines of others.
#[derive(Clone, Debug, Default)]
pub(super) struct Reported {
    applied: LogIndex,
    /// This outlasts the term, because the leadership passes on until each voter has tried a failed entry.
    leader_waits_until: Time,
}

impl Progress {
    pub(super) fn has_failed(&self) -> bool {
        self.report.as_ref().is_some_and(|report| report.failure.is_some())
    }

    pub(super) fn has_mismatch(&self) -> bool {
        self.report.as_ref().is_some_and(|report| report.has_mismatch)
    }
}

impl Protocol {
    pub(super) fn receive_about_failures(&mut self, from: NodeId, extensions: &Extensions) {
        self.learn_bounds(extensions);
        let (term, progress) = (self.term(), extensions.get::<ApplyProgress>());
        if extensions.get::<Inquiry>().is_some_and(|it| it.term == term && self.leader == Some(from)) {
            self.following.leader_applies_first = progress.is_some() && !self.membership().is_witness(from);
            self.following.leader_build = extensions.get().or(self.following.leader_build);
            if progress.as_ref().is_some_and(|it| it.is_waiting) {
                self.reported.leader_waits_until = self.now.after(self.config.election_timeout_min);
            }
            self.send_report(from);
        } else if let Some(report) = extensions.get::<Report>().filter(|report| report.term == term)
            && let Some(peer) = self.leadership_mut().and_then(|leadership| leadership.peers.get_mut(&from))
        {
            let [allows_switch, has_mismatch] =
                [tag::ALLOWS_SWITCH, tag::MISMATCH].map(|it| extensions.contains(it));
            peer.report = Some(Box::new(Report { allows_switch, has_mismatch, ..report }));
            // The followers need not wait for this leader to apply what another node has applied.
            self.commit_to(progress.as_ref().map_or(LogIndex(0), |it| it.applied.min(self.commit_index)));
        } else {
            return;
        }
        let applied = progress.map_or(LogIndex(0), |it| it.applied.min(self.log.last().index));
        self.reported.applied = self.reported.applied.max(applied);
    }

    /// A leader can have the commit of an earlier term from a node that does not apply first.
    pub(super) fn leader_has_applied(&mut self, commit: LogIndex) {
        if commit > self.reported.applied && self.term_at(commit) == Some(self.term()) {
            self.reported.applied = commit;
        }
    }

    /// Returns the last entry that a node is known to have applied, in any of its runs.
    fn applied_anywhere(&self) -> LogIndex {
        let record = self.applied_before_start.filter(|it| !self.lacks_record && self.log.holds(*it));
        let own = self.applied_index.max(record.unwrap_or_default().index);
        if self.is_witness() { self.reported.applied } else { own.max(self.reported.applied) }
    }

    pub(crate) fn was_applied(&self, entry: LogId) -> bool {
        entry.index <= self.applied_anywhere()
    }

    /// Returns whether this node leads, and a failure, a hang or a backlog keeps it from applying its log.
    pub(super) fn is_leader_waiting(&self) -> bool {
        let is_busy = self.failures.is_rebuilding
            || self.apply_stalled_for(self.now).is_some()
            || self.is_behind(self.now);
        self.leadership().is_some() && (is_busy || self.halt().is_some() || self.open_failure().is_some())
    }

    pub(super) fn is_group_waiting(&self) -> bool {
        self.is_leader_waiting() || self.now < self.reported.leader_waits_until
    }

    /// Called with each acknowledgement, so that a decision waits for no heartbeat.
    pub(super) fn report_if_waiting(&mut self, leader: NodeId) {
        if self.is_decision_pending() || self.mismatch().is_some() {
            self.send_report(leader);
        }
    }

    fn send_report(&mut self, to: NodeId) {
        self.send_about_failures(to, &self.own_report());
    }

    fn send_about_failures(&mut self, to: NodeId, value: &impl Tagged) {
        let progress =
            ApplyProgress { applied: self.applied_anywhere(), is_waiting: self.is_leader_waiting() };
        let mut extensions = self.known_bounds();
        extensions.set(Some(value));
        extensions.set(self.config.skips_panics().then_some(&progress));
        extensions.set(self.receipts.is_in_node.then_some(&Upgraded));
        extensions.set(self.allows_switch().then_some(&AllowsSwitch));
        extensions.set(self.mismatch().map(|_| &HasMismatch));
        extensions
            .set(self.recorder().filter(|_| self.peer(to).is_some_and(Progress::has_mismatch)).as_ref());
        self.effects.push(Effect::Send { to, message: Message::Extension(extensions) });
    }

    fn own_report(&self) -> Report {
        let stored = if self.role() == Role::Leader { self.log.flushed() } else { self.acknowledgeable() };
        Report {
            term: self.term(),
            incarnation: self.identity.incarnation,
            stored,
            applied: if self.has_lost_state { LogIndex(0) } else { self.applied_index },
            applicable: self.last_applicable(),
            touched: self.last_touched(),
            releases: Releases::new(),
            allows_switch: self.allows_switch(),
            has_mismatch: self.mismatch().is_some(),
            failure: self.halt().map(|(failure, _)| failure.clone()),
        }
    }

    /// Tells each peer once per connection who applies first. During a failure, asks with each heartbeat.
    pub(super) fn inquire(&mut self, has_failure: bool) {
        let Some(leadership) = self.leadership().filter(|it| it.is_heartbeat_due) else { return };
        let is_waiting = self.is_leader_waiting();
        let is_due = |peer: &Progress| is_waiting || peer.report.is_none() || peer.has_failed();
        let asks = |peer: &Progress| {
            has_failure
                || peer.has_mismatch()
                || (self.config.skips_panics() && is_due(peer))
                || (peer.report.is_none() && self.lacks_switch())
        };
        let peers = leadership.peers.iter().filter(|(node, peer)| asks(peer) && self.is_in_contact(**node));
        for to in Vec::from_iter(peers.map(|(node, _)| *node)) {
            self.send_about_failures(to, &Inquiry { term: self.term(), releases: Releases::new() });
        }
    }

    pub(super) fn peer(&self, node: NodeId) -> Option<&Progress> {
        self.leadership()?.peers.get(&node)
    }

    pub(super) fn report_of(&self, node: NodeId) -> Option<Report> {
        if node == self.id { Some(self.own_report()) } else { self.peer(node)?.report.as_deref().cloned() }
    }

    /// Returns whether this node has failed on an entry that the peer has applied.
    pub(super) fn is_overtaken_by(&self, peer: &Progress) -> bool {
        self.halted_at().zip(peer.report.as_ref()).is_some_and(|(index, report)| report.applied >= index)
    }

    /// Returns whether the peer has failed on an entry that this leader will not reach. The peer can continue
    /// after a skip only if it leads.
    pub(super) fn holds_back(&self, peer: &Progress) -> bool {
        let has_passed = |report: &Report| self.applied_index > report.applied;
        let has_state = !self.is_witness() && !self.has_lost_state;
        let is_ahead = has_state && (self.halt().is_some() || peer.report.as_deref().is_some_and(has_passed));
        peer.has_failed() && !self.can_serve() && !is_ahead
    }

    /// Returns whether a halted leader keeps leading. The others seem ready until they reach the entry, too.
    pub(super) fn awaits_reports(&self) -> bool {
        let is_new = |since: Time| self.now.since(since) < self.config.election_timeout_max;
        self.halt().is_some_and(|(failure, since)| {
            is_new(*since) || self.log.decisions().last().is_some_and(|it| self.is_under_way(it, failure))
        })
    }

    /// Returns whether this node has failed on an entry, and no decision is about to end that.
    pub(crate) fn is_halt_overdue(&self) -> bool {
        self.halt().is_some() && !self.awaits_reports()
    }

    fn is_under_way(&self, decision: &Decision, failure: &ApplyFailure) -> bool {
        decision.failure.entry == failure.entry && decision.at > self.commit_index
    }
}
