//! The errors that callers receive. The documentation of each variant explains what happened and what to do.

pub(crate) mod causes;
pub(crate) mod postcard_error;
pub(crate) mod shortage;
pub(crate) mod wording;

use std::{any::Any, path::PathBuf};

use serde::{Deserialize, Serialize};

use crate::model::{
    config::ConfigError,
    error::causes::{StateMachineError, StorageError},
    membership::MembershipError,
    types::{GroupId, NodeId},
};

/// Why a write failed. After [`WriteError::Unknown`], the write may have been applied. After any other error,
/// it was not applied and never will be.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum WriteError {
    /// The write was rejected: this node is not the leader and could not forward the write.
    /// What to do: Send the write to `leader`. If `leader` is `None`, retry after a moment.
    #[error(
        "this node is not the leader; {}",
        .leader.map_or("try again in a moment".to_owned(), |node| format!("node {node} is"))
    )]
    NotLeader {
        /// The current leader, if this node knows it.
        leader: Option<NodeId>,
    },
    /// The write was rejected: it would wait for more than half of `request_timeout`, or too many writes are
    /// in progress.
    /// What to do: Retry after a moment, and keep fewer writes in flight. An earlier attempt may have been
    /// applied, so use the same idempotency key or session.
    #[error(
        "overloaded: too many writes are in progress; try again in a moment, with the same idempotency key \
         if the request has one"
    )]
    Overloaded,
    /// The write was rejected: the encoded command is larger than `command_bytes_max`.
    /// What to do: Split the command, or raise `command_bytes_max` on every node.
    #[error("the command has {bytes} bytes, but `command_bytes_max` is {bytes_max}")]
    TooLarge {
        /// Size of the encoded command.
        bytes: u64,
        /// The limit, `command_bytes_max`.
        bytes_max: u64,
    },
    /// The write was rejected: the command could not be encoded or decoded.
    /// What to do: Find the reason in the log of this node, or call `state_machine::check_command`. If this
    /// node can decode the command, run the same version of the application on every node.
    #[error(
        "the command cannot be encoded or decoded; see the log of this node for the reason, and check that \
         all nodes run the same version of the application"
    )]
    Malformed,
    /// The write was rejected: the command belongs to a newer version of the application, which some members
    /// cannot apply yet.
    /// What to do: Upgrade all members, then retry. The leader's status shows the version of each member.
    #[error(
        "{} {version} of the application, but the cluster still uses version {in_force}; upgrade all \
         members, then retry",
        wording::NOT_YET
    )]
    NotYet {
        /// The version that introduced the command.
        version: u32,
        /// The version that all members can apply.
        in_force: u32,
    },
    /// The write may have been applied, or may still be applied later.
    /// What to do: Retry the write with the same idempotency key, or in the same session. If it had
    /// neither, read the state first to find out whether the write was applied.
    #[error("outcome unknown: the write may have been applied, or may still be applied later")]
    Unknown,
    /// The write was rejected: the node was shut down, or has stopped after an error.
    /// What to do: Use another node. See the field `failure` in the node's status for the reason.
    #[error("the node has stopped")]
    Stopped,
    /// The write was not applied: the client could not connect to a node in another process, the shard of
    /// the write is unavailable, the disks are full, or a store lacks a ready index or room in an outbox.
    /// What to do: Start the node, correct its address, or free disk space. For a shard or a store, retry
    /// after a moment. If the node was removed, use another one.
    #[error("{reason}")]
    Unreachable {
        /// The address of the node, and the problem.
        reason: String,
    },
    /// The write was rejected for another reason. For example, the leader cannot decode the command, the
    /// command has no routing key, `apply` has panicked on it, or a store has refused a duplicate.
    /// What to do: Follow the advice in `reason`.
    #[error("{reason}")]
    Rejected {
        /// The reason, with advice.
        reason: String,
    },
}

