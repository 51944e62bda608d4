//! The requests for a shard, and their replies. Released nodes use these encodings, so they must not change.
//!
//! In the router, they contain the application's values without a type. They have the types only while they
//! are encoded or applied.

use std::any::Any;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::MAP_GROUP;
use crate::{
    model::{
        error::{ReadError, WriteError},
        types::{GroupId, LogIndex, NodeId, ShardId},
    },
    node::Consistency,
    state::{
        sessions::{SessionCommand, SessionOutput},
        state_machine::Page,
    },
};

/// The reason with which a follower of any release refuses a [`Request::TakeOver`].
pub(super) const NOT_LEADER: &str = "";

/// The group that serves one generation of a shard. Later generations compare as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Owner {
    pub(super) generation: u64,
    pub(super) group: GroupId,
}

/// The receiver of a [`Request`].
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Target {
    pub(super) shard: ShardId,
    pub(super) owner: Owner,
    /// Whether the request waits until the group has opened the shard. Otherwise, repeated writes would fill
    /// the log during a move.
    pub(super) waits: bool,
}

impl Target {
    /// The target of a request that concerns no shard.
    pub(super) const NODE: Target =
        Target { shard: ShardId(0), owner: Owner { generation: 0, group: MAP_GROUP }, waits: false };

    /// Addresses a group with a shard that no group has, so that the request only probes its members.
    pub(super) fn without_shard(group: GroupId) -> Target {
        Target { shard: ShardId(u32::MAX), owner: Owner { generation: 0, group }, waits: false }
    }
}

/// A request for one shard.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Request<C = Input, Q = Input> {
    /// A write on this node. Another node gets it as a `Command`.
    Write(SessionCommand<C>),
    Query(Consistency, Q),
    Freeze {
        to: GroupId,
        version: u32,
    },
    Export {
        offset: u64,
        bytes_max: u64,
    },
    /// A write in the encoding of the log, and the version that has introduced it.
    Command {
        since: u32,
        command: Bytes,
    },
    Release,
    /// Asks whether the receiver can restore the copy of a frozen shard that `exporter` has.
    Check {
        exporter: NodeId,
        checksum: u32,
    },
    Backup(BackupRequest),
    /// Asks whether the receiver leads a group. It needs none of the group's permits.
    Leads(GroupId),
    /// Announces that this node stops. The receiver replies when its requests to that node have ended.
    Stopping(NodeId),
    /// Asks for the index of the shard. With an index, the receiver first waits a moment for a higher one.
    Index(Option<LogIndex>),
    /// Asks for the events after a number. The receiver first waits a moment for one. Without `waits`, it
    /// only checks the number.
    Feed {
        after: Option<u64>,
        waits: bool,
    },
    /// Asks the leader of a data group for the next step of a succession.
    TakeOver {
        old: NodeId,
        new: NodeId,
    },
    /// Asks whether the receiver is about to stop.
    IsLeaving,
    /// Asks which shards a group has or once had, before its removal.
    Stages,
    /// Holds the receiver's deliveries for this long.
    Hold {
        backup: u64,
        millis: u64,
    },
}

impl<C, Q> Request<C, Q> {
    pub(super) fn map<D, R>(self, command: fn(C) -> D, query: fn(Q) -> R) -> Request<D, R> {
        match self {
            Request::Write(write) => Request::Write(write.map(command)),
            Request::Query(consistency, value) => Request::Query(consistency, query(value)),
            Request::Freeze { to, version } => Request::Freeze { to, version },
            Request::Export { offset, bytes_max } => Request::Export { offset, bytes_max },
            Request::Command { since, command } => Request::Command { since, command },
            Request::Release => Request::Release,
            Request::Check { exporter, checksum } => Request::Check { exporter, checksum },
            Request::Backup(request) => Request::Backup(request),
            Request::Leads(group) => Request::Leads(group),
            Request::Stopping(node) => Request::Stopping(node),
            Request::Index(known) => Request::Index(known),
            Request::Feed { after, waits } => Request::Feed { after, waits },
            Request::TakeOver { old, new } => Request::TakeOver { old, new },
            Request::IsLeaving => Request::IsLeaving,
            Request::Stages => Request::Stages,
            Request::Hold { backup, millis } => Request::Hold { backup, millis },
        }
    }
}

/// A request to a member of a data group.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum BackupRequest {
    /// Holds a copy of the shard, instead of the previous copy for this backup.
    Take { backup: u64, consistency: Consistency },
    /// Returns a part of that copy. The last part releases the copy.
    Part { backup: u64, offset: u64, bytes_max: u64 },
    /// Stores a part of a shard from a backup.
    Install { is_first: bool, part: Bytes },
    /// Starts serving that shard. `version` was in force when it was saved.
    Open { checksum: u32, version: u32 },
}

impl BackupRequest {
    /// Asks what a member has of a shard. The copy belongs to no backup.
    pub(super) fn look(consistency: Consistency) -> BackupRequest {
        BackupRequest::Take { backup: 0, consistency }
    }
}

