//! Says in plain words what has happened to a cluster.
//!
//! Events arrive late, twice or never, and a node forgets them when it restarts. So a sentence states only
//! what the known events prove, and [`Story::gaps`] says which ones are missing.

mod facts;
mod record;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use raft_actor::{
    membership::Membership,
    types::{NodeId, Term},
};
use serde::{Deserialize, Serialize};

use self::facts::{Fact, Kind, facts};
pub use self::record::Record;
use crate::{
    describe::phrases::{list, size, span},
    events::{ChangeEvent, clock},
    placeholder::Placeholder,
};

/// How many sentences a story has.
const SENTENCES_MAX: usize = 20;

/// Nodes that do the same within this time, in milliseconds, share a sentence.
const TOGETHER_MS: u64 = 1000;

/// The same for snapshots, which take longer.
const SNAPSHOTS_TOGETHER_MS: u64 = 10_000;

/// A vote that follows the win by more than this, in milliseconds, has played no part in it.
const LATE_VOTE_MS: u64 = 1000;

/// Something that has happened, in plain words.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(alias("TimelineEntry"))]
pub struct Sentence {
    /// The time, in milliseconds since 1970.
    pub time: u64,
    /// The sentence.
    pub text: String,
    /// The details, if this is about an election whose quorum is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub election: Option<Election>,
}

impl fmt::Display for Sentence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}  history  {}", clock(self.time), self.text)
    }
}

/// An election that a node has won. All times are in milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Election {
    /// The new term.
    pub term: Term,
    /// The new leader.
    pub leader: NodeId,
    /// The leader of the term before, if it is known.
    pub previous: Option<NodeId>,
    /// The nodes that are known to have lost that leader. A leadership transfer has none.
    pub lost_by: BTreeSet<NodeId>,
    /// When the node voted for itself, and asked the others.
    pub started: u64,
    /// The nodes that voted for it, and when.
    pub votes: BTreeMap<NodeId, u64>,
    /// When the node had a majority.
    pub won: u64,
}

/// The events of all nodes.
#[derive(Clone, Debug, Default)]
#[doc(alias("Timeline", "EventHistory"))]
pub struct Story(BTreeMap<NodeId, Record>);

impl Story {
    /// Adds an event, unless it is already known or too unimportant. Returns whether it was added.
    pub fn add(&mut self, event: ChangeEvent) -> bool {
        self.0.entry(event.node).or_default().add(event)
    }

    /// Returns the sentences of the story, latest first. They do not depend on the order of arrival.
    pub fn sentences(&self) -> Vec<Sentence> {
        let mut all: Vec<Fact<'_>> = self.0.values().flat_map(facts).collect();
        all.sort_by_key(|fact| fact.time);
        let mut teller = Teller { facts: &all, ..Teller::default() };
        all.iter().for_each(|fact| teller.tell(fact));
        teller.lines.into_iter().rev().take(SENTENCES_MAX).map(|line| line.sentence).collect()
    }

    /// Returns the nodes whose earlier events are missing, and the time before which they are.
    pub fn gaps(&self) -> BTreeMap<NodeId, u64> {
        let mut gaps: BTreeMap<NodeId, u64> =
            self.0.iter().filter_map(|(node, record)| Some((*node, record.incomplete_before()?))).collect();
        // A removed node takes its events with it.
        for record in self.0.values() {
            let mut before: Option<&Membership> = None;
            for fact in facts(record) {
                let Kind::Members(members) = fact.kind else { continue };
                let earlier = before.replace(members).into_iter().flat_map(|it| it.nodes());
                let removed = earlier.filter(|it| !members.contains(*it) && Placeholder::of(*it).is_none());
                for node in removed.filter(|it| !self.0.contains_key(it)) {
                    gaps.entry(node).or_insert(fact.time);
                }
            }
        }
        gaps
    }
}

struct Line {
    sentence: Sentence,
    /// If other nodes can share the sentence: its subjects, and its predicate in the plural.
    shared: Option<(BTreeSet<NodeId>, String)>,
}

/// What the story has said so far.
#[derive(Default)]
struct Teller<'a> {
    facts: &'a [Fact<'a>],
    lines: Vec<Line>,
    /// The latest term with a known leader.
    leader: Option<(Term, NodeId)>,
    /// The terms whose leader it has named.
    told: BTreeSet<Term>,
    /// The member list of each node.
    members: BTreeMap<NodeId, &'a Membership>,
    /// The nodes that do not respond, and the term whose leader has said so.
    silent: BTreeMap<NodeId, Term>,
    /// The nodes that have lost the latest leader.
    lost_by: BTreeSet<NodeId>,
}

