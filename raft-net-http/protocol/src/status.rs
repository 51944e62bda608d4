//! The status of one node, as plain numbers.

mod restore;

use std::{collections::BTreeMap, time::Duration};

use raft_actor::{
    status::{PeerState, PeerStatus, Status},
    types::{ClusterId, LogId, LogIndex, NodeId, Role, Term},
};
use serde::{Deserialize, Serialize};

/// A node's view of itself at one moment: `GET /raft/v1/status`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The id of the cluster.
    pub cluster_id: ClusterId,
    /// The id of this node.
    pub id: NodeId,
    /// The role of the node in its term: follower, pre_candidate, candidate or leader.
    pub role: Role,
    /// The current term.
    pub term: Term,
    /// The node that received this node's vote in the current term.
    pub voted_for: Option<NodeId>,
    /// The last term in which this node may have acknowledged entries that its log has since lost. The node
    /// does not vote until it has an entry of a later term. Null if nothing was lost.
    pub fence: Option<Term>,
    /// The leader of the current term, if this node knows it.
    pub leader: Option<NodeId>,
    /// The index of the first entry in the log.
    pub first_index: LogIndex,
    /// The index of the last entry.
    pub last_index: LogIndex,
    /// The term of the last entry.
    pub last_term: Term,
    /// The index of the last entry that is flushed to this node's disk.
    pub flushed_index: LogIndex,
    /// The index of the last entry that this node knows to be committed.
    pub commit_index: LogIndex,
    /// The index of the last entry that the state machine has applied.
    pub applied_index: LogIndex,
    /// The index of the last entry in the newest snapshot, or null if there is no snapshot.
    pub snapshot_index: Option<LogIndex>,
    /// Progress of the snapshot that this node is receiving, or null.
    pub receiving: Option<Progress>,
    /// The current members.
    pub members: Members,
    /// The newest version of the application's commands that this node can apply.
    #[serde(default)]
    pub version: u32,
    /// The leader's view of its peers. Empty on all other nodes.
    pub peers: BTreeMap<NodeId, PeerProgress>,
    /// The node to which leadership is being transferred.
    pub transfer: Option<NodeId>,
    /// Milliseconds until this node starts an election if it does not hear from a leader. Null on a leader.
    pub election_in_ms: Option<u64>,
    /// How long the disk has not completed any operation, in milliseconds. Null if this is not longer than
    /// the maximum election timeout.
    pub disk_hangs_for_ms: Option<u64>,
    /// The reason why another node rejects this node's messages, or null if no node has reported that.
    pub refusal: Option<String>,
    /// The reason why this node cannot use the leader's data, for example because it contains commands of a
    /// newer version. Null if there is no problem.
    pub replication_error: Option<String>,
    /// The error after which the node stopped permanently, if there was one.
    pub failure: Option<String>,
}

/// The members, and the log entry that defines them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// Members that vote.
    pub voters: Vec<NodeId>,
    /// Members that still vote while a membership change is in progress.
    pub outgoing: Vec<NodeId>,
    /// Members that do not vote.
    pub learners: Vec<NodeId>,
    /// Members that store the log, but have no state machine.
    pub witnesses: Vec<NodeId>,
    /// Election priorities that are not 1.
    pub priorities: BTreeMap<NodeId, u8>,
    /// The address at which peers reach each member.
    pub addresses: BTreeMap<NodeId, String>,
    /// The log entry that contains this membership.
    pub log_id: LogId,
    /// The version of the application's commands that the cluster uses. It rises when all members except the
    /// witnesses can apply a newer one.
    #[serde(default)]
    pub version: u32,
}

/// The leader's view of one peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerProgress {
    /// The index of the next entry to send.
    pub next_index: LogIndex,
    /// The index of the last entry that is known to match the leader's log and to be flushed on the peer.
    pub match_index: LogIndex,
    /// The replication state: probe, replicate or snapshot.
    pub state: PeerState,
    /// How many AppendEntries messages are in flight.
    pub inflight: u64,
    /// Whether the peer has lost acknowledged entries. If so, it does not vote until it has caught up.
    #[serde(default)]
    pub fenced: bool,
    /// How many entries the peer is behind.
    pub lag: u64,
    /// Milliseconds since the last message from the peer, or null if there was none in this term.
    pub last_contact_ms: Option<u64>,
    /// Progress of the snapshot that the leader is sending to the peer, or null.
    pub snapshot: Option<Progress>,
}

/// Progress of a snapshot transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// Bytes transferred so far.
    pub bytes: u64,
    /// Total size in bytes.
    pub size_bytes: u64,
}

impl From<(u64, u64)> for Progress {
    fn from((bytes, size_bytes): (u64, u64)) -> Progress {
        Progress { bytes, size_bytes }
    }
}

impl NodeStatus {
    /// Creates the view of `status`.
    pub fn new(cluster_id: ClusterId, status: &Status) -> NodeStatus {
        NodeStatus {
            cluster_id,
            id: status.id,
            role: status.role,
            term: status.term,
            voted_for: status.voted_for,
            fence: status.fence,
            leader: status.leader,
            first_index: status.first_index,
            last_index: status.last_log_id.index,
            last_term: status.last_log_id.term,
            flushed_index: status.flushed_index,
            commit_index: status.commit_index,
            applied_index: status.applied_index,
            snapshot_index: status.snapshot.as_ref().map(|snapshot| snapshot.last.index),
            receiving: status.receiving.map(Progress::from),
            members: Members::new(status),
            version: status.version,
            peers: status.peers.iter().map(|(node, peer)| (*node, PeerProgress::from(peer))).collect(),
            transfer: status.transfer,
            election_in_ms: status.election_in.map(milliseconds),
            disk_hangs_for_ms: status.disk_stalled_for.map(milliseconds),
            refusal: status.refusal.clone(),
            replication_error: status.replication_error.clone(),
            failure: status.failure.clone(),
        }
    }
}

impl Members {
    /// Creates the view of the members in `status`.
    pub fn new(status: &Status) -> Members {
        let membership = &status.membership;
        let in_use = |(node, listed)| (node, status.addresses.get(&node).cloned().unwrap_or(listed));
        Members {
            voters: membership.voters().iter().copied().collect(),
            outgoing: membership.outgoing().iter().copied().collect(),
            learners: membership.learners().iter().copied().collect(),
            witnesses: membership.witnesses().iter().copied().collect(),
            priorities: membership.priorities().clone(),
            addresses: membership.addresses().into_iter().map(in_use).collect(),
            log_id: status.membership_log_id,
            version: membership.version(),
        }
    }
}

impl From<&PeerStatus> for PeerProgress {
    fn from(peer: &PeerStatus) -> PeerProgress {
        PeerProgress {
            next_index: peer.next_index,
            match_index: peer.match_index,
            state: peer.state,
            inflight: peer.inflight,
            fenced: peer.fenced,
            lag: peer.lag,
            last_contact_ms: peer.last_contact.map(milliseconds),
            snapshot: peer.snapshot.map(Progress::from),
        }
    }
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