/// Why a read failed. Reads change nothing, so you can always retry them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// No leader could confirm the read.
    /// What to do: Retry after a moment. If a stale value is good enough, use `Consistency::Local`.
    #[error("no leader could confirm the read; try again in a moment")]
    NotLeader {
        /// The current leader, if this node knows it.
        leader: Option<NodeId>,
    },
    /// The read would wait for more than half of `request_timeout`, or too many reads are in progress.
    /// What to do: Retry after a moment, and keep fewer reads in flight.
    #[error("overloaded: too many reads are in progress; try again in a moment")]
    Overloaded,
    /// Within `request_timeout`, the leader did not confirm the read, this node did not catch up with the
    /// leader, or its state machine did not finish the read.
    /// What to do: Retry.
    #[error("the read timed out; try again")]
    TimedOut,
    /// The node was shut down, or has stopped after an error.
    /// What to do: Use another node. See the field `failure` in the node's status for the reason.
    #[error("the node has stopped")]
    Stopped,
    /// The client could not connect to a node in another process, the shard of the query is unavailable, or a
    /// local read would lack entries that the node had applied before it stopped.
    /// What to do: Start the node, or correct its address. Otherwise, retry after a moment.
    #[error("{reason}")]
    Unreachable {
        /// The address of the node, and the problem.
        reason: String,
    },
    /// The node rejected the query, or the query has panicked.
    /// What to do: Follow the advice in `reason`.
    #[error("{reason}")]
    Rejected {
        /// The reason, with advice.
        reason: String,
    },
}

/// Why no snapshot was taken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// The node has no snapshot storage, or its state machine does not support snapshots.
    /// What to do: Pass a storage to `NodeBuilder::snapshots`, and implement `StateMachine::snapshot` and
    /// `StateMachine::restore`.
    #[error("{}", wording::NO_SNAPSHOTS)]
    Unsupported,
    /// No entry has been applied yet, the node is installing a snapshot from the leader, its state machine
    /// does not respond, or it could not write a snapshot for another node or to replace damaged data.
    /// What to do: Retry later.
    #[error("{}; try again later", wording::SNAPSHOT_BUSY)]
    Busy,
    /// No leader could confirm that the state of this node is current. This happens only for backups.
    /// What to do: Retry after a moment. If the majority of the nodes is gone, use `Consistency::Local`.
    #[error(
        "no leader could confirm that the state is current; try again in a moment, or save a stale backup if \
         the majority of the nodes is gone"
    )]
    Unconfirmed(#[source] ReadError),
    /// The node was shut down, or has stopped after an error.
    /// What to do: Restart the node. See the field `failure` in the node's status for the reason.
    #[error("the node has stopped")]
    Stopped,
    /// The state machine could not take the snapshot, write it, or read it back. The node keeps its log, and
    /// continues to serve clients.
    /// What to do: Fix `snapshot` or `restore`, or delete the data that they reject. Then retry.
    #[error("{}: {reason}", wording::SNAPSHOT_FAILED)]
    Failed {
        /// The step that has failed, and the application's error or panic.
        reason: String,
    },
    /// The disk has no space for the snapshot. The node keeps its log, continues to serve clients, and
    /// retries by itself.
    /// What to do: Free disk space, or enlarge the volume.
    #[error("the disk has no space for a snapshot ({reason}); free some space or enlarge the volume")]
    NoSpace {
        /// The error of the storage.
        reason: String,
    },
    /// The node can't return to the state that it had before its restart, or can't catch up because its disk
    /// is full. This happens only for backups.
    /// What to do: Use another node, or follow the advice in `reason`.
    #[error("{reason}")]
    Outdated {
        /// The reason, with advice.
        reason: String,
    },
}

impl SnapshotError {
    /// Returns the [`SnapshotError::Failed`] in the error of a [`SnapshotView`](crate::SnapshotView) that a
    /// node has created. Returns `None` if the writer has failed instead, for example because a disk is full.
    pub fn of_view(error: &std::io::Error) -> Option<&SnapshotError> {
        error.get_ref()?.downcast_ref()
    }
}

/// Why a node has no digest of its state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DigestError {
    /// The state machine has no digest, or the node is a witness.
    /// What to do: Implement `StateMachine::digest`.
    #[error("the state machine does not implement `digest`")]
    Unsupported,
    /// The application's digest code has returned an error, or has panicked. The node continues.
    /// What to do: Fix the cause that `reason` contains.
    #[error("the application's digest code has failed: {reason}")]
    Failed {
        /// The application's error or panic.
        reason: String,
    },
    /// The node was shut down, or has stopped after an error.
    /// What to do: Restart the node. See the field `failure` in the node's status for the reason.
    #[error("the node has stopped")]
    Stopped,
}