/// The reply of a data group to a command or a read.
#[derive(Serialize, Deserialize)]
pub(super) enum Reply<O = Output, A = Output> {
    Output(SessionOutput<O>),
    Answer(A),
    /// The group does not serve the shard, and has changed nothing. If the shard has left the group, this
    /// names its next owner.
    Redirect(Option<Owner>),
    /// The result of a step, or the reason why the group has ignored it. For a write or a read, the reason
    /// why this replica has no result.
    Step(Result<(), String>),
    /// A part of a frozen shard, with the size and the checksum of the whole shard.
    Part {
        part: Bytes,
        size: u64,
        checksum: u32,
    },
    Release(Release),
    /// Why the node has rejected a command of another node.
    Undecodable(String),
    /// The node holds this copy for a backup.
    Copy(CopyInfo),
    Leads(bool),
    Index(LogIndex),
    Feed(Result<Page, String>),
    IsLeaving(bool),
    /// Encoded with Postcard, because each application would otherwise compile their codecs.
    Stages(Bytes),
    /// The stamp of the node's last delivery, and the data groups that it leads. Encoded like `Stages`.
    Held(Bytes),
}

impl<O, A> Reply<O, A> {
    pub(super) fn map<P, B>(self, output: fn(O) -> P, answer: fn(A) -> B) -> Reply<P, B> {
        match self {
            Reply::Output(value) => Reply::Output(value.map(output)),
            Reply::Answer(value) => Reply::Answer(answer(value)),
            Reply::Redirect(owner) => Reply::Redirect(owner),
            Reply::Step(result) => Reply::Step(result),
            Reply::Part { part, size, checksum } => Reply::Part { part, size, checksum },
            Reply::Release(release) => Reply::Release(release),
            Reply::Undecodable(reason) => Reply::Undecodable(reason),
            Reply::Copy(copy) => Reply::Copy(copy),
            Reply::Leads(leads) => Reply::Leads(leads),
            Reply::Index(index) => Reply::Index(index),
            Reply::Feed(page) => Reply::Feed(page),
            Reply::IsLeaving(is_leaving) => Reply::IsLeaving(is_leaving),
            Reply::Stages(stages) => Reply::Stages(stages),
            Reply::Held(held) => Reply::Held(held),
        }
    }
}

/// Describes a copy of a shard. Newer copies compare as greater.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct CopyInfo {
    pub(super) generation: u64,
    /// The next group of a frozen shard.
    pub(super) frozen_for: Option<GroupId>,
    /// The index of a shard that is not frozen.
    pub(super) index: u64,
    /// The version of the application that is in force.
    pub(super) version: u32,
}

/// What a node reports about its program.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Release {
    /// Equal on nodes that run copies of one executable.
    pub(super) build: u64,
    /// The newest version that the node can apply.
    pub(crate) version: u32,
    /// The same, limited by `version_max`.
    pub(super) allowed: u32,
    /// The version of the cluster, as far as the node knows.
    pub(super) decided: u32,
}

pub(super) type Outcome = Result<Reply, WriteError>;

pub(super) fn unreachable(reason: impl ToString) -> WriteError {
    WriteError::Unreachable { reason: reason.to_string() }
}

/// Converts the error of a read, so that all requests can share one error type.
pub(super) fn write_error(error: ReadError) -> WriteError {
    match error {
        ReadError::NotLeader { leader } => WriteError::NotLeader { leader },
        ReadError::Overloaded => WriteError::Overloaded,
        ReadError::Stopped => WriteError::Stopped,
        ReadError::Unreachable { reason } => WriteError::Unreachable { reason },
        _ => WriteError::Unknown,
    }
}

/// Converts the error of a request back for the caller of a read.
pub(super) fn read_error(error: WriteError) -> ReadError {
    match error {
        WriteError::NotLeader { leader } => ReadError::NotLeader { leader },
        WriteError::Overloaded => ReadError::Overloaded,
        WriteError::Stopped => ReadError::Stopped,
        WriteError::Unknown => ReadError::TimedOut,
        WriteError::Unreachable { reason } => ReadError::Unreachable { reason },
        other => ReadError::Rejected { reason: other.to_string() },
    }
}

/// Describes why a node has not carried out a [`BackupRequest`].
pub(super) fn problem(outcome: Outcome) -> String {
    match outcome {
        Ok(Reply::Step(Err(reason))) | Err(WriteError::Rejected { reason }) => reason,
        Ok(_) => "unexpected reply".to_owned(),
        Err(WriteError::Unknown) => "no reply in time".to_owned(),
        Err(WriteError::Stopped) => "it does not run the group".to_owned(),
        Err(error) => error.to_string(),
    }
}

pub(super) const OWN_TYPES: &str = "a node handles only the types of its application";

/// A command or a query.
pub(super) struct Input(Box<dyn CloneAny>);

trait CloneAny: Any + Send {
    fn clone_box(&self) -> Box<dyn CloneAny>;
}

impl<T: Any + Clone + Send> CloneAny for T {
    fn clone_box(&self) -> Box<dyn CloneAny> {
        Box::new(self.clone())
    }
}

impl Clone for Input {
    fn clone(&self) -> Input {
        Input((*self.0).clone_box())
    }
}

impl Input {
    pub(super) fn new<T: Any + Clone + Send>(value: T) -> Input {
        Input(Box::new(value))
    }

    pub(super) fn take<T: Any>(self) -> T {
        Output(self.0).take()
    }
}

/// The output of a command, or the answer to a query.
pub(super) struct Output(Box<dyn Any + Send>);

impl Output {
    pub(super) fn new<T: Any + Send>(value: T) -> Output {
        Output(Box::new(value))
    }

    pub(super) fn take<T: Any>(self) -> T {
        *self.0.downcast().expect(OWN_TYPES)
    }
}
