//! The machine-readable reasons of errors. Clients use them instead of the text of a message.

mod phrases;

use raft_actor::types::NodeId;
use serde::{Deserialize, Serialize};

/// The cause of an error, for clients that need more detail than its [`ErrorKind`](crate::error::ErrorKind).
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
    /// The store has refused the command, because a key exists, or a unique index has the value.
    Duplicate,
}

pub(crate) fn replica_not_started(node: NodeId) -> String {
    format!("node {node} {}", Reason::ReplicaNotStarted.phrase())
}

#[cfg(test)]
mod tests {
    use raft_actor::{
        error::{ReadError, SnapshotError, WriteError},
        internal::skipped,
        types::GroupId,
    };
    use serde_json::json;

    use super::*;
    use crate::error::{ApiError, ErrorKind};

    const FAILED_QUERY: &str = "the application's code for this query has panicked: a bug";

    /// Returns an error for each phrase, with the name of its reason and the beginning of its message.
    fn samples() -> [(&'static str, ApiError, &'static str); 10] {
        [
            (
                "group_required",
                ApiError::group_required(),
                "this program has several Raft groups; name one in the header raft-group",
            ),
            (
                "shard_required",
                ApiError::shard_required(),
                "each session belongs to one shard; name it in the header raft-shard",
            ),
            (
                "group_not_found",
                ApiError::group_not_found(GroupId(3)),
                "none of the nodes that respond runs group 3; check the number",
            ),
            (
                "replica_not_started",
                ReadError::Unreachable { reason: replica_not_started(NodeId(12)) }.into(),
                "node 12 does not run this group",
            ),
            ("snapshot_unsupported", SnapshotError::Unsupported.into(), "this node takes no snapshots"),
            (
                "not_yet",
                WriteError::NotYet { version: 2, in_force: 1 }.into(),
                "the command needs version 2 of",
            ),
            ("snapshot_busy", SnapshotError::Busy.into(), "no snapshot can be taken now"),
            (
                "snapshot_failed",
                SnapshotError::Failed { reason: "a panic".to_owned() }.into(),
                "the application's snapshot code has failed",
            ),
            (
                "application_failed",
                WriteError::Rejected { reason: skipped(false) }.into(),
                "the application has failed on this command",
            ),
            (
                "application_failed",
                ReadError::Rejected { reason: FAILED_QUERY.to_owned() }.into(),
                FAILED_QUERY,
            ),
        ]
    }

    #[test]
    fn each_reason_keeps_its_name_and_the_message_of_the_last_release() {
        for (name, error, released) in samples() {
            assert!(error.message.starts_with(released), "{error}");
            assert_eq!(json!(Reason::of(released)), name);
            assert_eq!(json!(error.body())["reason"], name);
            assert_eq!(ApiError::deserialize(json!(error.body())).unwrap(), error);
        }
    }

    #[test]
    fn a_relayed_error_keeps_its_reason() {
        for (name, error, _) in samples() {
            assert_eq!(json!(error.for_peer("0.2.0")).get("reason"), None);
            // A client passes the message on in these variants.
            let reason = || error.message.clone();
            for relayed in [
                ApiError::deserialize(json!(error.for_peer("0.2.0"))).unwrap(),
                WriteError::Rejected { reason: reason() }.into(),
                WriteError::Unreachable { reason: reason() }.into(),
                ReadError::Rejected { reason: reason() }.into(),
                ReadError::Unreachable { reason: reason() }.into(),
            ] {
                assert_eq!(json!(relayed.body())["reason"], name);
            }
        }
    }

    #[test]
    fn a_peer_gets_the_reason_as_a_value_whatever_the_message_says() {
        let reworded = ApiError { message: "other words".to_owned(), ..ApiError::group_required() };
        let without_reason = ApiError::new(ErrorKind::Invalid, ApiError::group_required().message);
        for error in [reworded, without_reason] {
            assert_eq!(ApiError::deserialize(json!(error.for_peer("0.3.0"))).unwrap(), error);
        }
        let mut newer = json!(ApiError::group_required());
        newer["reason"] = json!("from_a_newer_node");
        assert_eq!(ApiError::deserialize(newer).unwrap().reason, None);
    }

    #[test]
    fn a_quoted_phrase_is_no_reason() {
        let quote = format!("unknown variant: {}", ApiError::group_required());
        let own = ApiError::new(ErrorKind::Invalid, ApiError::group_required().message);
        for error in [WriteError::Rejected { reason: quote }.into(), own] {
            assert_eq!(json!(error.body()), json!(error));
        }
    }
}
