//! With `skip_panics`, a leader is the first node that applies an entry.
//!
//! The leader *clears* an entry when it has applied it, and reports only cleared entries as committed. So no
//! node has applied a later entry of its own term, and the leader can [skip](super::skip_decisions) it.
//!
//! For an entry of an earlier term, the leader needs the *bound* of each term since then: the entry after
//! which the leader of that term has neither applied one, nor let a follower do so. A leader states its
//! bound when it steps down. A bound stays true for good, so all nodes relay it, and store it when they stop.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::state::Protocol;
use crate::{
    core::Effect,
    model::{
        extensions::{Extensions, Tagged, tag},
        message::Message,
        postcard_values::decode_exact,
        types::{LogId, LogIndex, NodeId, Term},
    },
};

#[derive(Clone, Debug, Default)]
pub(super) struct LeaderFirst {
    /// Every node may apply the entries through this one. Without `skip_panics`, it is the commit index.
    pub(super) cleared: LogIndex,
    /// See [`Input::ApplyBegun`](crate::core::Input::ApplyBegun).
    pub(super) begun: Option<LogIndex>,
    bounds: Bounds,
    /// The past terms that this node has led since its start.
    led: BTreeSet<Term>,
}

/// A term has no bound here if its leader may have applied all its entries.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Bounds(BTreeMap<Term, LogIndex>);

impl Tagged for Bounds {
    const TAG: u32 = tag::TERM_BOUNDS;
}

impl Bounds {
    fn add(&mut self, term: Term, bound: LogIndex) {
        self.0.entry(term).and_modify(|known| *known = bound.min(*known)).or_insert(bound);
    }
}

// Who applies an entry first.
impl Protocol {
    /// Limits a node that knows a commit only from its own leadership. A leader that has committed nothing
    /// may leave no entry in the log, so no successor would ask for its bound.
    pub(super) fn last_cleared(&self) -> LogIndex {
        let cleared = self.leader_first.cleared;
        let is_free = cleared >= self.commit_index || (self.is_term_start_committed() && !self.is_witness());
        if is_free { LogIndex(u64::MAX) } else { cleared }
    }

    /// Returns the read index for a follower. It omits the commands that the state machine had not begun when
    /// the request arrived: no client has seen them, and the leader may be busy with a slow query.
    pub(super) fn follower_read_index(&self, commit: LogIndex) -> LogIndex {
        let Some((begun, leadership)) = self.leader_first.begun.zip(self.leadership()) else { return commit };
        // Clients may have seen earlier terms on other leaders, and a membership as soon as it is committed.
        let others = leadership.term_start.max(self.membership_log_id().index);
        commit.min(begun.max(self.leader_first.cleared).max(others))
    }

    /// Notes that a follower waits to hear of the commit. If this leader can neither apply its log nor find a
    /// successor, it clears the entries, so that reads continue.
    pub(super) fn follower_reads(&mut self, from: NodeId, read_index: LogIndex) {
        let Some(leadership) = self.leadership_mut() else { return };
        leadership.peers.entry(from).and_modify(|peer| peer.read_index = peer.read_index.max(read_index));
        let elected_at = leadership.elected_at;
        let is_stranded = read_index > self.leader_first.cleared
            && ((self.is_log_full() && read_index > self.log.flushed()) || !self.can_serve())
            && !self.is_leader_waiting()
            && self.now.since(elected_at) >= self.config.election_timeout_max
            && self.best_successor().is_none();
        if is_stranded {
            self.commit_to(read_index);
        }
    }

    /// Returns whether the state machine works on an entry that no other node is known to have applied.
    pub(crate) fn is_applying_first(&self) -> bool {
        self.dispatched_index > self.leader_first.cleared && !self.has_lost_state
    }

    /// Returns whether this leader must step down before it stops, so that its term gets a bound.
    pub(crate) fn owes_bound(&self) -> bool {
        self.config.skips_panics()
            && self.leadership().is_some()
            && self.log.last().index > self.leader_first.cleared
    }
}

// Bounds.
impl Protocol {
    fn own_bound(&self) -> LogIndex {
        self.leader_first.cleared.max(self.dispatched_index)
    }

    /// On a leader, returns a term in which a node may have applied the entry.
    pub(super) fn term_in_doubt(&self, entry: LogId) -> Option<Term> {
        if entry.index <= self.own_bound() {
            return Some(entry.term);
        }
        let end_before = |term: Term| {
            let limit = LogId::new(Term(term.0.checked_sub(1)?), self.log.last().index);
            Some(self.log.terms().last_within(limit)).filter(|end| end.index >= entry.index)
        };
        let ends = std::iter::successors(end_before(self.term()), |end| end_before(end.term));
        let bounds = &self.leader_first.bounds.0;
        ends.map(|end| end.term).find(|term| bounds.get(term).is_none_or(|bound| *bound >= entry.index))
    }

    pub(super) fn leadership_ended(&mut self, term: Term) {
        // A node without commands can still yield to another cluster, whose terms have the same numbers.
        if self.config.skips_panics() && !self.log.has_only_elections() {
            self.leader_first.led.insert(term);
            self.state_bounds();
        }
    }

    /// Also called after a failure, which shows that the state machine has stopped before the earlier bound.
    pub(super) fn state_bounds(&mut self) {
        self.forget_bounds();
        let bound = self.own_bound();
        let Some(next_term) = self.term_at(bound.next()) else { return };
        let LeaderFirst { bounds, led, .. } = &mut self.leader_first;
        led.range(next_term..).for_each(|term| bounds.add(*term, bound));
        if !bounds.0.is_empty() {
            let message = Message::Extension(self.known_bounds());
            let sends = self.peers.addresses.keys().map(|&to| Effect::Send { to, message: message.clone() });
            self.effects.extend(sends);
        }
    }

    pub(super) fn known_bounds(&self) -> Extensions {
        let mut extensions = Extensions::default();
        extensions.set(Some(&self.leader_first.bounds).filter(|bounds| !bounds.0.is_empty()));
        extensions
    }

    pub(super) fn learn_bounds(&mut self, extensions: &Extensions) {
        let Bounds(received) = extensions.get().unwrap_or_default();
        received.into_iter().for_each(|(term, bound)| self.leader_first.bounds.add(term, bound));
        self.forget_bounds();
    }

    /// Drops the terms whose entries are all cleared.
    fn forget_bounds(&mut self) {
        let oldest = self.log_id_at(self.leader_first.cleared).term;
        self.leader_first.bounds.0.retain(|term, _| *term >= oldest);
        self.leader_first.led.retain(|term| *term >= oldest);
    }

    /// Returns what the next run of this node must know, if anything.
    pub(crate) fn handover(&self) -> Option<Vec<u8>> {
        let oldest: Term = self.log_id_at(self.leader_first.cleared).term;
        let has_bounds = self.leader_first.bounds.0.keys().any(|term| *term >= oldest);
        let mut extensions = if has_bounds { self.known_bounds() } else { Extensions::default() };
        extensions.set(self.idle_time());
        extensions.set(self.kept_at_stop().as_ref());
        postcard::to_vec(&extensions).ok().filter(|_| !extensions.is_empty())
    }

    /// Call this once the core knows its snapshot.
    pub(crate) fn with_handover(mut self, handover: &[u8]) -> Protocol {
        let extensions: Extensions = decode_exact(handover).unwrap_or_default();
        self.learn_bounds(&extensions);
        self.learn_time(&extensions);
        self.keep_previous_snapshot(handover);
        self
    }
}
