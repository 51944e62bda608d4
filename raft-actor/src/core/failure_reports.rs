//! What the members tell the leader, so that it can [decide](super::skip_decisions) about a failed command.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{interface::Effect, progress::Progress, state::Raft};
use crate::{
    extensions::{Extensions, Tagged, tag},
    membership::decision::{ApplyFailure, Decision, Verdict},
    message::Message,
    types::{LogId, LogIndex, NodeId, Role, Term, Time},
};

/// Whether each node runs a release that supports skip decisions, as of its last contact with a leader. All
/// nodes keep a copy, so that a new leader also knows the answer for a member that is down.
type Releases = BTreeMap<NodeId, bool>;

/// The leader asks for a [`Report`]. Only a release that can read decisions responds.
#[derive(Serialize, Deserialize)]
struct Inquiry {
    term: Term,
    releases: Releases,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Report {
    term: Term,
    pub(super) incarnation: u64,
    /// The log matches the leader's through this index, and is flushed.
    pub(super) stored: LogIndex,
    pub(super) applied: LogIndex,
    /// See [`Raft::last_applicable`].
    pub(super) applicable: LogIndex,
    /// See [`Raft::last_touched`].
    pub(super) touched: LogId,
    pub(super) failure: Option<ApplyFailure>,
    releases: Releases,
}

impl Tagged for Inquiry {
    const TAG: u32 = tag::APPLY_INQUIRY;
}

impl Tagged for Report {
    const TAG: u32 = tag::APPLY_REPORT;
}

#[derive(Clone, Debug, Default)]
pub(super) struct KnownReleases {
    own: Releases,
    /// What this leader has last sent to all peers.
    relayed: Releases,
}

impl Progress {
    pub(super) fn has_failed(&self) -> bool {
        self.report.as_ref().is_some_and(|report| report.failure.is_some())
    }
}

impl Raft {
    /// Returns whether the core handles this message.
    pub(crate) fn handles(extensions: &Extensions) -> bool {
        [tag::APPLY_INQUIRY, tag::APPLY_REPORT, tag::STOPPING, tag::ABSENT, tag::STUCK]
            .iter()
            .any(|tag| extensions.contains(*tag))
    }

    pub(super) fn receive_about_failures(&mut self, from: NodeId, extensions: &Extensions) {
        let term = self.term();
        if let Some(inquiry) =
            extensions.get::<Inquiry>().filter(|it| it.term == term && self.leader == Some(from))
        {
            self.releases.own.extend(inquiry.releases.into_iter().chain([(from, true)]));
            self.send_report(from);
        }
        if let Some(report) = extensions.get::<Report>().filter(|report| report.term == term)
            && let Some(peer) = self.leadership_mut().and_then(|leadership| leadership.peers.get_mut(&from))
        {
            let mut releases = report.releases.clone();
            peer.report = Some(Box::new(report));
            releases.append(&mut self.releases.own);
            releases.insert(from, true);
            releases.retain(|node, _| self.membership().contains(*node));
            self.releases.own = releases;
        }
    }

    /// Called with each acknowledgement, so that a decision waits for no heartbeat.
    pub(super) fn report_if_waiting(&mut self, leader: NodeId) {
        if self.is_decision_pending() {
            self.send_report(leader);
        }
    }

    fn send_report(&mut self, to: NodeId) {
        let message = Message::Extension(Extensions::of(&self.own_report()));
        self.effects.push(Effect::Send { to, message });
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
            releases: self.releases.own.clone(),
            failure: self.halt().map(|(failure, _)| failure.clone()),
        }
    }

    /// Asks each peer once per connection, to learn its release. During a failure, asks with each heartbeat.
    pub(super) fn inquire(&mut self, has_failure: bool) {
        let Some(leadership) = self.leadership().filter(|it| it.is_heartbeat_due) else { return };
        let asks_all = has_failure || self.releases.own != self.releases.relayed;
        let asks = |peer: &Progress| asks_all || (self.config.skips_panics() && peer.report.is_none());
        let peers = leadership.peers.iter().filter(|(node, peer)| asks(peer) && self.is_in_contact(**node));
        let peers: Releases = peers.map(|(node, peer)| (*node, peer.report.is_some())).collect();
        self.releases.own.extend(&peers);
        if asks_all {
            self.releases.relayed.clone_from(&self.releases.own);
        }
        for to in peers.into_keys() {
            let inquiry = Inquiry { term: self.term(), releases: self.releases.own.clone() };
            self.effects.push(Effect::Send { to, message: Message::Extension(Extensions::of(&inquiry)) });
        }
    }

    pub(super) fn peer(&self, node: NodeId) -> Option<&Progress> {
        self.leadership()?.peers.get(&node)
    }

    pub(super) fn report_of(&self, node: NodeId) -> Option<Report> {
        if node == self.id { Some(self.own_report()) } else { self.peer(node)?.report.as_deref().cloned() }
    }

    /// Returns whether the current connection to `node` has carried a report, which proves its release.
    pub(crate) fn has_report_from(&self, node: NodeId) -> bool {
        self.peer(node).is_some_and(|peer| peer.report.is_some())
    }

    /// Returns whether `node` supported skip decisions at its last contact with a leader.
    pub(super) fn had_skip_support(&self, node: NodeId) -> bool {
        self.releases.own.get(&node) == Some(&true)
    }

    /// Returns whether this node has failed on an entry that the peer has applied.
    pub(super) fn is_overtaken_by(&self, peer: &Progress) -> bool {
        self.halted_at().zip(peer.report.as_ref()).is_some_and(|(index, report)| report.applied >= index)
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
        decision.failure.entry == failure.entry
            && (decision.verdict == Verdict::Held || decision.at > self.commit_index)
    }
}
