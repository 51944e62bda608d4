//! What the events of one node prove. Each duration comes from one clock and one run of that node.

use std::collections::BTreeMap;

use raft_actor::{
    events::EventKind,
    membership::{MemberRole, Membership},
    types::{NodeId, Term},
};

use super::record::Record;
use crate::{
    describe::phrases::{grouped, size},
    events::ChangeEvent,
};

/// If a node responds again within this time, in milliseconds, the story does not mention it. This happens
/// when a machine is busy.
pub(super) const PAUSE_MS: u64 = 250;

/// If a node has its leader back within this time, in milliseconds, the story does not mention the loss.
pub(super) const ELECTION_MS: u64 = 5_000;

/// Something that a node has done or seen in a term.
pub(super) struct Fact<'a> {
    pub(super) time: u64,
    pub(super) node: NodeId,
    pub(super) term: Term,
    pub(super) kind: Kind<'a>,
}

pub(super) enum Kind<'a> {
    /// The node has won the term, after this many milliseconds without a leader.
    Won(Option<u64>),
    /// The node has voted for this candidate, which can be itself.
    Voted(NodeId),
    /// The node knows this leader. If that is the node itself, it has won at an unknown time.
    Follows(NodeId),
    /// The node has given up this leader, which can be itself.
    Lost(NodeId),
    /// The leader receives nothing from this peer.
    Missed(NodeId),
    /// The leader hears from this peer again, this many milliseconds after it has missed it.
    Found(NodeId, Option<u64>),
    /// The node uses this member list.
    Members(&'a Membership),
    /// The node has taken a snapshot of this many bytes.
    Snapshot(u64),
    /// A sentence that depends on no other node.
    Plain(String),
}

/// Returns the facts in the order of the events.
pub(super) fn facts(record: &Record) -> Vec<Fact<'_>> {
    let events: Vec<&ChangeEvent> = record.events().collect();
    let (mut run, mut facts) = (Run::default(), Vec::new());
    for (at, event) in events.iter().enumerate() {
        if begins_run(event) {
            run = Run::default();
        }
        let later = events[at + 1..].iter().copied().take_while(|it| !begins_run(it));
        let kinds: Vec<Kind<'_>> = run.follow(event, later);
        let (time, node, term) = (event.time, event.node, run.term);
        facts.extend(kinds.into_iter().map(|kind| Fact { time, node, term, kind }));
    }
    facts
}

fn begins_run(event: &ChangeEvent) -> bool {
    matches!(event.change, EventKind::Current { .. } | EventKind::Dropped { .. })
}

/// The state of a node, as far as a series of events without a gap shows it.
#[derive(Default)]
struct Run<'a> {
    term: Term,
    leader: Option<NodeId>,
    /// The last member list that was not joint.
    members: Option<&'a Membership>,
    /// When the node last had contact with its leader, if it has none now.
    alone_since: Option<u64>,
    /// The peers that this leader misses, and since when. A pause has no time.
    silent: BTreeMap<NodeId, Option<u64>>,
}