/// Why an attempt to write in a session was not applied. The reason is part of the replicated state, so every
/// node returns the same reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum SessionError {
    /// This attempt was rejected: the session has expired or never existed. The cluster no longer knows which
    /// writes of this session were applied.
    /// What to do: Open a new session. If the outcome of an earlier write is unknown, read the state before
    /// you repeat that write.
    #[error("the session has expired, or was never opened; open a new one")]
    SessionExpired,
    /// The cluster rejected this attempt, because it no longer knows whether an earlier one was applied.
    /// Either the client has reported that it does not need the output any more, or the session was idle and
    /// other sessions needed the memory. In a named session, too many writes with higher numbers were applied
    /// since.
    /// What to do: Before you repeat the write, read the state to find out whether it was applied. Give every
    /// new write a higher sequence number than all earlier writes.
    #[error("the cluster no longer knows whether this write was applied; check before you repeat it")]
    Forgotten,
    /// The write was rejected: the client still waits for the outputs of too many earlier writes.
    /// What to do: Wait until earlier writes are complete, then retry.
    #[error("too many writes of this session are in flight; wait until earlier ones are done")]
    TooFarAhead,
    /// An earlier attempt applied the write. Its output has exceeded a memory limit, was erased, or cannot be
    /// encoded or decoded. The node logs such an error.
    /// What to do: Do not repeat the write. If you need its result, read the state.
    #[error(
        "the write was applied, but its output is gone; it has exceeded a memory limit or was erased, unless \
         the log of the node says that it cannot be encoded or decoded"
    )]
    AnswerGone,
    /// No session was opened: the maximum number of sessions is reached, and all of them are in use.
    /// What to do: Retry later, or write without a session.
    #[error("too many sessions are in use; try again later, or raise `sessions_max`")]
    TooManySessions,
    /// The write was rejected: its idempotency key belongs to another request.
    /// What to do: If this is a retry, check the outcome of the first attempt. Otherwise, use a new key.
    #[error(
        "the idempotency key belongs to an earlier request that differs from this one, and that may have \
             been applied; if this is a retry, check that outcome first; only a new request needs a new key"
    )]
    KeyReused,
    /// The write was rejected: the cluster or the shard has `idempotency_keys_max` keys, and this one is new.
    /// What to do: Retry when keys have expired, or raise the limit.
    #[error(
        "the cluster has too many idempotency keys; try again later, or raise `idempotency_keys_max`, and \
         with shards `idempotency_node_keys_max`"
    )]
    TooManyKeys,
    /// The write was rejected: its user has `idempotency_user_keys_max` keys, and this one is new.
    /// What to do: Retry when keys have expired, or raise the limit.
    #[error("this user has too many idempotency keys; try again later, or raise `idempotency_user_keys_max`")]
    TooManyKeysOfUser,
}

