//! Says in plain words what has happened to a cluster.

use std::collections::{BTreeMap, BTreeSet};

use raft_actor::{
    entry::SnapshotMeta,
    events::EventKind,
    membership::{MemberRole, Membership},
    types::{LogId, NodeId, Term},
};
use serde::{Deserialize, Serialize};

use crate::{
    describe::phrases::{grouped, list},
    events::ChangeEvent,
};

/// How many events a story contains. When there are more, the oldest ones are forgotten.
const EVENTS_MAX: usize = 1000;

/// How many sentences a story has.
const SENTENCES_MAX: usize = 20;

/// Snapshots that follow each other within this time, in milliseconds, share a sentence.
const TOGETHER_MS: u64 = 10_000;

/// If a node responds again within this time, in milliseconds, the story does not mention it. This happens
/// when a machine is busy.
const PAUSE_MS: u64 = 250;

/// If a node has a leader again within this time, in milliseconds, the story mentions only the election.
const ELECTION_MS: u64 = 5_000;

/// An outage that began longer before an election than this, in milliseconds, is not its cause.
const OUTAGE_MAX_MS: u64 = 60_000;

/// Something that has happened, in plain words.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(alias("TimelineEntry"))]
pub struct Sentence {
    /// The time, in milliseconds since 1970.
    pub time: u64,
    /// The sentence.
    pub text: String,
    /// The details, if this is about an election with several nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub election: Option<Election>,
}

/// An election that a node has won. All times are in milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Election {
    /// The new term.
    pub term: Term,
    /// The new leader.
    pub leader: NodeId,
    /// The leader before, if it is known.
    pub previous: Option<NodeId>,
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
pub struct Story(Vec<ChangeEvent>);

impl Story {
    /// Adds an event, unless it is already known or too unimportant. Returns whether it was added.
    pub fn add(&mut self, event: ChangeEvent) -> bool {
        let is_known = |known: &ChangeEvent| {
            (known.node, known.sequence) == (event.node, event.sequence) && known.change == event.change
        };
        if !is_notable(&event.change) || self.0.iter().rev().any(is_known) {
            return false;
        }
        // Events usually arrive in order.
        let at = self.0.partition_point(|known| known.time <= event.time);
        self.0.insert(at, event);
        if self.0.len() > EVENTS_MAX {
            self.0.remove(0);
        }
        true
    }

    /// Returns the sentences of the story, latest first.
    pub fn sentences(&self) -> Vec<Sentence> {
        let mut teller = Teller::default();
        for (at, event) in self.0.iter().enumerate() {
            teller.tell(event, &self.0[..at], &self.0[at + 1..]);
        }
        teller.sentences.reverse();
        teller.sentences.truncate(SENTENCES_MAX);
        teller.sentences
    }
}

/// Returns whether a story can mention an event. Nodes keep only these events.
pub fn is_notable(change: &EventKind) -> bool {
    !matches!(
        change,
        EventKind::Current { .. }
            | EventKind::Dropped { .. }
            | EventKind::Committed { .. }
            | EventKind::PeerConnected { .. }
    )
}

/// What the story has said so far.
#[derive(Default)]
struct Teller {
    sentences: Vec<Sentence>,
    leader: Option<(Term, NodeId)>,
    /// The leader that each node knows.
    known_leaders: BTreeMap<NodeId, NodeId>,
    members: Option<(LogId, Membership)>,
    /// The nodes that do not respond to the leader, and since when.
    silent: BTreeMap<NodeId, u64>,
    /// The nodes in the last sentence about snapshots.
    with_snapshot: BTreeSet<NodeId>,
}

