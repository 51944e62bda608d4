//! The messages between nodes, named as in the Raft paper.
//!
//! A message does not contain its sender. The sender is in the [`Envelope`].

#![allow(missing_docs, reason = "many names are self-explanatory")]

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use crate::model::extensions::Extensions;
use crate::model::{
    entry::{Entries, SnapshotMeta},
    error::WriteError,
    membership::{ChangeError, MembershipChange},
    types::{ClusterTime, GroupId, LogId, LogIndex, NodeId, SenderIdentity, Term},
};

/// A message with its sender and receiver. All Raft groups of two nodes share one connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    pub group: GroupId,
    pub from: NodeId,
    pub to: NodeId,
    /// Identifies the log and the cluster of the sender.
    pub identity: SenderIdentity,
    pub message: Message,
}

/// A message between two nodes.
///
/// The core handles most messages. Messages marked "between consensus actors" never reach the core.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Message {
    /// A candidate asks for a vote (Raft §5.2), or whether it would get one (thesis §9.6).
    RequestVote(RequestVote),
    RequestVoteReply(RequestVoteReply),
    /// A leader sends entries, or a heartbeat (Raft §5.3).
    AppendEntries(AppendEntries),
    AppendEntriesReply(AppendEntriesReply),
    /// A leader tells a witness which entries it can purge.
    ReplicatedIndex(ReplicatedIndex),
    /// A leader transfers leadership: the receiver starts an election immediately (thesis §3.10).
    TimeoutNow(TimeoutNow),
    /// A follower asks the leader for a read index (thesis §6.4).
    ReadIndex(ReadIndex),
    ReadIndexReply(ReadIndexReply),
    /// A node forwards writes of its clients to the leader. Between consensus actors.
    ForwardWrites(ForwardWrites),
    /// The results of forwarded writes, when all of them are known. Between consensus actors.
    ForwardWritesReply(ForwardWritesReply),
    /// A leader sends a chunk of its snapshot (Raft §7).
    InstallSnapshot(InstallSnapshot),
    InstallSnapshotReply(InstallSnapshotReply),
    /// A node sends its address to a node that may not know it yet. Between consensus actors.
    AnnounceAddress(AnnounceAddress),
    /// A node forwards a membership change to the leader. Between consensus actors.
    ForwardMembershipChange(ForwardMembershipChange),
    /// The result of a forwarded change. Between consensus actors.
    ForwardMembershipChangeReply(ForwardMembershipChangeReply),
    /// The sender rejects all messages of the receiver. Between consensus actors.
    IdentityMismatch(IdentityMismatch),
    /// A node forwards a request for a [shard](crate::shards) whose group it does not run.
    ShardRequest(ShardMessage),
    ShardReply(ShardMessage),
    /// A leader finds out whether a member can decode commands. Between consensus actors.
    CommandCheck(CommandCheck),
    /// Nodes take turns to work on a large state. Between consensus actors.
    Housekeeping(Housekeeping),
    /// All further messages. The receiver ignores those of a later release. The core handles those about
    /// failed commands, and the consensus actors the others.
    Extension(Extensions),
}

/// The RequestVote RPC of Raft Figure 2.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestVote {
    /// The candidate's term. In a pre-vote, this is the term in which the sender would be a candidate.
    pub term: Term,
    /// The last entry of the candidate's log (`lastLogTerm` and `lastLogIndex`).
    pub last_log_id: LogId,
    /// Whether this is a pre-vote. The receiver then keeps its term and its vote (thesis §9.6).
    pub pre_vote: bool,
    /// Whether the leader requested this election. If so, the receiver may vote although it still receives
    /// messages from the leader (thesis §3.10, §4.2.3).
    pub leadership_transfer: bool,
}

/// The results of the RequestVote RPC of Raft Figure 2.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestVoteReply {
    /// The voter's term. If the voter grants a pre-vote, this is the term of the request.
    pub term: Term,
    pub vote_granted: bool,
    /// Whether this answers a pre-vote.
    pub pre_vote: bool,
}

