//! The requests for a shard, and their replies. Released nodes use these encodings, so they must not change.
//!
//! In the router, they contain the application's values without a type. They have the types only while they
//! are encoded or applied.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    backup::{BackupRequest, CopyInfo},
    state::{Input, Output, Owner},
    versions::Release,
};
use crate::{
    node::Consistency,
    sessions::{SessionCommand, SessionOutput},
    state_machine::Page,
    types::{GroupId, LogIndex, NodeId},
};

/// The reason with which a follower of any release refuses a [`Request::TakeOver`].
pub(super) const NOT_LEADER: &str = "";

/// A request for one shard.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Request<C = Input, Q = Input> {
    /// Between nodes, only release 9cbe1214 sends and receives this.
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
