//! The events of a cluster: `GET /raft/v1/events` sends them as server-sent events.

use std::{fmt, time::Duration};

use raft_actor::{events::EventKind, membership::Membership, types::NodeId};
use serde::{Deserialize, Serialize};

use crate::status::NodeStatus;

/// The data of an `event: change`. Something has happened to a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeEvent {
    /// The sequence number of the event on its node.
    pub sequence: u64,
    /// Time of the event, in milliseconds since 1970.
    pub time: u64,
    /// The node on which the event happened.
    pub node: NodeId,
    /// What happened.
    pub change: EventKind,
}

/// The data of an `event: status`. The first event of each node is a status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusEvent {
    /// The sequence number of the last event before this status.
    pub sequence: u64,
    /// Time of the status, in milliseconds since 1970.
    pub time: u64,
    /// The node that sends the status.
    pub node: NodeId,
    /// The node's view of itself.
    pub status: NodeStatus,
    /// The peers whose connections are broken. Only the first status contains them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<NodeId>,
}

impl fmt::Display for ChangeEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}  node {}  {}", clock(self.time), self.node, words(self.node, &self.change))
    }
}

impl fmt::Display for StatusEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let NodeStatus { role, term, commit_index, .. } = self.status;
        write!(f, "{}  node {}  is {role} in term {term}", clock(self.time), self.node)?;
        if let Some(leader) = self.status.leader {
            write!(f, ", leader {leader}")?;
        }
        write!(f, ", commit {commit_index}")?;
        match self.unreachable.as_slice() {
            [] => Ok(()),
            nodes => write!(f, ", not connected to {}", list(nodes)),
        }
    }
}

/// Describes a change in plain words, without its node.
fn words(node: NodeId, change: &EventKind) -> String {
    match change {
        EventKind::Dropped { count } => format!("({count} events are missing here)"),
        EventKind::RoleChanged { role, term, leader } => match leader.filter(|leader| *leader != node) {
            Some(leader) => format!("is {role} in term {term}, leader {leader}"),
            None => format!("is {role} in term {term}"),
        },
        EventKind::ElectionStarted { term } => format!("starts an election in term {term}"),
        EventKind::VoteGranted { term, candidate } => format!("votes for node {candidate} in term {term}"),
        EventKind::MembershipChanged { log_id, membership, is_joint } => {
            let joint = if *is_joint { " (joint)" } else { "" };
            format!("has new members{joint}: {}, from entry {log_id}", members(membership))
        }
        EventKind::Truncated { from, through } => format!("deletes its log entries {from} to {through}"),
        EventKind::Committed { commit_index } => format!("has committed entry {commit_index}"),
        EventKind::SnapshotTaken { snapshot } => format!("has taken a snapshot up to {}", snapshot.last),
        EventKind::SnapshotReceiveStarted { snapshot } => {
            format!("starts to receive a snapshot up to {}", snapshot.last)
        }
        EventKind::SnapshotReceived { .. } => "has received the snapshot".to_owned(),
        EventKind::SnapshotRestored { .. } => "has restored the snapshot".to_owned(),
        EventKind::SnapshotSendStarted { peer, snapshot } => {
            format!("starts to send node {peer} a snapshot up to {}", snapshot.last)
        }
        EventKind::SnapshotSent { peer, .. } => format!("has sent node {peer} the snapshot"),
        EventKind::PeerConnected { peer } => format!("has connected to node {peer}"),
        EventKind::PeerDisconnected { peer } => format!("has lost its connection to node {peer}"),
        EventKind::PeerUnresponsive { peer } => format!("receives no messages from node {peer}"),
        EventKind::PeerResponsive { peer } => format!("receives messages from node {peer} again"),
        EventKind::DiskStalled { silent_for } => {
            format!("has a disk that has not responded for {silent_for:.1?}")
        }
        EventKind::LeaderSilent { leader, silent_for } => {
            format!("has received nothing from its leader, node {leader}, for {silent_for:.1?}")
        }
        EventKind::DiskRecovered => "has a disk that responds again".to_owned(),
        EventKind::FenceLifted { fence } => {
            format!("has a complete log and votes again: the fence of term {fence} is gone")
        }
        EventKind::SelfRepair { action } => action.clone(),
        EventKind::Stopped { failure: None } => "has stopped".to_owned(),
        EventKind::Stopped { failure: Some(reason) } => format!("has stopped after an error: {reason}"),
        other => format!("{other:?}"),
    }
}

fn members(membership: &Membership) -> String {
    let all = [
        ("voters", membership.voters()),
        ("outgoing", membership.outgoing()),
        ("learners", membership.learners()),
    ];
    let named = all.iter().filter(|(_, nodes)| !nodes.is_empty());
    named.map(|(name, nodes)| format!("{name} {}", list(nodes))).collect::<Vec<_>>().join("; ")
}

fn list<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    nodes.into_iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ")
}

/// Formats a time in milliseconds since 1970 as the time of day in UTC.
pub(crate) fn clock(milliseconds: u64) -> String {
    let since = Duration::from_millis(milliseconds);
    let seconds = since.as_secs() % 86_400;
    let (hours, minutes, seconds) = (seconds / 3600, seconds / 60 % 60, seconds % 60);
    format!("{hours:02}:{minutes:02}:{seconds:02}.{:03}", since.subsec_millis())
}
