//! Every message that an actor can receive. So this page shows how the actors work together.

mod output;
mod read;
mod waiter;

use std::{any::Any, collections::VecDeque, sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::sync::oneshot;

pub use self::read::Consistency;
pub(crate) use self::{
    output::{AnyOutput, Pending, Reply},
    read::{Condition, Read, Reader, Veto, downcast},
    waiter::{EntryWaiter, ReceivedWrite, Waiter},
};
use super::expected_disk::ExpectedDisk;
use crate::{
    actors::events::Subscriber,
    codec::digest::FieldSums,
    core::{Input, LogReader, Unarchived},
    environment::{
        runtime::{Slot, Slots, Watch, mailbox::Addr},
        storage::{Erasure, Findings, StorageError},
    },
    model::{
        entry::{Entries, LogWrite, SnapshotMeta, SnapshotView},
        error::{DigestError, SnapshotError},
        membership::{
            ChangeError, MembershipChange, TransferError,
            decision::{ApplyFailure, Decision},
        },
        message::{Envelope, IdentityMismatch, Message},
        meters::Meters,
        receipt::{EntryResult, Mismatch},
        status::{StateDigest, Status},
        types::{ClusterTime, LogId, LogIndex, NodeId, SenderIdentity, Term, Time},
    },
    state::state_machine::{
        DatabaseMonitor, SharedMonitor,
        execution::{RunOrder, RunResult},
    },
};

/// The consensus actor runs the core, and keeps track of the clients that wait for something.
pub(crate) enum ToConsensus {
    // From the clients of this node:
    Write {
        command: Bytes,
        /// The version that introduced the command.
        since: u32,
        waiter: Waiter,
    },
    /// A write of a task that runs while this node leads. It enters the log in this term, or not at all.
    WriteInTerm {
        term: Term,
        command: Bytes,
        since: u32,
        waiter: Waiter,
    },
    /// A write that must fail, because this node cannot decode its own encoding of the command.
    Undecodable {
        reason: String,
        waiter: Waiter,
    },
    Read(Read),
    ChangeMembership {
        change: MembershipChange,
        reply: oneshot::Sender<ChangeResult>,
    },
    SkipCommand {
        index: LogIndex,
        reply: oneshot::Sender<ChangeResult>,
    },
    /// The reply arrives when this node has stopped leading, or when the transfer has failed.
    TransferLeadership {
        to: Option<NodeId>,
        reply: oneshot::Sender<Result<(), TransferError>>,
    },
    /// An input that founds a cluster. Gets a reply only if the node refuses it or its snapshot.
    Found {
        input: Box<Input>,
        refusal: oneshot::Sender<String>,
    },
    TakeSnapshot {
        reply: oneshot::Sender<Result<SnapshotMeta, SnapshotError>>,
    },
    /// Compute a digest of the entries before this time.
    Digest {
        time: ClusterTime,
        reply: DigestReply,
    },
    /// Read applied entries for the archive. A reply that would be empty is dropped.
    ReadApplied {
        after: LogIndex,
        bytes_max: u64,
        range: oneshot::Sender<Unarchived>,
        entries: oneshot::Sender<Result<Entries, String>>,
    },
    Status(oneshot::Sender<Status>),
    Meters(oneshot::Sender<Meters>),
    Subscribe(Subscriber),
    /// Report here whether this node leads: see `Raft::leading_term`.
    WatchLeadership(Watch<Option<Term>>),
    /// The version of the application that all groups of a sharded cluster use.
    ClusterVersion(u32),
    /// The state machine reports an [`Impairment`] here. Sent at the start, and after each change.
    Impairment(ImpairmentWatch),
    /// Finish the writes in progress, transfer leadership, and stop the node.
    Shutdown,

    // From other nodes:
    Deliver(Vec<Envelope>),

    // From the other actors:
    /// The deadline of the election timer has passed. The core may have postponed its own deadline since.
    ElectionTimeout,
    /// See `Input::Flushed`.
    Flushed {
        sequence: u64,
    },
    /// See `Input::Applied`.
    Applied {
        index: LogIndex,
        /// See `Input::Results`.
        results: Vec<EntryResult>,
        /// The time that the state machine has spent on the entries since the last report.
        took: Duration,
    },
    /// The result of a `ToApplier::Execute`, and how long it took.
    Executed(Result<Box<RunResult>, RunFailure>, Duration),
    /// The applier has refused reads for overload. `cost` is the recent time per read.
    ReadsRefused {
        cost: Duration,
    },
    /// The state machine has applied an entry with another result than the recorded one, and can't undo it.
    ResultDiffers(Mismatch),
    /// See `Input::ApplyFailed`. The reply is that of `Raft::rebuild_sources`.
    ApplyFailed {
        failure: Box<ApplyFailure>,
        /// Set if the failure is another result than the recorded one.
        mismatch: Option<Mismatch>,
        reply: oneshot::Sender<(Option<SnapshotMeta>, Vec<Decision>)>,
    },
    /// Something else that the core has to know. Boxed because inputs are large.
    Input(Box<Input>),
    /// `replicator` is the number of the sender. A stopped one can still report after its successor.
    Connection {
        peer: NodeId,
        replicator: u64,
        change: ConnectionChange,
    },
    /// The peer does not accept a connection at the address of a `ToReplicator::Probe`.
    ProbeFailed {
        peer: NodeId,
        address: String,
    },
    /// Another part of the process has acted by itself. The text becomes an event.
    Report(String),
    /// The peer refuses the connection, because this node is not a member of its cluster.
    NotAMember {
        peer: NodeId,
    },
    /// The replicator has dropped this message with forwarded writes before it sent any of them.
    WritesNotForwarded {
        id: u64,
    },
    /// The state machine could not restore a snapshot from the leader, and has kept its state.
    SnapshotRejected {
        snapshot: Box<SnapshotMeta>,
        reason: String,
    },
    /// The log has no space because of this error, or has space again.
    LogFull(Option<String>),
    /// A read has found that this entry is damaged.
    LogUnreadable {
        reader: LogReader,
        index: LogIndex,
        reason: Box<str>,
    },
    /// A snapshot does not fit on the disk.
    NoSpaceForSnapshot {
        /// Set if the snapshot is the leader's.
        received: Option<Box<SnapshotMeta>>,
        reason: String,
    },
    /// The other groups of the process leave room for the snapshot that waits.
    SnapshotSlot(Slot),
    /// The result of a `Job::Digest`, and how long it took.
    Digested(Result<StateDigest, DigestError>, Option<FieldSums>, Duration),
    /// See [`IfLarge`].
    Deferred(Job),
    Paused,
    Resumed,
    /// A storage has a problem, no longer has one, or reports its free space.
    Scrubbed(Scrubbed, Box<Findings>),
    /// The problems of the database have changed.
    Database(Box<DatabaseProblems>),
    /// See `Input::StateLost`.
    DatabaseDamaged {
        reason: String,
    },
    /// An actor has failed, so the node must stop at once.
    Failed {
        reason: String,
    },
}

impl From<Input> for ToConsensus {
    fn from(input: Input) -> ToConsensus {
        ToConsensus::Input(Box::new(input))
    }
}

/// Why the applier has discarded a run.
pub(crate) enum RunFailure {
    Damaged,
    /// The declarations of this build do not fit the state.
    Unfit(String),
}

/// What a client learns of a failed database. The cause can quote paths.
pub(crate) const DAMAGED_DATABASE: &str = "this node cannot read its database; use another node";

/// The problems of a database that works.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct DatabaseProblems {
    pub(crate) warning: Option<String>,
    pub(crate) lack_of_space: Option<String>,
    pub(crate) is_impaired: bool,
}

