//! The interface of the core: the inputs that it receives and the effects that it returns.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::{
    entry::{Entries, LogWrite, SnapshotMeta},
    membership::{ChangeError, Membership, MembershipChange, TransferError, decision::ApplyFailure},
    message::{IdentityMismatch, Message, ReadId},
    receipt::{EntryResult, Mismatch},
    types::{ClusterTime, GroupId, LogId, LogIndex, NodeId, Role, SenderIdentity, Term, Time},
};

/// An event that the caller passes to [`Raft::step`](crate::core::Raft::step).
///
/// The same input always has the same effects if the state of the core and the time are the same.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum Input {
    /// Time has passed, but nothing else has happened. Pass this input to the core when
    /// [`Raft::deadline`](crate::core::Raft::deadline) has passed.
    Tick,
    /// A message arrived from another node.
    Receive {
        /// The sender, as verified by the transport.
        from: NodeId,
        /// Identifies the sender's log and its cluster. The core accepts a sender whose identity is unknown,
        /// which is the default value.
        identity: SenderIdentity,
        message: Message,
    },
    /// Clients want to write. The core answers in the same step, with [`Effect::Proposed`] or
    /// [`Effect::ProposalRefused`].
    Propose {
        /// The encoded commands, in the order in which the state machine will apply them.
        commands: Vec<Bytes>,
    },
    /// Clients want a linearizable read. The core answers with [`Effect::ReadReady`] or
    /// [`Effect::ReadFailed`].
    Read {
        /// Identifies this batch of reads in the answer.
        id: ReadId,
    },
    /// Like [`Input::Read`], but a leader with a valid lease answers immediately (thesis §6.4.1).
    LeaseRead {
        /// Identifies this batch of reads in the answer.
        id: ReadId,
    },
    /// Clients want a read that may be stale by up to `bound`. If the core knows no read index that is recent
    /// enough, it handles this like [`Input::Read`].
    ReadWithin {
        /// Identifies this batch of reads in the answer.
        id: ReadId,
        /// The maximum age of the data.
        bound: Duration,
    },
    /// Transfer leadership to another node. The core answers with [`Effect::TransferEnded`].
    Transfer {
        /// The next leader. If it is `None`, the core chooses the voter with the most complete log.
        to: Option<NodeId>,
    },
    /// Change the members. The core answers with [`Effect::MembershipChanged`] or
    /// [`Effect::MembershipRefused`].
    ChangeMembership {
        /// Identifies the change in the answer.
        id: u64,
        change: MembershipChange,
    },
    /// Start an election now, without waiting for the election timeout. If leases are enabled, the core
    /// ignores this while it receives messages from a leader.
    StartElection,
    /// A write is flushed to this node's disk, and so are all writes before it.
    Flushed {
        /// The [`LogWrite::sequence`] of the write.
        sequence: u64,
    },
    /// The state machine has applied all entries up to `index`.
    Applied { index: LogIndex },
    /// The state machine has something to do at this time of the cluster, or nothing if `at` is `None`. It
    /// acts when it applies the next entry with this time or a later one. If no such entry comes, the leader
    /// appends one. This replaces the previous deadline.
    Deadline { at: Option<ClusterTime> },
    /// Entries that [`Effect::ReadLog`] asked for.
    LogRead {
        /// The reader from the effect.
        reader: LogReader,
        /// At least one entry. The entries are consecutive and begin at the requested index.
        entries: Entries,
    },
    /// The connection to a peer broke, so messages to it may be lost.
    PeerDisconnected { peer: NodeId },
    /// The process of a peer is gone: it closed its connection, and nothing listens at its address.
    PeerExited { peer: NodeId },
    /// The application wants a snapshot now. The core answers with [`Effect::TakeSnapshot`] or
    /// [`Effect::SnapshotRefused`].
    TakeSnapshot,
    /// The snapshot that [`Effect::TakeSnapshot`] asked for is on disk.
    SnapshotTaken { snapshot: SnapshotMeta },
    /// The state machine does not support snapshots.
    SnapshotNotTaken,
    /// The snapshot for an [`Effect::SendSnapshot`] no longer exists, or is damaged.
    SnapshotGone {
        /// The [`SnapshotMeta::id`] of the snapshot.
        id: u64,
    },
    /// The result of an [`Effect::StoreSnapshotChunk`]. If the chunk was not stored, `next_offset` is
    /// unchanged.
    SnapshotChunkStored {
        /// The [`SnapshotMeta::id`] of the snapshot.
        id: u64,
        /// The number of bytes received so far, without gaps.
        next_offset: u64,
    },
    /// The snapshot of an [`Effect::FinishSnapshot`] is complete and on disk.
    SnapshotReceived {
        /// The [`SnapshotMeta::id`] of the snapshot.
        id: u64,
    },
    /// The beginning of the log is deleted, and this change is on disk.
    Purged {
        /// The value from [`Effect::Purge`].
        through: LogId,
    },
    /// The state machine has restored the snapshot of an [`Effect::RestoreSnapshot`]. The node has also
    /// adopted the snapshot as its own, so it restores the same snapshot after a restart.
    SnapshotRestored {
        /// The [`SnapshotMeta::id`] of the snapshot.
        id: u64,
    },
    /// The state machine could not restore the snapshot of an [`Effect::RestoreSnapshot`]. It has kept its
    /// previous state, and the snapshot is deleted.
    SnapshotRejected {
        /// The [`SnapshotMeta::id`] of the snapshot.
        id: u64,
    },
    /// The snapshot of an [`Effect::TakeFullSnapshot`] could not be written. The core tries again later.
    FullSnapshotFailed,
    /// The state machine has work, but has made no progress since this time. Report this after three eighths
    /// of `request_timeout`.
    ApplyBlocked { since: Time },
    /// The state machine makes progress again after an [`Input::ApplyBlocked`].
    ApplyResumed,
    /// The latest snapshot is damaged or missing. The core replaces it if it can. Repeat this input while the
    /// damage exists.
    SnapshotDamaged,
    /// The log is damaged at or before this entry. The core takes a snapshot and purges these entries if it
    /// can. Repeat this input while the damage exists.
    LogDamaged { through: LogIndex },
    /// The snapshot of an [`Effect::SkipIndexes`] is durable.
    IndexesSkipped {
        /// `None` if the state machine has no snapshots.
        snapshot: Option<SnapshotMeta>,
    },
    /// The state machine could not take, write or read back the snapshot of an [`Effect::TakeSnapshot`] or an
    /// [`Effect::TakeFullSnapshot`]. The core retries with backoff.
    SnapshotFailed { reason: String },
    /// The other groups of this process are sending `count` snapshots. All transfers share
    /// `snapshot_bytes_per_second`.
    OtherTransfers { count: u64 },
    /// The disk has no space for the pending writes, or has space again. Keep repeating the writes in the
    /// meantime.
    LogFull { is_full: bool },
    /// The current space on the disk of the log. The core uses it to compact the log in time.
    FreeSpace {
        free_bytes: u64,
        /// The space that a purge of all entries would free.
        log_bytes: u64,
    },
    /// The disk has no space for the snapshot of an [`Effect::TakeSnapshot`]. The core retries with backoff.
    SnapshotLacksSpace,
    /// The disk has no space for the snapshot of an [`Effect::StoreSnapshotChunk`] or an
    /// [`Effect::FinishSnapshot`]. The core refuses snapshots for a while.
    SnapshotNotStored {
        /// The [`SnapshotMeta::id`] of the snapshot.
        id: u64,
    },
    /// Like [`Input::Transfer`], but the leader first applies its whole log, so that every client learns the
    /// outcome of its write. The core ignores this unless it leads a healthy cluster.
    #[doc(hidden)]
    PlannedTransfer { to: NodeId },
    /// The state machine pauses for the work on a large state, or has caught up after it. A busy node
    /// declines leadership, and is the last to start an election.
    Housekeeping { is_busy: bool },
    /// A follower reports that it works on a large state. So it declines leadership, but does not hang.
    PeerBusy { peer: NodeId },
    /// The snapshot of an [`Effect::TakeSnapshot`] waits for this node's turn, and takes no space yet.
    SnapshotDeferred,
    /// The deferred snapshot begins. It also covers the entries that were applied while it waited.
    SnapshotResumed,
    /// The deferred snapshot is cancelled, because the state is about to be replaced.
    SnapshotWithdrawn,
    /// The groups of a sharded cluster have agreed on this version of the application's commands.
    ClusterVersion { version: u32 },
    /// Whether this build can't read a part of its state. An impaired node declines leadership, and gives it
    /// away.
    Impaired { is_impaired: bool },
    /// The first entry of an [`Effect::ReadLog`] is damaged. The core handles this like
    /// [`Input::LogDamaged`], and reads the entry again from time to time.
    LogUnreadable { reader: LogReader, index: LogIndex },
    /// The state machine has failed on an entry. It rebuilds the state before that entry, and waits there.
    #[doc(hidden)]
    ApplyFailed { failure: ApplyFailure },
    /// That rebuild no longer needs the snapshot and the log. It was slow if a new snapshot would pay.
    #[doc(hidden)]
    StateRebuilt { was_slow: bool },
    /// The database of the state machine is damaged. The state machine drops all entries until a restore.
    #[doc(hidden)]
    StateLost,
    /// An operator skips the failed command at `index`. The core answers as for [`Input::ChangeMembership`].
    #[doc(hidden)]
    SkipCommand { id: u64, index: LogIndex },
    /// This node is about to stop, so a spare should take its vote. Repeat this until the node stops.
    #[doc(hidden)]
    Stopping,
    /// These nodes run the data groups of a sharded cluster.
    #[doc(hidden)]
    DataNodes { nodes: BTreeSet<NodeId> },
    /// No data group needs the former disk of this node, which has returned empty.
    #[doc(hidden)]
    AllowRepair { node: NodeId },
    /// This node can't stop until these nodes have successors. Repeat this while it waits.
    #[doc(hidden)]
    Absent { nodes: BTreeSet<NodeId> },
    /// These nodes have made no progress in a data group for `voter_timeout`. Repeat this while it is true.
    #[doc(hidden)]
    Stuck { nodes: BTreeMap<NodeId, GroupId> },
    /// The node `new` succeeds `old` in this data group. Repeat this until `old` has left.
    #[doc(hidden)]
    TakeOver { old: NodeId, new: NodeId, address: String },
    /// The entries up to this one must leave the log as soon as a snapshot covers them.
    #[doc(hidden)]
    DropTrailing { through: LogIndex },
    /// This leader is about to stop, and has found no successor.
    #[doc(hidden)]
    StepDown,
    /// The state machine has begun no entry after `index`. With `skip_panics`, this precedes each request of
    /// a follower for a read index, and is at least as recent.
    #[doc(hidden)]
    ApplyBegun { index: LogIndex },
    /// A follower has forwarded writes. On a slow link, its replies wait behind them.
    #[doc(hidden)]
    Forwarded { peer: NodeId },
    /// If this node is empty, it stores the first entry of a new cluster with these members.
    #[doc(hidden)]
    FoundCluster { members: Box<Membership> },
    /// The same for a cluster that begins with a snapshot, which the storage has received.
    #[doc(hidden)]
    FoundClusterFrom { snapshot: SnapshotMeta },
    /// The log archive has the entries up to this one.
    #[doc(hidden)]
    Archived { through: LogIndex },
    /// The files of the log take this much space. Only a node with an archive reports it.
    #[doc(hidden)]
    LogSize { bytes: u64 },
    /// The hashes of applied entries, after [`Effect::RecordResults`]. This precedes [`Input::Applied`].
    #[doc(hidden)]
    Results { results: Vec<EntryResult> },
    /// The leader must record the results of its current entries without delay.
    #[doc(hidden)]
    ReceiptWanted,
    /// The state machine has computed another result than that of an [`Effect::ExpectResults`].
    #[doc(hidden)]
    ResultDiffers { mismatch: Mismatch },
    /// The executed entries of a run that has begun at `time`, when the log ended at `after`. The core
    /// answers in the same step, with [`Effect::RunEnded`].
    #[doc(hidden)]
    AppendRun { after: LogId, time: ClusterTime, entries: Vec<Bytes> },
}