impl<'a> Teller<'a> {
    fn tell(&mut self, fact: &Fact<'a>) {
        let Fact { time, node, term, .. } = *fact;
        // A node that was paused or cut off still speaks of a term that is over.
        let is_outdated: bool = self.leader.is_some_and(|(latest, _)| term < latest);
        match fact.kind {
            Kind::Won(_) => self.led(fact, node),
            Kind::Follows(leader) => self.led(fact, leader),
            Kind::Lost(leader) if is_outdated || self.leader.is_some_and(|(_, it)| it != leader) => {}
            Kind::Lost(leader) if leader == node => {
                self.lost_by.insert(node);
                self.say(time, format!("Node {node} no longer leads."), None);
            }
            Kind::Lost(leader) => {
                self.lost_by.insert(node);
                let predicates = ["has lost its", "have lost their"];
                self.share(
                    time,
                    node,
                    predicates.map(|it| format!("{it} leader, node {leader}")),
                    TOGETHER_MS,
                );
            }
            Kind::Missed(_) if is_outdated => {}
            Kind::Missed(peer) => {
                self.silent.insert(peer, term);
                let predicates = ["does", "do"].map(|it| format!("{it} not respond to node {node}"));
                self.share(time, peer, predicates, TOGETHER_MS);
            }
            Kind::Found(..) if is_outdated => {}
            Kind::Found(peer, after) => {
                self.silent.remove(&peer);
                let after: String = after.map(|it| format!(" after {}", span(it))).unwrap_or_default();
                self.say(time, format!("Node {peer} responds to node {node} again{after}."), None);
            }
            Kind::Snapshot(bytes) => {
                let predicates = [format!("took a snapshot of {}", size(bytes)), "took snapshots".to_owned()];
                self.share(time, node, predicates, SNAPSHOTS_TOGETHER_MS);
            }
            Kind::Members(members) => _ = self.members.insert(node, members),
            Kind::Plain(ref text) => self.say(time, text.clone(), None),
            Kind::Voted(_) => {}
        }
    }

    fn say(&mut self, time: u64, text: String, election: Option<Election>) {
        self.lines.push(Line { sentence: Sentence { time, text, election }, shared: None });
    }

    /// Adds the node to a recent sentence with the same predicate, or begins one.
    fn share(&mut self, time: u64, node: NodeId, [one, several]: [String; 2], within_ms: u64) {
        for Line { sentence, shared } in self.lines.iter_mut().rev() {
            // The sentences about one node keep their order.
            let Some((nodes, predicate)) = shared.as_mut().filter(|(nodes, _)| !nodes.contains(&node)) else {
                break;
            };
            if *predicate == several && time - sentence.time < within_ms {
                nodes.insert(node);
                sentence.text = format!("Nodes {} {several}.", list(&Vec::from_iter(nodes.iter())));
                return;
            }
        }
        let sentence = Sentence { time, text: format!("Node {node} {one}."), election: None };
        self.lines.push(Line { sentence, shared: Some(([node].into(), several)) });
    }

    fn led(&mut self, fact: &Fact<'_>, leader: NodeId) {
        if self.leader.is_none_or(|(latest, _)| latest < fact.term) {
            self.elected(fact, leader);
        } else if matches!(fact.kind, Kind::Won(_)) && self.told.insert(fact.term) {
            // With clock skew, a short term can appear after the next one.
            self.say(fact.time, format!("Node {leader} won term {}.", fact.term), None);
        }
        // A new leader reports nothing about a peer that it has never missed.
        if self.silent.get(&fact.node).is_some_and(|term| *term < fact.term) {
            self.silent.remove(&fact.node);
            if fact.node != leader {
                let predicates = ["hears", "hear"].map(|it| format!("{it} from a leader again"));
                self.share(fact.time, fact.node, predicates, TOGETHER_MS);
            }
        }
    }

    /// `first` is the earliest sign of the leader. With clock skew, its own report can come later.
    fn elected(&mut self, first: &Fact<'_>, leader: NodeId) {
        let (term, won) = (first.term, first.time);
        let (mut started, mut votes, mut own) = (won, BTreeMap::new(), None);
        for fact in self.facts.iter().filter(|it| it.term == term) {
            match fact.kind {
                Kind::Won(alone) => own = Some(alone),
                Kind::Voted(candidate) if candidate == leader && fact.time <= won + LATE_VOTE_MS => {
                    started = started.min(fact.time);
                    votes.extend((fact.node != leader).then_some((fact.node, fact.time.min(won))));
                }
                _ => {}
            }
        }
        // Only the winner's events date an election. A node that was paused votes and follows much later.
        let members: Option<&&Membership> = self.members.get(&leader).filter(|_| own.is_some());
        let has_voted = |node: NodeId| node == leader || votes.contains_key(&node);
        let has_quorum: bool = !votes.is_empty() && members.is_some_and(|it| it.has_quorum(has_voted));
        let mut text: String = match Vec::from_iter(votes.keys())[..] {
            [voter] if has_quorum => format!("Node {leader} won term {term} with the vote of node {voter}."),
            ref voters if has_quorum => {
                format!("Node {leader} won term {term} with the votes of nodes {}.", list(voters))
            }
            _ if own.is_some() => format!("Node {leader} won term {term}."),
            _ if first.node == leader => format!("Node {leader} leads in term {term}."),
            _ => format!("Node {} knows node {leader} as the leader of term {term}.", first.node),
        };
        if let Some(alone) = own.flatten() {
            text += &format!(" The winner had no leader for {}.", span(alone));
        }
        self.told.insert(term);
        let before = self.leader.replace((term, leader));
        let previous: Option<NodeId> = before.filter(|(last, _)| last.0 + 1 == term.0).map(|(_, it)| it);
        let lost_by: BTreeSet<NodeId> = std::mem::take(&mut self.lost_by);
        let election = Election { term, leader, previous, lost_by, started, votes, won };
        self.say(won, text, has_quorum.then_some(election));
    }
}

#[cfg(test)]
mod tests;
