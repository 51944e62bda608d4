//! The status of a node: its role, its log, its members, and problems that need attention. [`Health`]
//! combines the statuses of all nodes.

mod cause;
mod comparison;
mod evidence;
mod group_health;
mod health;
#[allow(missing_docs, reason = "the book explains each method")]
pub(crate) mod missing;
#[allow(missing_docs, reason = "the book explains each problem")]
pub(crate) mod problems;
pub(crate) mod release;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};

pub use self::{
    cause::Cause,
    comparison::{Comparison, DigestValue, Divergence, StateDigest},
    evidence::{Alarm, ArchiveStatus, Evidence, Impact, ShardLayout},
    group_health::GroupHealth,
    health::Health,
};
use crate::model::{
    entry::SnapshotMeta,
    membership::Membership,
    types::{ClusterTime, LogId, LogIndex, NodeId, Role, Term},
};

/// The status of a node at one moment, from [`Node::status`](crate::node::Node::status).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Status {
    /// The id of this node.
    pub id: NodeId,
    /// The incarnation of this node's log, or 0 if the storage has none.
    #[serde(default)]
    pub incarnation: u64,
    /// Whether the node is shutting down, or has stopped.
    #[serde(default)]
    pub is_stopping: bool,
    /// The role of this node in the current term.
    pub role: Role,
    /// The current term.
    pub term: Term,
    /// The candidate that got this node's vote in the current term.
    pub voted_for: Option<NodeId>,
    /// Set if the log may have lost entries that the node had acknowledged. These entries are from this term
    /// or earlier. Until the log contains an entry of a later term, the node neither votes nor starts an
    /// election.
    #[serde(default)]
    pub fence: Option<Term>,
    /// The leader of the current term, as far as this node knows.
    pub leader: Option<NodeId>,
    /// The first entry that is still in the log. If the log is empty, the index after the last entry.
    pub first_index: LogIndex,
    /// The last entry of the log.
    pub last_log_id: LogId,
    /// The time of that entry.
    #[serde(default)]
    pub last_log_time: ClusterTime,
    /// The last entry that is on this node's disk.
    pub flushed_index: LogIndex,
    /// The last entry that this node knows to be committed.
    pub commit_index: LogIndex,
    /// The last entry that the state machine has applied.
    pub applied_index: LogIndex,
    /// The latest snapshot on this node's disk.
    pub snapshot: Option<SnapshotMeta>,
    /// Progress of a snapshot that this node is receiving: the bytes received so far, and the total.
    pub receiving: Option<(u64, u64)>,
    /// The member list that the node uses, even if the list is not committed yet.
    pub membership: Membership,
    /// The entry that contains the member list.
    pub membership_log_id: LogId,
    /// The newest version of the application's commands that this node can apply, or the limit in
    /// [`Config::version_max`](crate::config::Config::version_max). [`Membership::version`] is the version
    /// that the cluster uses.
    #[serde(default)]
    pub version: u32,
    /// The leader's view of the other nodes. Empty on a follower.
    pub peers: BTreeMap<NodeId, PeerStatus>,
    /// The peers that respond to this leader, but have stored none of their missing entries for three
    /// election timeouts.
    #[serde(default)]
    pub stalled_peers: BTreeSet<NodeId>,
    /// The peers to which the last connection has failed. A node connects when it first has a message to
    /// send.
    #[serde(default)]
    pub unreachable: BTreeSet<NodeId>,
    /// The setting `election_timeout_max`. `None` in the status of a release that does not report it.
    #[serde(default)]
    pub election_timeout: Option<Duration>,
    /// The node to which leadership is being transferred.
    pub transfer: Option<NodeId>,
    /// Time until this node starts an election if it receives nothing from a leader. `None` on the leader.
    pub election_in: Option<Duration>,
    /// Set if the disk has not responded for more than `election_timeout_max`. Contains the time since then.
    /// While its disk hangs, the node does not lead, unless the disks of the other nodes hang too.
    pub disk_stalled_for: Option<Duration>,
    /// Set if the state machine has work, but has made no progress for too long. Contains the time since its
    /// last progress.
    #[serde(default)]
    pub apply_stalled_for: Option<Duration>,
    /// Whether the node has too much to apply to serve a request now: an entry has waited for
    /// `request_timeout`, or the node still applies its log after a restart or an absence. `None` in the
    /// status of a release that does not report it.
    #[serde(default)]
    pub is_behind: Option<bool>,
    /// The age of the last confirmed read, if only slow commands can delay it. This is public only for
    /// `raft-actor-admin`.
    #[doc(hidden)]
    #[serde(skip)]
    pub read_confirmed_ago: Option<Duration>,
    /// Whether the node has its turn for a snapshot, backup or digest of a large state, or waits for it.
    #[serde(default)]
    pub is_housekeeping: bool,
    /// Set if the storage still works, but needs attention: a file is damaged, or the disk is full. Contains
    /// the cause, and what to do about it.
    #[serde(default)]
    pub storage_warning: Option<String>,
    /// Whether the disk has no space for new entries. The node acknowledges none, and continues by itself
    /// when there is space. `storage_warning` contains the error.
    #[serde(default)]
    pub is_log_full: bool,
    /// Whether the last snapshot did not fit on the disk. The node keeps its log, and retries with backoff.
    #[serde(default)]
    pub snapshot_lacks_space: bool,
    /// Set if the state machine could not take, write or read back its last snapshot. Contains the reason.
    /// The node keeps its log, and retries with backoff.
    #[serde(default)]
    pub snapshot_error: Option<String>,
    /// Whether a snapshot is due, but the node has no snapshot storage or the state machine has no snapshots.
    #[serde(default)]
    pub needs_snapshots: bool,
    /// The leader tasks and the deliveries of an outbox that fail on this node, by name, each with its last
    /// error. The node retries them with backoff.
    #[serde(default)]
    pub failing_tasks: BTreeMap<String, String>,
    /// The waiting events of each outbox that has a delivery, by name. The numbers can be a second old.
    #[serde(default)]
    pub outboxes: BTreeMap<String, Backlog>,
    /// Whether a write through this node has met `idempotency_keys_max` within the last minute.
    #[serde(default)]
    pub lacks_room_for_keys: bool,
    /// The same for `idempotency_user_keys_max`.
    #[serde(default)]
    pub lacks_room_for_user_keys: bool,
    /// Whether this node leads, and a deadline of its state machine has stayed due for ten seconds.
    #[serde(default)]
    pub has_overdue_deadlines: bool,
    /// Whether slow calls of [`StateMachine::fire`](crate::StateMachine::fire) have recently taken a tenth of
    /// this node's time.
    #[serde(default)]
    pub is_fire_slow: bool,
    /// Whether the state is a store that has not switched from logging commands to logging rows.
    #[serde(default)]
    pub logs_commands: bool,
    /// The index of that switch, while the log has it.
    #[serde(skip)]
    pub(crate) switch: Option<LogIndex>,
    /// The last index at which another build has begun to record the results, since the node started.
    #[serde(skip)]
    pub(crate) build_change: Option<LogIndex>,
    /// Set if a read has taken a second or more within the last minute. Names the slowest one and its time.
    #[serde(default)]
    pub slow_read: Option<String>,
    /// Set if the node has refused requests within the last minute, because they would have waited for more
    /// than half of `request_timeout`. Names their kind and their cost.
    #[serde(default)]
    pub overload: Option<String>,
    /// The latest digests of the state since the node started, oldest first. [`Health`] compares them.
    #[serde(default)]
    pub digests: Vec<StateDigest>,
    /// Set if this follower's state differs from the leader's, so it serves only local reads. Contains the
    /// index of the comparison.
    #[serde(default)]
    pub differs_from_leader: Option<LogIndex>,
    /// Whether both had the same build then. This is public only for the admin routes.
    #[doc(hidden)]
    #[serde(skip)]
    pub differs_within_build: bool,
    /// Whether a member runs another build, or has done so since the last digest. This is public only for our
    /// other crates.
    #[doc(hidden)]
    #[serde(default)]
    pub compares_builds: bool,
    /// Set if the latest digest has failed. Contains the reason.
    #[serde(default)]
    pub digest_error: Option<String>,
    /// The addresses in use for this node and its peers. They differ from those in the member list after
    /// nodes have restarted at new addresses.
    #[serde(default)]
    pub addresses: BTreeMap<NodeId, String>,
    /// Set if another node rejects the messages of this node. Contains the reason, and what to do about it.
    /// The node keeps running, but can't take part in the cluster.
    pub refusal: Option<String>,
    /// Whether the reason for `refusal` is that the cluster knows this node with another data directory.
    #[serde(default)]
    pub is_disk_replaced: bool,
    /// The last node that has sent the reason for `refusal`. This is public only for the admin routes.
    #[doc(hidden)]
    #[serde(skip)]
    pub refused_by: Option<NodeId>,
    /// [`Config::self_repair`](crate::Config::self_repair).
    #[serde(default)]
    pub self_repair: bool,
    /// [`Config::drill`](crate::Config::drill).
    #[serde(default)]
    pub is_drill: bool,
    /// The learners with which this leader would replace a dead voter. See
    /// [`Config::voters`](crate::Config::voters).
    #[serde(default)]
    pub spares: BTreeSet<NodeId>,
    /// The nodes without data groups to which this leader of group 0 would give those of a dead node.
    #[serde(default)]
    pub vacant_nodes: BTreeSet<NodeId>,
    /// Why this leader does not take its next step of `self_repair`. The text continues "the leader waits".
    #[doc(hidden)]
    #[serde(default)]
    pub repair_waits: Option<String>,
    /// The peers that this leader has left behind for `voter_timeout`.
    #[serde(skip)]
    pub(crate) stuck_peers: BTreeSet<NodeId>,
    /// The members of data groups that this leader of group 0 would repair if those groups allowed it.
    #[serde(skip)]
    pub(crate) empty_peers: BTreeSet<NodeId>,
    /// How many voters the group should have, or 0 if the release does not report it.
    ///
    /// This is the number from [`MembershipChange::want_voters`](crate::MembershipChange::want_voters), or
    /// else [`Config::voters`](crate::Config::voters), or else the number that the group has. But a data
    /// group of a sharded cluster keeps its number when it loses voters. It raises the number when it gains
    /// enough voters to tolerate another failure. Each group but group 0 keeps its number in a
    /// [recovery](crate::node::recovery::ClusterRecovery).
    #[serde(default)]
    pub wanted_voters: u64,
    /// Set if this node can't decode or apply a command, or restore a snapshot that the leader has sent.
    /// Contains the reason, and what to do about it. The node keeps running with the data that it has.
    #[serde(default)]
    pub replication_error: Option<String>,
    /// Set for ten minutes after the node has overcome a failure of its state machine. Contains the index,
    /// the panic and the outcome. See [`Config::skip_panics`](crate::Config::skip_panics).
    #[serde(default)]
    pub recent_apply_failure: Option<String>,
    /// On the leader of a store, says why `fire`, a fill or a new version does not advance. Commands
    /// continue.
    #[serde(default)]
    pub store_problem: Option<String>,
    /// Whether the leader's state machine has failed or hangs. This is public only for `raft-actor-admin`.
    #[doc(hidden)]
    #[serde(skip)]
    pub is_group_waiting: bool,
    /// Whether the node still applies entries that it had applied before its restart, and needs no leader for
    /// that. This is public only for `raft-net-http`.
    #[doc(hidden)]
    #[serde(skip)]
    pub is_replaying: bool,
    /// Whether a restored or recovered cluster can't commit yet, because it raises its counters. This is
    /// public only for the admin routes.
    #[doc(hidden)]
    #[serde(default)]
    pub raises_counters: bool,
    /// Whether this leader waits at a command that a node has applied before. A skip would lose that write.
    #[serde(default)]
    pub(crate) was_failed_command_applied: bool,
    /// The methods that the node's storage, transport or runtime leaves out, such as `LogStorage::erase`.
    /// Each appears once the node has called it.
    #[serde(default)]
    pub missing_methods: BTreeSet<String>,
    /// This is public only for `raft-net-http`.
    #[doc(hidden)]
    #[serde(skip)]
    pub has_http_transport: bool,
    /// The error after which the node has stopped.
    pub failure: Option<String>,
}