/// The AppendEntries RPC of Raft Figure 2. Without entries, it is a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppendEntries {
    /// The leader's term.
    pub term: Term,
    /// The entry before the new ones (`prevLogIndex` and `prevLogTerm`).
    pub prev_log_id: LogId,
    /// The new entries. They have consecutive indexes, starting with `prev_log_id.index + 1`.
    pub entries: Entries,
    /// The receiver may apply the entries through this one. It is at most the leader's commit index. Unlike
    /// `leaderCommit` in Figure 2, it normally ends at the last entry that the leader has applied if the
    /// cluster has [`skip_panics`](crate::Config::skip_panics), which is the default of a `Service`.
    pub leader_commit: LogIndex,
    /// The number of the latest round of heartbeats. The reply contains the same number. If a majority
    /// replies, the sender was still the leader when the round began (thesis §6.4).
    pub round: u64,
    /// Usually 0. If the receiver reports a shorter log than it has acknowledged in this term, this is the
    /// highest acknowledged index. If the receiver's log does not contain that entry, the receiver has lost
    /// data.
    pub match_index: LogIndex,
}

/// The results of the AppendEntries RPC of Raft Figure 2.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppendEntriesReply {
    /// The follower's term.
    pub term: Term,
    /// The round in the last AppendEntries message that the follower has received in this term.
    pub round: u64,
    /// Whether the follower is fenced: it has lost entries that it had acknowledged, and does not vote yet.
    pub fenced: bool,
    pub readiness: Readiness,
    pub outcome: AppendOutcome,
}

/// Entries or commands beyond this size go in further messages. A peer hears nothing until a message has
/// arrived whole, so on a slow link, a large one would cause an election.
pub(crate) const PART_BYTES: u64 = 32 << 10;

/// Says whether the state machine of a node can apply the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Readiness {
    /// The newest version of the application's commands that the node can apply.
    pub version: u32,
    /// Set if the node has lost its state. It then needs a snapshot that covers at least this entry.
    /// The highest possible index means that the state machine is blocked, and that no snapshot helps. The
    /// index before that one means that it works, but has much to apply. The next lower one means that its
    /// build can't read a part of the state.
    pub needs_snapshot: Option<LogIndex>,
}

impl Readiness {
    /// No snapshot covers this entry. So leaders of every release send none, and choose another successor.
    const BLOCKED: LogIndex = LogIndex(u64::MAX);
    /// Older leaders treat these two like `BLOCKED`.
    const BEHIND: LogIndex = LogIndex(u64::MAX - 1);
    const IMPAIRED: LogIndex = LogIndex(u64::MAX - 2);

    pub(crate) fn blocked(version: u32) -> Readiness {
        Readiness { version, needs_snapshot: Some(Readiness::BLOCKED) }
    }

    pub(crate) fn is_blocked(self) -> bool {
        self.needs_snapshot == Some(Readiness::BLOCKED)
    }

    pub(crate) fn behind(version: u32) -> Readiness {
        Readiness { version, needs_snapshot: Some(Readiness::BEHIND) }
    }

    pub(crate) fn is_behind(self) -> bool {
        self.needs_snapshot == Some(Readiness::BEHIND)
    }

    pub(crate) fn impaired(version: u32) -> Readiness {
        Readiness { version, needs_snapshot: Some(Readiness::IMPAIRED) }
    }

    pub(crate) fn is_impaired(self) -> bool {
        self.needs_snapshot == Some(Readiness::IMPAIRED)
    }
}