/// Something to do. Carry out effects in the order in which the core returns them.
///
/// Each effect can be carried out immediately. In particular, the core returns a message only after
/// everything that the message promises has been flushed. Until [`Input::Flushed`] arrives, the core holds
/// the message back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum Effect {
    /// Write to the log, flush, and report [`Input::Flushed`]. The core accepts other inputs in the meantime.
    /// This is not a client's write: that is [`Input::Propose`].
    Write(LogWrite),
    /// Send a message. It may get lost.
    Send { to: NodeId, message: Message },
    /// Read entries from the log, and report [`Input::LogRead`].
    ReadLog {
        /// Return this value in the input.
        reader: LogReader,
        /// The first entry to read.
        first: LogIndex,
        /// The last entry to read.
        last: LogIndex,
        /// Stop before the entries exceed this size, but return at least one.
        bytes_max: u64,
    },
    /// Apply these committed entries in order, and report [`Input::Applied`]. Each entry is in exactly one
    /// such effect.
    Apply(Entries),
    /// The commands of the oldest unanswered [`Input::Propose`] are in the log. They are not committed yet.
    Proposed {
        /// The log ID of the first command. The others follow directly.
        first: LogId,
        /// The number of commands.
        count: u64,
    },
    /// All commands of the oldest unanswered [`Input::Propose`] were rejected, because this node is not the
    /// leader or is transferring leadership.
    ProposalRefused {
        /// The leader, if this node knows it.
        leader: Option<NodeId>,
        /// The commands from the input, so that the caller does not need to keep a copy.
        commands: Vec<Bytes>,
    },
    /// These reads may run as soon as the state machine has applied `read_index`.
    ReadReady { ids: Vec<ReadId>, read_index: LogIndex },
    /// These reads failed: no leader has confirmed them.
    ReadFailed { ids: Vec<ReadId> },
    /// The role, term or leader has changed. If this node was the leader, the outcome of all its proposals
    /// that are not applied yet is now unknown.
    RoleChanged {
        /// The new role.
        role: Role,
        /// The new term.
        term: Term,
        /// The new leader, if this node knows it.
        leader: Option<NodeId>,
    },
    /// Take a snapshot of the applied state, and report [`Input::SnapshotTaken`] or
    /// [`Input::SnapshotNotTaken`]. The core accepts writes in the meantime.
    TakeSnapshot,
    /// Like [`Effect::TakeSnapshot`], but the snapshot must contain the state, because a peer needs it. The
    /// latest snapshot has none, because the state machine stores its state itself. Report
    /// [`Input::FullSnapshotFailed`] if it can't be written.
    TakeFullSnapshot,
    /// No snapshot can be taken now. This answers [`Input::TakeSnapshot`].
    SnapshotRefused,
    /// Delete the beginning of the log, up to and including `through`, and report [`Input::Purged`]. Carry
    /// this out after all earlier writes and before all later ones.
    Purge {
        /// The last entry to delete. If this entry is beyond the end of the log, the log becomes empty, and
        /// continues after `through`.
        through: LogId,
    },
    /// Read a chunk of a snapshot and send it in an InstallSnapshot message, which may get lost. If the
    /// snapshot no longer exists, report [`Input::SnapshotGone`].
    SendSnapshot {
        to: NodeId,
        /// The term to put into the message.
        term: Term,
        snapshot: SnapshotMeta,
        /// Where the chunk begins, in bytes.
        offset: u64,
        /// The maximum size of the chunk. With 0, the message contains no data and only asks how much the
        /// peer has received.
        bytes_max: u64,
    },
    /// These snapshots are still being sent. Delete all others except the newest.
    RetainSnapshots {
        /// The [`SnapshotMeta::id`] of each snapshot.
        ids: Vec<u64>,
    },
    /// Store a chunk of the leader's snapshot, and report [`Input::SnapshotChunkStored`].
    StoreSnapshotChunk {
        snapshot: SnapshotMeta,
        /// Where the chunk begins, in bytes.
        offset: u64,
        data: Bytes,
    },
    /// All chunks of this snapshot are stored. Flush it, and report [`Input::SnapshotReceived`].
    FinishSnapshot { snapshot: SnapshotMeta },
    /// Replace the whole state of the state machine with this snapshot, after all earlier [`Effect::Apply`].
    /// Report [`Input::SnapshotRestored`] or [`Input::SnapshotRejected`].
    RestoreSnapshot { snapshot: SnapshotMeta },
    /// The membership change is complete and committed, or there was nothing to change.
    MembershipChanged {
        /// The id from [`Input::ChangeMembership`].
        id: u64,
        /// The entry that contains the new members.
        log_id: LogId,
    },
    /// The members were not changed. After [`ChangeError::Unknown`], the change may still take effect.
    MembershipRefused {
        /// The id from [`Input::ChangeMembership`].
        id: u64,
        reason: ChangeError,
    },
    /// This node now exchanges messages with these peers: all other members, and for a while also removed
    /// members, so that they learn of their removal. This effect comes before any message to a new peer.
    PeersChanged {
        /// The addresses of all peers.
        peers: BTreeMap<NodeId, String>,
    },
    /// This node rejects the messages of a peer. The core repeats this effect from time to time while the
    /// peer keeps sending.
    PeerRejected { peer: NodeId, reason: IdentityMismatch },
    /// The disk has lost entries that this node had acknowledged. The node has moved to the next term. This
    /// makes the leader step down, and the next leader sends the missing entries.
    EntriesLost {
        /// The leader that remembers the acknowledgement.
        leader: NodeId,
        /// The highest index that the node had acknowledged.
        acknowledged: LogIndex,
        /// Whether the node is fenced: it does not vote until its log is complete again. This is `false` if
        /// the node has led or acknowledged entries since its start. The node then knows its log, and the
        /// leader is wrong or outdated.
        fenced: bool,
    },
    /// A follower reports that it has lost entries that it had acknowledged. The core returns this effect
    /// once per follower and term.
    PeerFenced { peer: NodeId },
    /// The log is complete again: it contains an entry of a later term than `fence`. From now on, this node
    /// votes and starts elections.
    FenceLifted {
        /// The previous value of [`Raft::fence`](crate::core::Raft::fence).
        fence: Term,
    },
    /// A leadership transfer has ended.
    TransferEnded {
        /// `Ok` if this node is no longer the leader. After an error, this node usually continues to lead.
        outcome: Result<(), TransferError>,
    },
    /// Store the current state as a full snapshot that ends at `last`, far beyond the log. Then report
    /// [`Input::IndexesSkipped`]. Only a node of a restored or recovered cluster does this, once.
    SkipIndexes { last: LogId },
    /// The node has taken a step of [`Config::self_repair`](crate::Config::self_repair). The text begins with
    /// a verb, and gives the reason.
    SelfRepair { action: String },
    /// The state machine must skip the command at `index`, as the membership at `decided_at` says.
    #[doc(hidden)]
    SkipCommand { index: LogIndex, decided_at: LogIndex },
    /// Report [`Input::Results`] for the entries of this term.
    #[doc(hidden)]
    RecordResults { term: Term },
    /// Another build has recorded these results, which the state machine must reproduce.
    #[doc(hidden)]
    ExpectResults { results: Vec<EntryResult> },
    /// Whether all entries of an [`Input::AppendRun`] are in the log. Otherwise, none is.
    #[doc(hidden)]
    RunEnded { is_accepted: bool },
}

/// Why a node reads old entries from its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum LogReader {
    /// To send them to a peer that is far behind.
    Peer {
        peer: NodeId,
        /// The term in which this node leads. In a later term, the entries are no longer needed.
        term: Term,
    },
    /// To apply them.
    Applier,
}

/// Effects in the order in which to carry them out.
pub type Effects = Vec<Effect>;
