//! Writes and parses the errors that released interfaces carry only as text. The wording must never change.
#![allow(missing_docs, reason = "the texts explain themselves")]

use super::WriteError;
use crate::model::types::NodeId;

// `Reason::of` in `raft-actor-protocol` parses these beginnings.
pub const NOT_YET: &str = "the command needs version";
pub const COMMAND_FAILED: &str = "the application has failed on this command";
pub const CONFLICT: &str = "the command conflicts with a stored row";
pub const QUERY_FAILED: &str = "the application's code for this query has";
pub const SNAPSHOT_FAILED: &str = "the application's snapshot code has failed";
pub const SNAPSHOT_BUSY: &str = "no snapshot can be taken now";
pub const NO_SNAPSHOTS: &str = "this node takes no snapshots";

/// The key of the event follows, and then a colon.
pub(crate) const CANNOT_DELIVER: &str = "cannot deliver event ";

/// Returns the key of the event in the failure of an outbox.
pub fn undelivered_key(failure: &str) -> Option<&str> {
    Some(failure.strip_prefix(CANNOT_DELIVER)?.split_once(": ")?.0)
}

pub(crate) const NO_MEMBER: &str =
    "this node is no longer a member, or has not caught up since it was added; use another node";

/// The meaning of the reason in a [`WriteError::Rejected`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The session has recorded the failure, so the error also holds for all other attempts of the write.
    SkippedInSession,
    Undecodable,
    Unconfirmed,
    Other,
}

impl WriteError {
    /// Returns [`Rejection::Other`] for all other variants. This is public only for `raft-net-http`.
    #[doc(hidden)]
    pub fn rejection(&self) -> Rejection {
        let WriteError::Rejected { reason } = self else { return Rejection::Other };
        match reason.strip_prefix("node ").map(|it| it.trim_start_matches(|it: char| it.is_ascii_digit())) {
            Some(rest) if rest.starts_with(" cannot decode the request (") => Rejection::Undecodable,
            _ if reason.starts_with("too few members confirm ") => Rejection::Unconfirmed,
            _ if reason.ends_with(FINAL)
                && [COMMAND_FAILED, CONFLICT].iter().any(|it| reason.starts_with(it)) =>
            {
                Rejection::SkippedInSession
            }
            _ => Rejection::Other,
        }
    }
}

/// Says why a request is rejected that its sender can decode, but `node` cannot.
pub fn cannot_decode(node: NodeId, cause: &str) -> String {
    format!("node {node} cannot decode the request ({cause:.300}); upgrade all members, then retry")
}

pub const UNCONFIRMED: &str =
    "too few members confirm that they can decode the command; upgrade all members, then retry";

/// Ends the reason for a failure that a key or session has recorded.
const FINAL: &str = "; no attempt of this write was applied, and none will be";

/// Replaces a cause that can quote the data of other clients.
pub(crate) const SEE_THE_LOG: &str = "see the log of the leader for the cause";
pub(crate) const EARLIER_CONFLICT: &str = "its first attempt has met an existing key or a duplicate";
pub(crate) const UNDECODABLE_ROW: &str =
    "the leader cannot decode a row that the command needs; try again later, and see the log of the leader";

/// The reason for a command on which a store has failed.
pub(crate) fn failed(cause: &str, is_recorded: bool) -> String {
    format!("{COMMAND_FAILED}, so it has changed nothing; {cause}{}", if is_recorded { FINAL } else { "" })
}

/// The reason for a command that has met a duplicate or an existing key.
pub fn conflict(cause: &str, is_recorded: bool) -> String {
    format!("{CONFLICT}: {cause}{}", if is_recorded { FINAL } else { "" })
}

/// The reason for a skipped command. It omits the panic, which can quote the data of other clients.
pub fn skipped(is_in_session: bool) -> String {
    let end = if is_in_session { FINAL } else { "" };
    format!(
        "{COMMAND_FAILED}, or on an identical one within a minute, so the cluster has skipped it; see the \
         log of a node for the cause{end}"
    )
}

/// Each reason that quotes a panic must have this word before the quote, which can contain secrets.
pub(crate) const PANICKED: &str = "panicked";

pub fn without_panic_text(reason: &str) -> String {
    let Some((before, _)) = reason.split_once(PANICKED) else { return reason.to_owned() };
    format!("{before}{PANICKED}; see the logs of the nodes")
}

/// The refusal of a stranger, as the contract of `Transport` demands it.
pub fn not_a_member(node: NodeId) -> String {
    format!("node {node} is not a member of the cluster")
}

pub fn says_not_a_member(error: &str, node: NodeId) -> bool {
    error.contains(&not_a_member(node))
}