impl DatabaseProblems {
    pub(crate) fn of(monitor: &dyn DatabaseMonitor) -> DatabaseProblems {
        DatabaseProblems {
            warning: monitor.warning(),
            lack_of_space: monitor.lack_of_space(),
            is_impaired: monitor.is_impaired(),
        }
    }
}

/// The election timer waits for the election deadline. It reports `ElectionTimeout`.
pub(crate) enum ToElectionTimer {
    /// Fire once at this time, instead of the previous one.
    Arm {
        deadline: Time,
    },
    Stop,
}

/// The log store writes and reads the log. It reports `Flushed`, `LogFull`, `LogUnreadable`,
/// `Input::LogRead` and `Input::Purged`.
pub(crate) enum ToLogStore {
    Write(LogWrite),
    Read {
        reader: LogReader,
        first: LogIndex,
        last: LogIndex,
        /// The maximum total size of the entries. The first entry is returned even if it is larger.
        bytes_max: u64,
    },
    /// Like `Read`, for the archive, and for the applier while it rebuilds its state.
    Replay {
        first: LogIndex,
        last: LogIndex,
        bytes_max: u64,
        reply: oneshot::Sender<Result<Entries, String>>,
    },
    /// Delete all entries up to and including this one.
    Purge(LogId),
    /// See `LogStorage::record_handover`.
    RecordHandover(Vec<u8>),
    /// See `LogStorage::record_applied`.
    RecordApplied(LogId),
    /// See `LogStorage::erase`.
    Erase(Erasure, oneshot::Sender<Result<bool, StorageError>>),
    Stop,
}