impl<'a> Run<'a> {
    fn follow(
        &mut self,
        event: &'a ChangeEvent,
        mut later: impl Iterator<Item = &'a ChangeEvent>,
    ) -> Vec<Kind<'a>> {
        let ChangeEvent { time, node, .. } = *event;
        let kind: Option<Kind<'_>> = match &event.change {
            EventKind::Current { status, .. } => {
                (self.term, self.leader) = (status.term, status.leader);
                self.members = Some(&status.membership).filter(|it| !it.is_joint());
                let members = Kind::Members(&status.membership);
                return [members].into_iter().chain(status.leader.map(Kind::Follows)).collect();
            }
            EventKind::RoleChanged { term, leader, .. } => self.change_role(event, *term, *leader, later),
            EventKind::ElectionStarted { term } | EventKind::VoteGranted { term, .. } => {
                self.term = *term;
                match event.change {
                    EventKind::VoteGranted { candidate, .. } => Some(Kind::Voted(candidate)),
                    _ => Some(Kind::Voted(node)),
                }
            }
            EventKind::MembershipChanged { log_id, membership, is_joint } => {
                let before = if *is_joint { None } else { self.members.replace(membership) };
                let is_undone = |it: &ChangeEvent| match it.change {
                    EventKind::Truncated { from, .. } => from <= log_id.index,
                    _ => false,
                };
                // A follower can get a list long after the change, or skip several in a snapshot.
                let is_author: bool = self.leader == Some(node) && log_id.term == self.term;
                let before = before.filter(|_| is_author && !later.any(is_undone));
                let changes = before.into_iter().flat_map(|before| member_changes(before, membership));
                return changes.map(Kind::Plain).chain([Kind::Members(membership)]).collect();
            }
            EventKind::PeerUnresponsive { peer } if self.leader == Some(node) => {
                let mut soon = later.take_while(|it| it.time < time + PAUSE_MS);
                let is_pause: bool = soon.any(|it| it.change == EventKind::PeerResponsive { peer: *peer });
                self.silent.insert(*peer, (!is_pause).then_some(time));
                (!is_pause).then_some(Kind::Missed(*peer))
            }
            EventKind::PeerResponsive { peer } => match self.silent.remove(peer) {
                Some(since) => since.map(|since| Kind::Found(*peer, Some(time.saturating_sub(since)))),
                None => Some(Kind::Found(*peer, None)),
            },
            EventKind::SnapshotTaken { snapshot } => Some(Kind::Snapshot(snapshot.size_bytes)),
            change => {
                self.watch_leader(time, change);
                plain(node, change).map(Kind::Plain)
            }
        };
        Vec::from_iter(kind)
    }

    fn watch_leader(&mut self, time: u64, change: &EventKind) {
        self.alone_since = match *change {
            EventKind::PeerDisconnected { peer } if self.leader == Some(peer) => Some(time),
            EventKind::PeerConnected { peer } if self.leader == Some(peer) => None,
            EventKind::LeaderSilent { silent_for, .. } => {
                Some(time.saturating_sub(silent_for.as_millis() as u64))
            }
            _ => self.alone_since,
        };
    }

    fn change_role(
        &mut self,
        event: &ChangeEvent,
        term: Term,
        leader: Option<NodeId>,
        later: impl Iterator<Item = &'a ChangeEvent>,
    ) -> Option<Kind<'a>> {
        let (last_term, last_leader) = (self.term, self.leader);
        (self.term, self.leader) = (term, leader);
        self.silent.clear();
        if let Some(leader) = leader {
            let alone: Option<u64> = self.alone_since.take().map(|since| event.time.saturating_sub(since));
            return Some(if leader == event.node { Kind::Won(alone) } else { Kind::Follows(leader) });
        }
        let lost: NodeId = last_leader?;
        // A leadership transfer also ends a term, but no node misses the leader before it.
        let has_missed: bool = term == last_term || self.alone_since.is_some();
        if has_missed {
            self.alone_since.get_or_insert(event.time);
        }
        let mut soon = later.take_while(|it| it.time < event.time + ELECTION_MS);
        let is_harmless: bool = soon.any(|it| match it.change {
            EventKind::RoleChanged { term, leader: Some(_), .. } => term == last_term || !has_missed,
            EventKind::Stopped { .. } => true,
            _ => false,
        });
        (!is_harmless).then_some(Kind::Lost(lost))
    }
}

fn member_changes(old: &Membership, new: &Membership) -> Vec<String> {
    let role = |members: &Membership, node| members.members().get(&node).map(|member| member.role);
    let change = |node: NodeId| match (role(old, node), role(new, node)) {
        (before, after) if before == after => None,
        (_, None) => Some(format!("Node {node} was removed from the cluster.")),
        (None, Some(MemberRole::Learner)) => Some(format!("Node {node} was added. It has no vote yet.")),
        (_, Some(MemberRole::Learner)) => Some(format!("Node {node} is a learner now, without a vote.")),
        (_, Some(_)) => Some(format!("Node {node} is a voter now.")),
    };
    old.nodes().chain(new.nodes().filter(|node| !old.contains(*node))).filter_map(change).collect()
}

fn plain(node: NodeId, change: &EventKind) -> Option<String> {
    Some(match change {
        EventKind::SnapshotSendStarted { peer, snapshot } => format!(
            "Node {peer} is too far behind for the log, so node {node} sends it a snapshot of {}.",
            size(snapshot.size_bytes)
        ),
        EventKind::SnapshotRestored { .. } => format!("Node {node} has restored the snapshot."),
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
        _ => return None,
    })
}