/// Why a write of a [`Client`](crate::client::Client) failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// The write was not applied: the session has expired, or another client has opened the session with this
    /// name.
    /// What to do: Open a new `Client` and repeat the write. If the session has a name, run only one client
    /// with this name.
    #[error("the write was not applied, because the session has ended; open a new client")]
    SessionExpired,
    /// The write may have been applied once, or may still be applied later. The client gave up, and at least
    /// one attempt had no clear result.
    /// What to do: Before you repeat the write, read the state to find out whether it was applied.
    #[error("outcome unknown: the write may have been applied, or may still be applied later")]
    Unknown,
    /// The write was applied, but its output has exceeded a memory limit, was erased, or cannot be encoded or
    /// decoded. The node logs such an error.
    /// What to do: Do not repeat the write. If you need its result, read the state.
    #[error(
        "the write was applied, but its output is gone; it has exceeded a memory limit or was erased, unless \
         the log of the node says that it cannot be encoded or decoded"
    )]
    AnswerGone,
    /// The cluster rejected the write, because it no longer knows whether an earlier attempt was applied.
    /// What to do: Before you repeat the write, read the state to find out whether it was applied. If the
    /// session has a name, write in the order of the sequence numbers.
    #[error("the cluster no longer knows whether this write was applied; check before you repeat it")]
    Forgotten,
    /// The write was not applied: no node accepted it before the deadline.
    /// What to do: Start enough nodes for a majority, then retry. The field `last` contains the error of the
    /// last attempt.
    #[error("no node accepted the write before the deadline; the last error: {last}")]
    DeadlineExceeded {
        /// The error of the last attempt.
        last: WriteError,
    },
    /// The write was rejected, and a retry would fail too. For example, the command is too large.
    /// What to do: Follow the advice for the `WriteError`.
    #[error(transparent)]
    Refused(WriteError),
}

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The configuration is invalid.
    /// What to do: Correct every setting that the error lists.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The initial members are not valid.
    /// What to do: Correct the members that you pass to the builder. `MembershipError` names the problem.
    #[error(transparent)]
    Membership(#[from] MembershipError),
    /// The storage could not be opened, or its files are damaged. Nothing was changed.
    /// What to do: See the `StorageError`. Depending on the problem, stop the other process, correct the
    /// path, free disk space, or repair the directory.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The state machine could not restore its latest snapshot.
    /// What to do: Start the version of the application that wrote the snapshot, or make `restore` accept its
    /// format.
    #[error("cannot restore the latest snapshot: {0}; if another build wrote it, start that build")]
    Restore(#[source] StateMachineError),
    /// The node could not restore a backup. Nothing was changed.
    /// What to do: Follow the advice in `reason`.
    #[error("cannot restore the backup {}: {reason}", .file.display())]
    Backup {
        /// The file.
        file: PathBuf,
        /// The reason, with advice.
        reason: String,
    },
    /// The state machine could not load its stored state.
    /// What to do: Fix the cause that the error contains. If the database is damaged, delete it, keep the
    /// log, and start the node again. A cluster of one node may need a backup instead.
    #[error("cannot load the stored state: {0}")]
    Load(#[source] StateMachineError),
    /// The state machine writes its own snapshots, and nothing tests them.
    /// What to do: Implement `check_snapshot`, usually as `Self::default().restore(reader)`.
    #[error(
        "the state machine implements `snapshot`, but not `check_snapshot`, so an unreadable snapshot could \
         replace the log; implement it, usually as `Self::default().restore(reader)`"
    )]
    UncheckedSnapshots,
    /// A required part of the node is missing.
    /// What to do: Pass the part that the error names to the builder.
    #[error("the node has no {part}; pass one to the builder")]
    Missing {
        /// The missing part.
        part: &'static str,
    },
    /// The default runtime could not start, usually because the system allows no more threads. Or the runtime
    /// of the node is shutting down.
    /// What to do: Raise the limit on threads, or stop other processes. Start no node while its runtime shuts
    /// down.
    #[error("the runtime is not available: {0}")]
    Runtime(#[source] std::io::Error),
    /// The log is empty, and the builder has no members.
    /// What to do: To start a new cluster, pass the same initial members to the builder of every node. To add
    /// the node to an existing cluster, call `NodeBuilder::join`.
    #[error(
        "node {node} has an empty log and no initial members; set the initial members of the cluster, \
         or let the node join an existing cluster"
    )]
    NoMembers {
        /// The id of this node.
        node: NodeId,
    },
    /// The initial members do not include this node.
    /// What to do: Correct the id of this node or the initial members. To add the node to an existing
    /// cluster, call `NodeBuilder::join`.
    #[error(
        "node {node} is not among the initial members; correct its id or the members, \
         or let the node join an existing cluster"
    )]
    NotAMember {
        /// The id of this node.
        node: NodeId,
    },
    /// The group is already running on this node.
    /// What to do: Use the running `Node`. To start it again, shut it down first.
    #[error("group {group} is already running on this node; shut it down before you start it again")]
    GroupIsRunning {
        /// The id of the group.
        group: GroupId,
    },
}

/// Why a trace could not be read completely.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TraceError {
    /// The file could not be read.
    /// What to do: Check the path and the permissions of the file.
    #[error("trace {trace}, line {line}: {source}")]
    Io {
        /// The trace, counted from 1.
        trace: usize,
        /// The line, counted from 1.
        line: usize,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The line is not a record in the current trace format.
    /// What to do: Use traces from this version of the program. If the file is damaged, delete the line.
    #[error("trace {trace}, line {line}: not a valid trace record: {what}")]
    Malformed {
        /// The trace, counted from 1.
        trace: usize,
        /// The line, counted from 1.
        line: usize,
        /// The problem with the line.
        what: String,
    },
}

/// Returns the message of a panic.
pub(crate) fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text: Option<&str> = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message")
}

/// Replaces control characters, line separators and changes of the writing direction, so that a user's text
/// in an error can't forge a line of the log.
pub(crate) fn one_line(text: &str) -> String {
    let is_special =
        |it: char| it.is_control() || matches!(it, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    text.replace(is_special, " ")
}