/// The events that wait in an outbox. In a data group, this covers the outboxes of all its shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Backlog {
    /// The number of events.
    pub waiting: u64,
    /// How much of the capacity they use. With shards, the fullest outbox counts.
    pub full_percent: u64,
    /// How long this node has seen the oldest event wait. A restart or a move of its shard resets this.
    pub age: Duration,
    /// Whether an outbox is at least half full, and does not drain.
    #[serde(default)]
    pub(crate) is_congested: bool,
}

/// The leader's view of one other node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PeerStatus {
    /// The next entry to send.
    pub next_index: LogIndex,
    /// The last entry that is known to be on the peer's disk. Up to this entry, the logs of the peer and the
    /// leader are equal.
    pub match_index: LogIndex,
    /// How the leader sends entries to the peer.
    pub state: PeerState,
    /// Number of AppendEntries messages without a reply.
    pub inflight: u64,
    /// Whether the peer has lost entries that it had acknowledged. Such a peer does not vote until it has
    /// caught up.
    #[serde(default)]
    pub fenced: bool,
    /// Whether the peer has reported [`Status::is_behind`], or has owed a reply for `request_timeout`.
    #[serde(default)]
    pub(crate) is_behind: bool,
    /// The newest version of the application's commands that the peer can apply. 0 if the peer has not
    /// reported it in this term.
    #[serde(default)]
    pub version: u32,
    /// How many entries the peer is behind the leader.
    pub lag: u64,
    /// Time since the last message from the peer. `None` if no message has arrived in this term.
    pub last_contact: Option<Duration>,
    /// Progress of a snapshot that the peer is receiving: the bytes received so far, and the total.
    pub snapshot: Option<(u64, u64)>,
}

/// How a leader sends entries to a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum PeerState {
    /// The leader sends one AppendEntries message at a time, to find the last entry that both logs have in
    /// common.
    #[default]
    Probe,
    /// The leader keeps several AppendEntries messages in flight. This is the normal state.
    Replicate,
    /// The leader sends a snapshot, because its log no longer contains the entries that the peer needs (Raft
    /// §7).
    Snapshot,
}