/// A part of the state that this build can't read. The node applies the rest of the log.
pub(crate) struct Impairment {
    /// The cause and the remedy, for the status.
    pub(crate) reason: String,
    /// Returns whether an encoded command needs that part.
    pub(crate) affects: Box<dyn Fn(&Bytes) -> bool + Send + Sync>,
}

pub(crate) type ImpairmentWatch = Arc<Watch<Option<Arc<Impairment>>>>;

/// The applier owns the state machine. It reports `Applied`, `Input::SnapshotNotTaken`, `SnapshotFailed` and
/// `SnapshotRestored`.
pub(crate) enum ToApplier {
    /// Apply these committed entries, which directly follow the previous ones.
    Apply {
        entries: Entries,
        /// The clients that wait for some of these entries, in the order of the log.
        waiters: VecDeque<EntryWaiter>,
    },
    /// Run these requests after the entries so far, and report `Executed`. One run is open at a time.
    Execute(Box<RunOrder>),
    /// A read waits for the entries so far, so apply them now, even if their clients have their outputs.
    Hurry,
    /// Skip the command of this committed decision.
    Skip(Box<Decision>),
    /// See the effects with these names.
    RecordResults(Term),
    ExpectResults(Vec<EntryResult>),
    /// Run these reads on the current state, with a time between these two.
    Read(Vec<Read>, (ClusterTime, ClusterTime)),
    /// Call this function now and after each change of the state, until it returns false.
    WaitFor {
        id: u64,
        condition: Condition,
    },
    /// The caller of `WaitFor` has gone, so drop its function.
    StopWaiting {
        id: u64,
    },
    /// Store the current state as a snapshot that ends at this log ID, and continue from there.
    SkipTo(LogId),
    /// Serialize the current state.
    Housekeeping(Job, IfLarge),
    /// Call this function once. It must not change the replicated state.
    Inspect(Inspection),
    /// Replace the state with this snapshot.
    Restore(SnapshotMeta),
    /// The database has failed, or asks to be rewritten.
    CheckDatabase {
        rewrites: bool,
    },
    /// Copy the database to a new file, which lacks the deleted rows.
    RewriteDatabase(oneshot::Sender<Result<(), String>>),
    LastSnapshot(LastSnapshot),
    Stop,
}

/// The consensus actor has stopped, so the applier stores this snapshot itself.
pub(crate) struct LastSnapshot {
    /// The id of the only other snapshot that stays.
    pub(crate) keeps: u64,
    pub(crate) until: Time,
    pub(crate) slots: Option<Arc<Slots>>,
    /// The log stays open until this is dropped, because its lock also protects the snapshots.
    pub(crate) _in_progress: oneshot::Sender<()>,
}