/// How a follower handled an AppendEntries message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppendOutcome {
    /// The follower's log equals the leader's up to `match_index`, and is flushed up to there.
    Matched {
        /// The follower has flushed its log up to this index. The leader has sent this entry or a later one
        /// in this term.
        match_index: LogIndex,
    },
    /// The follower does not have the entry `prev_log_id`.
    Conflict {
        /// The `prev_log_id` of the request.
        rejected: LogId,
        /// The follower's last entry whose index and term are at most those of `rejected`. The leader then
        /// looks in its own log for the last entry whose index and term are at most those of `hint`. This
        /// skips whole terms (Raft §5.3).
        hint: LogId,
    },
    /// The follower is in a later term than the sender. The field `term` of the reply contains the later
    /// term.
    StaleTerm,
}

/// All full voters have the log up to `index`. A witness keeps all later entries for them, because it has no
/// snapshot to send instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicatedIndex {
    /// The leader's term.
    pub term: Term,
    pub index: LogIndex,
}

/// The leader asks a follower to start an election immediately (thesis §3.10).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeoutNow {
    /// The leader's term.
    pub term: Term,
}

/// A follower asks for a read index: it must apply the log up to this index before it can serve the read
/// (thesis §6.4).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadIndex {
    /// The follower's term at a time after the read began. The leader relies on this to confirm the read.
    pub term: Term,
    pub id: ReadId,
}

/// The reply to [`ReadIndex`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadIndexReply {
    /// The sender's term.
    pub term: Term,
    /// The id from the request.
    pub id: ReadId,
    /// `None` if the sender is not the leader.
    pub read_index: Option<LogIndex>,
}

/// Identifies a read, or a batch of reads that started together. A node never uses the same id twice, not
/// even after a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ReadId(pub u64);

/// Writes that a node forwards to the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardWrites {
    /// Identifies the batch in the reply.
    pub id: u64,
    /// The encoded commands.
    pub commands: Vec<Bytes>,
}

/// The results of forwarded writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardWritesReply {
    /// The id from the request.
    pub id: u64,
    /// One result per command, in the same order: the log ID and the encoded output, or an error.
    pub results: Vec<Result<(LogId, Bytes), WriteError>>,
}

/// The InstallSnapshot RPC of Raft Figure 13. Without `data`, the message asks how much of the snapshot the
/// follower has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstallSnapshot {
    /// The leader's term.
    pub term: Term,
    pub snapshot: SnapshotMeta,
    /// Where `data` begins in the snapshot, in bytes.
    pub offset: u64,
    pub data: Bytes,
    /// Whether this is the last chunk.
    pub done: bool,
}

/// The results of the InstallSnapshot RPC of Raft Figure 13.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstallSnapshotReply {
    /// The follower's term.
    pub term: Term,
    /// The [`SnapshotMeta::id`] from the request.
    pub snapshot_id: u64,
    /// The number of bytes that the follower has. The leader continues from here.
    pub next_offset: u64,
    /// Whether the follower has everything that the snapshot covers on disk. If so, it needs no more chunks.
    pub installed: bool,
}

/// The address of the sender.
///
/// Each connection carries messages in one direction only. So if a node receives a request from an unknown
/// node, it needs the sender's address for the reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnnounceAddress {
    /// The address, in the format of the transport.
    pub address: String,
}

/// A membership change that a node forwards to the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardMembershipChange {
    /// Identifies the change in the reply.
    pub id: u64,
    pub change: MembershipChange,
}

/// The result of a forwarded change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardMembershipChangeReply {
    /// The id from the request.
    pub id: u64,
    /// The entry that contains the new members, or an error.
    pub result: Result<LogId, ChangeError>,
}

/// A request for a shard, or its reply. These messages reach neither the core nor the actors.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardMessage {
    /// A reply has the id of its request.
    pub id: u64,
    pub body: Bytes,
}

/// Checks commands before they enter the log. Only a node whose state machine uses MessagePack asks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum CommandCheck {
    /// Without commands, this asks only for the build.
    Request { id: u64, commands: Vec<Bytes> },
    Response {
        /// The id from the request.
        id: u64,
        /// Identifies the sender's executable.
        build: u64,
        /// The position of each command that the sender cannot decode, with the cause.
        objections: Vec<(u32, String)>,
    },
}