impl Teller {
    fn tell(&mut self, event: &ChangeEvent, before: &[ChangeEvent], after: &[ChangeEvent]) {
        let node = event.node;
        let text = match &event.change {
            // The new leader reports this first. If it has restarted since, the others still know it.
            EventKind::RoleChanged { term, leader: Some(leader), .. } => {
                self.known_leaders.insert(node, *leader);
                return self.elected(event.time, *term, *leader, before);
            }
            EventKind::RoleChanged { leader: None, .. } => return self.leader_lost(event, after),
            EventKind::PeerUnresponsive { peer } => {
                let soon = after.iter().take_while(|later| later.time < event.time + PAUSE_MS);
                let is_pause =
                    |later: &ChangeEvent| later.change == EventKind::PeerResponsive { peer: *peer };
                // The next leader reports it again.
                if self.silent.contains_key(peer) || soon.into_iter().any(is_pause) {
                    return;
                }
                self.silent.insert(*peer, event.time);
                format!("Node {peer} does not respond.")
            }
            EventKind::PeerResponsive { peer } => match self.silent.remove(peer) {
                Some(since) => format!("Node {peer} responds again after {}.", span(event.time - since)),
                None => return,
            },
            EventKind::SnapshotTaken { snapshot } => return self.snapshot_taken(event, snapshot),
            EventKind::SnapshotSendStarted { peer, snapshot } => format!(
                "Node {peer} is too far behind for the log, so node {node} sends it a snapshot of {}.",
                size(snapshot.size_bytes)
            ),
            EventKind::SnapshotRestored { .. } => format!("Node {node} has restored the snapshot."),
            EventKind::MembershipChanged { log_id, membership, is_joint: false } => {
                return self.members_changed(event.time, *log_id, membership);
            }
            EventKind::Truncated { from, through } => {
                let count = through.0 - from.0 + 1;
                let entries = if count == 1 { "entry that was" } else { "entries that were" };
                format!("Node {node} has discarded {} {entries} never committed.", grouped(count))
            }
            EventKind::DiskStalled { .. } => format!("The disk of node {node} does not respond."),
            EventKind::DiskRecovered => format!("The disk of node {node} responds again."),
            EventKind::FenceLifted { .. } => format!("Node {node} has a complete log again, and votes."),
            EventKind::SelfRepair { action } => format!("Node {node} {action}."),
            EventKind::Stopped { failure: None } => format!("Node {node} was shut down."),
            EventKind::Stopped { failure: Some(reason) } => {
                format!("Node {node} has stopped after an error: {reason}")
            }
            _ => return,
        };
        self.say(event.time, text);
    }

    fn say(&mut self, time: u64, text: String) {
        self.push(Sentence { time, text, election: None });
    }

    fn push(&mut self, sentence: Sentence) {
        self.sentences.push(sentence);
        self.with_snapshot.clear();
    }

    fn elected(&mut self, won: u64, term: Term, leader: NodeId, before: &[ChangeEvent]) {
        if self.leader.is_some_and(|(last, _)| term <= last) {
            return;
        }
        let (mut started, mut votes) = (won, BTreeMap::new());
        for earlier in before {
            match earlier.change {
                EventKind::ElectionStarted { term: its } if its == term && earlier.node == leader => {
                    started = earlier.time;
                }
                EventKind::VoteGranted { term: its, candidate } if its == term && candidate == leader => {
                    votes.insert(earlier.node, earlier.time);
                    started = started.min(earlier.time);
                }
                _ => {}
            }
        }
        let voters: Vec<NodeId> = votes.keys().copied().collect();
        let mut text = match voters.as_slice() {
            [] => format!("Node {leader} became the leader."),
            [voter] => format!("Node {leader} won the election with the vote of node {voter}."),
            voters => format!("Node {leader} won the election with the votes of nodes {}.", list(voters)),
        };
        if let Some(since) = self.outage(won, before) {
            text.push_str(&format!(" There was no leader for {}.", span(won - since)));
        }
        let previous = self.leader.replace((term, leader)).map(|(_, previous)| previous);
        let has_votes = !votes.is_empty();
        let election = has_votes.then_some(Election { term, leader, previous, started, votes, won });
        self.push(Sentence { time: won, text, election });
    }

