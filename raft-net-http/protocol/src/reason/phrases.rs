//! Stores a [`Reason`] in the text of a message. The errors from nodes of 0.2.0, the reports of nodes,
//! `WriteError`, `ReadError` and `ClientError` have no field for it.
//!
//! Each reason has a fixed phrase, with which its message begins. Other releases parse the same phrases.
//! `raft-actor`, `ApiError` and `Outcome::of` write them, and only [`Reason::of`] reads them.

use raft_actor::internal;

use super::Reason;

const PHRASES: [(Reason, &str); 11] = [
    (Reason::GroupRequired, "this program has several Raft groups"),
    (Reason::ShardRequired, "each session belongs to one shard"),
    (Reason::GroupNotFound, "none of the nodes that respond runs group"),
    (Reason::ReplicaNotStarted, "does not run this group"),
    (Reason::SnapshotUnsupported, internal::NO_SNAPSHOTS),
    (Reason::SnapshotBusy, internal::SNAPSHOT_BUSY),
    (Reason::SnapshotFailed, internal::SNAPSHOT_FAILED),
    (Reason::ApplicationFailed, internal::COMMAND_FAILED),
    (Reason::ApplicationFailed, internal::QUERY_FAILED),
    (Reason::NotYet, internal::NOT_YET),
    (Reason::Duplicate, internal::CONFLICT),
];

impl Reason {
    /// Returns the reason of a message from a node, such as one in [`ApiError`](crate::ApiError),
    /// [`NodeReport`](crate::cluster::NodeReport) or [`SnapshotsTaken`](crate::changes::SnapshotsTaken).
    pub fn of(message: &str) -> Option<Reason> {
        // Only the beginning counts, after an optional "node 3". The rest can quote a user's text.
        let after_node = message.strip_prefix("node ").and_then(|rest| rest.split_once(' '));
        let message = after_node.map_or(message, |(_, rest)| rest);
        PHRASES.iter().find(|(_, phrase)| message.starts_with(phrase)).map(|(reason, _)| *reason)
    }

    pub(crate) fn phrase(self) -> &'static str {
        PHRASES.iter().find(|(reason, _)| *reason == self).expect("each reason has a phrase").1
    }

    /// Returns a message for which [`Reason::of`] returns this reason, however the node has worded it.
    pub(crate) fn mark(self, message: String) -> String {
        if Reason::of(&message) == Some(self) { message } else { format!("{}: {message}", self.phrase()) }
    }
}