/// Arranges the turns for snapshots, backups and digests. Only a node with a large state sends these.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Housekeeping {
    /// A follower asks for its turn. The leader responds with `Grant` or `Wait`.
    Request,
    Grant,
    Wait,
    /// The turn of the sender continues.
    Busy,
    Done,
    /// Like `Done`, from a node that has given up leadership for its turn, and wants it back.
    Reclaim,
    /// The sender computes a digest of the entries before this time, and asks the receiver to do the same.
    Digest(ClusterTime),
}

/// Why a node rejects all messages of another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum IdentityMismatch {
    /// The node's data directory is not the one that the cluster has recorded for this node. So the node has
    /// forgotten its vote and the entries that it acknowledged.
    /// What to do: Remove the node from the cluster. Start it with an empty data directory so that it joins,
    /// and add it again.
    #[error(
        "this data directory is not the one that node {node} had in the cluster, so the other nodes reject \
         its messages; remove node {node} from the cluster, start it with an empty data directory so that it \
         joins, and add it again"
    )]
    ReplacedDisk {
        /// The node whose messages are rejected.
        node: NodeId,
    },
    /// The clusters of the two nodes were started with different initial members or from different backups,
    /// or one of these clusters has been recovered from a single node.
    /// What to do: Find out which cluster is the right one. Start the node of the wrong cluster with an empty
    /// data directory so that it joins the right one, and add it there.
    #[error(
        "node {node} was started with different initial members than node {refused_by}, or they did not \
         restore the same backup, or one of their clusters has been recovered from a single node; if node \
         {refused_by} belongs to the right cluster, remove node {node} there if it is a member, start node \
         {node} with an empty data directory and `join`, and add it with `raftctl member add`"
    )]
    DifferentCluster {
        /// The node whose messages are rejected.
        node: NodeId,
        /// The node that rejects them.
        refused_by: NodeId,
    },
}

impl Message {
    /// Returns whether the message is addressed to a whole process instead of one of its groups.
    pub(crate) fn is_for_process(&self) -> bool {
        matches!(self, Message::ShardRequest(_) | Message::ShardReply(_))
    }

    /// Returns the term of the message, or `None` for messages between consensus actors.
    pub fn term(&self) -> Option<Term> {
        match self {
            Message::RequestVote(message) => Some(message.term),
            Message::RequestVoteReply(message) => Some(message.term),
            Message::AppendEntries(message) => Some(message.term),
            Message::AppendEntriesReply(message) => Some(message.term),
            Message::ReplicatedIndex(message) => Some(message.term),
            Message::TimeoutNow(message) => Some(message.term),
            Message::ReadIndex(message) => Some(message.term),
            Message::ReadIndexReply(message) => Some(message.term),
            Message::InstallSnapshot(message) => Some(message.term),
            Message::InstallSnapshotReply(message) => Some(message.term),
            _ => None,
        }
    }

    /// Returns the size that counts for queues: the size of the content plus 64 bytes.
    pub fn size_bytes(&self) -> u64 {
        64 + match self {
            Message::AppendEntries(append) => append.entries.size_bytes(),
            Message::InstallSnapshot(install) => install.data.len() as u64,
            Message::ForwardWrites(ForwardWrites { commands, .. })
            | Message::CommandCheck(CommandCheck::Request { commands, .. }) => {
                commands.iter().map(|c| 16 + c.len() as u64).sum()
            }
            Message::ForwardWritesReply(reply) => reply
                .results
                .iter()
                .map(|r| 32 + r.as_ref().map_or(0, |(_, output)| output.len() as u64))
                .sum(),
            Message::ShardRequest(message) | Message::ShardReply(message) => message.body.len() as u64,
            Message::Extension(extensions) => extensions.size_bytes(),
            _ => 0,
        }
    }
}