    /// Only a leader reports silent nodes, so nothing else shows the failure that ends a quorum.
    fn leader_lost(&mut self, event: &ChangeEvent, after: &[ChangeEvent]) {
        let node = event.node;
        let Some(leader) = self.known_leaders.remove(&node) else { return };
        let soon = after.iter().take_while(|later| later.time < event.time + ELECTION_MS);
        let is_over = soon.filter(|later| later.node == node).any(|later| {
            matches!(later.change, EventKind::RoleChanged { leader: Some(_), .. } | EventKind::Stopped { .. })
        });
        match is_over {
            true => {}
            false if leader == node => self.say(event.time, format!("Node {node} no longer leads.")),
            false => self.say(event.time, format!("Node {node} has lost its leader, node {leader}.")),
        }
    }

    /// Returns when the nodes lost the previous leader.
    fn outage(&self, now: u64, before: &[ChangeEvent]) -> Option<u64> {
        let (last_term, previous) = self.leader?;
        // The previous leader still led then.
        let is_later = |event: &&ChangeEvent| match event.change {
            EventKind::RoleChanged { term, leader, .. } => term != last_term || leader.is_none(),
            _ => true,
        };
        let is_recent = |since: &u64| now - since < OUTAGE_MAX_MS;
        let lost_at = |event: &ChangeEvent| match event.change {
            EventKind::PeerDisconnected { peer } if peer == previous => Some(event.time).filter(is_recent),
            EventKind::LeaderSilent { leader, silent_for } if leader == previous => {
                Some(event.time.saturating_sub(silent_for.as_millis() as u64))
            }
            EventKind::RoleChanged { leader: None, .. } => Some(event.time),
            EventKind::Stopped { .. } if event.node == previous => Some(event.time),
            _ => None,
        };
        let since = before.iter().rev().take_while(is_later).filter_map(lost_at);
        // After a longer outage, the recent events belong to its end.
        since.min().filter(is_recent)
    }

    fn snapshot_taken(&mut self, event: &ChangeEvent, snapshot: &SnapshotMeta) {
        let mut nodes = std::mem::take(&mut self.with_snapshot);
        match self.sentences.last() {
            Some(last) if !nodes.is_empty() && event.time - last.time < TOGETHER_MS => {
                self.sentences.pop();
            }
            _ => nodes.clear(),
        }
        nodes.insert(event.node);
        let names: Vec<NodeId> = nodes.iter().copied().collect();
        let size = size(snapshot.size_bytes);
        let text = match names.as_slice() {
            [node] => format!("Node {node} took a snapshot of {size}."),
            names => format!("Nodes {} took snapshots of {size}.", list(names)),
        };
        self.say(event.time, text);
        self.with_snapshot = nodes;
    }

    fn members_changed(&mut self, time: u64, log_id: LogId, new: &Membership) {
        // Every node reports each change.
        if self.members.as_ref().is_some_and(|(last, _)| log_id <= *last) {
            return;
        }
        let Some((_, old)) = self.members.replace((log_id, new.clone())) else { return };
        let role = |members: &Membership, node| members.members().get(&node).map(|member| member.role);
        let nodes: BTreeSet<NodeId> = old.nodes().chain(new.nodes()).collect();
        for node in nodes {
            let text = match (role(&old, node), role(new, node)) {
                (before, after) if before == after => continue,
                (_, None) => format!("Node {node} was removed from the cluster."),
                (None, Some(MemberRole::Learner)) => format!("Node {node} was added. It has no vote yet."),
                (_, Some(MemberRole::Learner)) => format!("Node {node} is a learner now, without a vote."),
                (_, Some(_)) => format!("Node {node} is a voter now."),
            };
            self.say(time, text);
        }
    }
}

/// Formats a time span in milliseconds.
fn span(milliseconds: u64) -> String {
    match milliseconds {
        0..1000 => format!("{milliseconds} ms"),
        1000..10_000 => format!("{}.{} s", milliseconds / 1000, milliseconds % 1000 / 100),
        10_000..120_000 => format!("{} s", milliseconds / 1000),
        _ => format!("{} min", milliseconds / 60_000),
    }
}

/// Formats a number of bytes.
fn size(bytes: u64) -> String {
    match bytes {
        0..1000 => format!("{bytes} bytes"),
        1000..1_000_000 => format!("{} KB", bytes / 1000),
        _ => format!("{} MB", grouped(bytes / 1_000_000)),
    }
}

#[cfg(test)]
mod tests;