/// Work that needs the whole state.
pub(crate) enum Job {
    /// Pass a view of the current state to the snapshotter.
    Snapshot {
        /// Whether the snapshot must contain the state, even if the state machine stores it itself.
        with_state: bool,
        /// Whether the node continues if the snapshot can't be written.
        is_optional: bool,
    },
    /// Return a view of the current state. Nothing is stored. The view keeps the `Arc` until it is written.
    Backup(oneshot::Sender<Result<(SnapshotMeta, SnapshotView), SnapshotError>>, Arc<()>),
    /// Compute a digest of the current state, also for these clients. Report `Digested`. The flag asks for
    /// the sums that other builds can compare.
    Digest(Vec<DigestReply>, bool),
}

impl Job {
    pub(crate) fn is_snapshot(&self) -> bool {
        matches!(self, Job::Snapshot { .. })
    }
}

/// What the applier does with a [`Job`] that exceeds `large_state_bytes`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfLarge {
    /// Report `Deferred` instead of doing it.
    Defer,
    /// Report `Paused` before it, and `Resumed` after it.
    Pause,
    /// Report `Resumed` after it, whatever its size.
    HasTurn,
}

/// The snapshotter stores and sends snapshots. It reports `Input::SnapshotTaken`, `FullSnapshotFailed`,
/// `SnapshotFailed`, `SnapshotGone`, `SnapshotChunkStored` and `SnapshotReceived`.
pub(crate) enum ToSnapshotter {
    /// Write a new snapshot to disk.
    Write {
        snapshot: SnapshotMeta,
        view: SnapshotView,
        /// Whether the node continues if the snapshot can't be written.
        is_optional: bool,
        /// The snapshot lets the node purge its log, so it waits for the fsync of this database.
        database: Option<SharedMonitor>,
    },
    /// Read a chunk of a snapshot, and send it to a peer.
    Send {
        term: Term,
        snapshot: SnapshotMeta,
        offset: u64,
        bytes_max: u64,
        replicator: Addr<ToReplicator>,
    },
    /// Store a chunk that the leader has sent.
    Store {
        snapshot: SnapshotMeta,
        offset: u64,
        data: Bytes,
    },
    /// Complete a received snapshot, because all its chunks are stored.
    Finish(SnapshotMeta),
    /// Delete all snapshots except the newest one and these.
    Retain(Vec<u64>),
    /// Remove the remains of deleted snapshots.
    Erase(oneshot::Sender<Result<(), StorageError>>),
    Stop,
}

pub(crate) enum ConnectionChange {
    Opened {
        address: String,
        /// The incarnation that the peer has reported for this group.
        disk: Option<u64>,
    },
    Broken,
    /// Nothing listens at the peer's address.
    Refused,
}

/// A replicator keeps the connection to one peer, and reports each [`ConnectionChange`].
pub(crate) enum ToReplicator {
    Send(Message),
    /// The peer has another address now.
    ChangeAddress(String),
    /// The addresses to try in turn while there is no connection.
    ChangeCandidates(Vec<String>),
    /// Keep only a connection that passes this check.
    Expect(Arc<ExpectedDisk>),
    /// Open a second connection to this address. Report `ToConsensus::ProbeFailed` unless it reaches the same
    /// process as the first one.
    Probe(String),
    /// Open a second connection, and tell the process with this disk why it is rejected.
    Reject {
        address: String,
        disk: u64,
        reason: IdentityMismatch,
    },
    /// This node has another identity now, for example because it has joined a cluster.
    ChangeIdentity(SenderIdentity),
    /// Send the remaining messages and stop.
    Stop,
}

pub(crate) type Inspection = Box<dyn FnOnce(&mut dyn Any) + Send>;

pub(crate) struct DigestReply {
    pub(crate) sender: oneshot::Sender<Result<StateDigest, DigestError>>,
    /// Whether the client accepts a later entry from a leader with a large state.
    pub(crate) in_turn: bool,
}

/// The result of a membership change: the log ID of the new member list, or an error.
pub(crate) type ChangeResult = Result<LogId, ChangeError>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scrubbed {
    Log,
    Snapshots,
}
