//! The machine-readable reasons of errors. Clients use them instead of the text of a message.

mod phrases;

use raft_actor::types::{GroupId, NodeId};
use serde::{Deserialize, Serialize};

use crate::{
    error::{ApiError, ErrorKind},
    paths::FIND_SHARD_PATH,
    requests::{GROUP_HEADER, SHARD_HEADER},
};

/// The cause of an error, for clients that need more detail than its [`ErrorKind`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Reason {
    /// The program has several Raft groups, and the request names none.
    GroupRequired,
    /// The application is sharded, and the request names no shard.
    ShardRequired,
    /// No node that responds runs the group. Its members are down, or it does not exist.
    GroupNotFound,
    /// A member responds, but has not started its replica of the group.
    ReplicaNotStarted,
    /// The node takes no snapshots.
    SnapshotUnsupported,
    /// The node can't take a snapshot at the moment.
    SnapshotBusy,
    /// The application could not take a snapshot, write it, or read it back.
    SnapshotFailed,
    /// The application has panicked or failed on the command or query. This is a bug of the server, so the
    /// request itself may be valid.
    ApplicationFailed,
    /// The command needs a version that not all members have. A retry succeeds after their upgrade.
    NotYet,
}

impl ApiError {
    /// Returns the error for [`Reason::GroupRequired`].
    pub fn group_required() -> ApiError {
        let phrase = Reason::GroupRequired.phrase();
        ApiError::new(ErrorKind::Invalid, format!("{phrase}; name one in the header {GROUP_HEADER}"))
    }

    /// Returns the error for [`Reason::ShardRequired`].
    pub fn shard_required() -> ApiError {
        let message = format!(
            "{}; name it in the header {SHARD_HEADER} ({FIND_SHARD_PATH} returns the shard of a command)",
            Reason::ShardRequired.phrase()
        );
        ApiError::new(ErrorKind::Invalid, message)
    }

    /// Returns the error for [`Reason::GroupNotFound`].
    pub fn group_not_found(group: GroupId) -> ApiError {
        let phrase = Reason::GroupNotFound.phrase();
        let message = format!("{phrase} {group}; check the number, and run `raftctl health`");
        ApiError::new(ErrorKind::Conflict, message)
    }

    /// Returns the JSON body of the response: this error, and its `reason` if it has one.
    pub fn body(&self) -> impl Serialize {
        self.body_with(None)
    }

    /// Does the same with a reason of the application. This is public only for `raft-net-http`.
    #[doc(hidden)]
    pub fn body_with(&self, own: Option<&'static str>) -> impl Serialize {
        #[derive(Serialize)]
        #[serde(untagged)]
        enum Name {
            Own(&'static str),
            Ours(Reason),
        }
        #[derive(Serialize)]
        struct Body<'a> {
            #[serde(flatten)]
            error: &'a ApiError,
            #[serde(skip_serializing_if = "Option::is_none")]
            reason: Option<Name>,
        }
        Body { error: self, reason: own.map(Name::Own).or_else(|| Reason::of(&self.message).map(Name::Ours)) }
    }
}

pub(crate) fn replica_not_started(node: NodeId) -> String {
    format!("node {node} {}", Reason::ReplicaNotStarted.phrase())
}

#[cfg(test)]
mod tests {
    use raft_actor::error::{SnapshotError, WriteError};
    use serde_json::json;

    use super::*;

    #[test]
    fn each_reason_keeps_its_name_and_the_message_of_the_last_release() {
        for (name, message, released) in [
            (
                "group_required",
                ApiError::group_required().message,
                "this program has several Raft groups; name one in the header raft-group",
            ),
            (
                "shard_required",
                ApiError::shard_required().message,
                "each session belongs to one shard; name it in the header raft-shard",
            ),
            (
                "group_not_found",
                ApiError::group_not_found(GroupId(3)).message,
                "none of the nodes that respond runs group 3; check the number",
            ),
            ("replica_not_started", replica_not_started(NodeId(12)), "node 12 does not run this group"),
            ("snapshot_unsupported", SnapshotError::Unsupported.to_string(), "this node takes no snapshots"),
            (
                "not_yet",
                WriteError::NotYet { version: 2, in_force: 1 }.to_string(),
                "the command needs version 2 of",
            ),
            ("snapshot_busy", SnapshotError::Busy.to_string(), "no snapshot can be taken now"),
            (
                "snapshot_failed",
                SnapshotError::Failed { reason: "a panic".to_owned() }.to_string(),
                "the application's snapshot code has failed",
            ),
        ] {
            assert!(message.starts_with(released), "{message}");
            assert_eq!(json!(Reason::of(released)), name);
            let error = ApiError::new(ErrorKind::Invalid, message);
            assert_eq!(json!(error.body())["reason"], name);
            assert_eq!(ApiError::deserialize(json!(error.body())).unwrap(), error);
        }
    }

    #[test]
    fn a_quoted_phrase_is_no_reason() {
        let message = format!("unknown variant: {}", ApiError::group_required());
        let error = ApiError::new(ErrorKind::Invalid, message);
        assert_eq!(json!(error.body()), json!(error));
    }
}
