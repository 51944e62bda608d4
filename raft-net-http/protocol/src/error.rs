//! Errors in answers.

use raft_actor::{
    error::{ReadError, SessionError, SnapshotError, WriteError},
    types::{GroupId, NodeId},
};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use crate::{
    paths::FIND_SHARD_PATH,
    reason::Reason,
    requests::{GROUP_HEADER, SHARD_HEADER},
};

/// The body of an answer with an error status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    /// The kind of error.
    pub error: ErrorKind,
    /// What happened, and what to do. Ends without a full stop.
    pub message: String,
    /// Whether the cluster has carried out the request.
    pub done: Done,
    /// The leader, if the node that answers is not the leader but knows it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader: Option<NodeId>,
    /// Only [`ApiError::body`] and `for_peer` write it. This is public only for the other crates of the
    /// framework.
    #[doc(hidden)]
    #[serde(skip)]
    pub reason: Option<Reason>,
}

impl<'de> Deserialize<'de> for ApiError {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        struct ApiError {
            error: ErrorKind,
            message: String,
            done: Done,
            #[serde(default)]
            leader: Option<NodeId>,
            /// `null` says that the error has no reason. Only a peer of 0.2.0 omits the field.
            #[serde(default, deserialize_with = "present")]
            reason: Option<Value>,
        }
        fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Value>, D::Error> {
            Value::deserialize(deserializer).map(Some)
        }
        let ApiError { error, message, done, leader, reason } = ApiError::deserialize(deserializer)?;
        let reason = match reason {
            // A newer node or the application can name a reason that this release lacks.
            Some(name) => Reason::deserialize(name).ok(),
            None => Reason::of(&message),
        };
        Ok(Self { error, message, done, leader, reason })
    }
}

/// The kinds of errors. Each has an HTTP status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ErrorKind {
    /// The request is malformed, or can never succeed.
    /// What to do: Correct the request.
    Invalid,
    /// The node does not know who the client is.
    /// What to do: Use a certificate or a token.
    Unauthenticated,
    /// The node does not accept this request from this client.
    /// What to do: Use a certificate or a token with the right role. If the nodes have neither, send the
    /// request from the machine of the node.
    Forbidden,
    /// The state of the cluster does not allow the request.
    /// What to do: Follow the advice in the message.
    Conflict,
    /// The cluster no longer knows whether an earlier attempt of this write was applied.
    /// What to do: Read the state before you repeat the write.
    Forgotten,
    /// The session has expired, or another client has opened the session with this name.
    /// What to do: Open a new session. If this was a retry, read the state before you repeat the write.
    SessionExpired,
    /// The write was applied, but its output is gone.
    /// What to do: Do not repeat the write. If you need its result, read the state.
    AnswerGone,
    /// The request is too large.
    /// What to do: Split it, or raise `command_bytes_max` and `body_bytes_max` on every node.
    TooLarge,
    /// The content type of the request is not supported.
    /// What to do: Send JSON with the header `content-type: application/json`.
    ContentType,
    /// The request is meant for another cluster.
    /// What to do: Correct the addresses of the nodes.
    WrongCluster,
    /// Too many requests are in progress.
    /// What to do: Repeat the request after a moment.
    Overloaded,
    /// The node can't do this.
    /// What to do: Use another node, or upgrade this one.
    Unsupported,
    /// The cluster can't do this now.
    /// What to do: Repeat the request after a moment.
    Unavailable,
    /// The outcome is unknown.
    /// What to do: Repeat a write that has a key or a session. Otherwise, look at the state first.
    Unknown,
    /// The application does not have what the request names.
    /// What to do: Correct the name or the id.
    NotFound,
    /// The idempotency key belongs to another request.
    /// What to do: If this is a retry, check the outcome of the first attempt. Otherwise, use a new key.
    KeyReused,
}

/// Whether the cluster has carried out a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Done {
    /// The request was not carried out, and never will be. This says nothing about earlier attempts.
    No,
    /// The request was carried out.
    Yes,
    /// The request may have been carried out, or may still be carried out later.
    Maybe,
}

impl ErrorKind {
    /// All kinds, sorted by their HTTP status.
    pub const KINDS: &[ErrorKind] = &[
        ErrorKind::Invalid,
        ErrorKind::Unauthenticated,
        ErrorKind::Forbidden,
        ErrorKind::NotFound,
        ErrorKind::Conflict,
        ErrorKind::Forgotten,
        ErrorKind::SessionExpired,
        ErrorKind::AnswerGone,
        ErrorKind::TooLarge,
        ErrorKind::ContentType,
        ErrorKind::WrongCluster,
        ErrorKind::KeyReused,
        ErrorKind::Overloaded,
        ErrorKind::Unsupported,
        ErrorKind::Unavailable,
        ErrorKind::Unknown,
    ];

    /// Returns the HTTP status of the answer.
    pub fn http_status(self) -> u16 {
        match self {
            ErrorKind::Invalid => 400,
            ErrorKind::Unauthenticated => 401,
            ErrorKind::Forbidden => 403,
            ErrorKind::NotFound => 404,
            ErrorKind::Conflict | ErrorKind::Forgotten => 409,
            ErrorKind::SessionExpired | ErrorKind::AnswerGone => 410,
            ErrorKind::TooLarge => 413,
            ErrorKind::ContentType => 415,
            ErrorKind::WrongCluster => 421,
            ErrorKind::KeyReused => 422,
            ErrorKind::Overloaded => 429,
            ErrorKind::Unsupported => 501,
            ErrorKind::Unavailable => 503,
            ErrorKind::Unknown => 504,
        }
    }

    /// Returns whether the cluster has carried out a request that fails with this kind of error.
    pub fn done(self) -> Done {
        match self {
            ErrorKind::AnswerGone => Done::Yes,
            // The cluster no longer knows whether it has applied an earlier attempt of the same write.
            ErrorKind::Unknown | ErrorKind::Forgotten | ErrorKind::SessionExpired => Done::Maybe,
            _ => Done::No,
        }
    }
}

impl ApiError {
    /// Creates an error of this kind.
    pub fn new(error: ErrorKind, message: impl Into<String>) -> ApiError {
        ApiError { error, message: message.into(), done: error.done(), leader: None, reason: None }
    }

    /// Adds the leader.
    pub fn with_leader(mut self, leader: Option<NodeId>) -> ApiError {
        self.leader = leader;
        self
    }

    /// Returns the error for [`Reason::GroupRequired`].
    pub fn group_required() -> ApiError {
        let rest = format!("; name one in the header {GROUP_HEADER}");
        ApiError::with_phrase(ErrorKind::Invalid, Reason::GroupRequired, &rest)
    }

    /// Returns the error for [`Reason::ShardRequired`].
    pub fn shard_required() -> ApiError {
        let rest = format!(
            "; name it in the header {SHARD_HEADER} ({FIND_SHARD_PATH} returns the shard of a command)"
        );
        ApiError::with_phrase(ErrorKind::Invalid, Reason::ShardRequired, &rest)
    }

    /// Returns the error for [`Reason::GroupNotFound`].
    pub fn group_not_found(group: GroupId) -> ApiError {
        let rest = format!(" {group}; check the number, and run `raftctl health`");
        ApiError::with_phrase(ErrorKind::Conflict, Reason::GroupNotFound, &rest)
    }

    fn with_phrase(kind: ErrorKind, reason: Reason, rest: &str) -> ApiError {
        ApiError { reason: Some(reason), ..ApiError::new(kind, [reason.phrase(), rest].concat()) }
    }

    /// Returns the JSON for another node: this error and its `reason`, which a node of 0.2.0 takes from the
    /// message instead. This is public only for `raft-actor-admin`.
    #[doc(hidden)]
    pub fn for_peer(&self, release: &str) -> impl Serialize + use<'_> {
        #[derive(Serialize)]
        struct Answer<'a> {
            #[serde(flatten)]
            error: &'a ApiError,
            #[serde(skip_serializing_if = "Option::is_none")]
            reason: Option<&'a Option<Reason>>,
        }
        Answer { error: self, reason: (!release.starts_with("0.2.")).then_some(&self.reason) }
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
        Body { error: self, reason: own.map(Name::Own).or(self.reason.map(Name::Ours)) }
    }
}

impl From<WriteError> for ApiError {
    fn from(error: WriteError) -> ApiError {
        let (kind, leader, reason) = match &error {
            WriteError::NotLeader { leader } => (ErrorKind::Unavailable, *leader, None),
            WriteError::Stopped => (ErrorKind::Unavailable, None, None),
            WriteError::Overloaded => (ErrorKind::Overloaded, None, None),
            WriteError::TooLarge { .. } => (ErrorKind::TooLarge, None, None),
            WriteError::Malformed => (ErrorKind::Invalid, None, None),
            WriteError::NotYet { .. } => (ErrorKind::Conflict, None, Some(Reason::NotYet)),
            // These two have only a text, which can come from another node.
            WriteError::Unreachable { reason } => (ErrorKind::Unavailable, None, Reason::of(reason)),
            WriteError::Rejected { reason } => match Reason::of(reason) {
                Some(Reason::Duplicate) => (ErrorKind::Conflict, None, Some(Reason::Duplicate)),
                reason => (ErrorKind::Invalid, None, reason),
            },
            // For an unknown outcome, and for variants that a later version may add.
            _ => (ErrorKind::Unknown, None, None),
        };
        ApiError { leader, reason, ..ApiError::new(kind, error.to_string()) }
    }
}

impl From<SessionError> for ApiError {
    fn from(error: SessionError) -> ApiError {
        let kind = match error {
            SessionError::SessionExpired => ErrorKind::SessionExpired,
            SessionError::Forgotten => ErrorKind::Forgotten,
            SessionError::AnswerGone => ErrorKind::AnswerGone,
            SessionError::KeyReused => ErrorKind::KeyReused,
            SessionError::TooFarAhead
            | SessionError::TooManySessions
            | SessionError::TooManyKeys
            | SessionError::TooManyKeysOfUser => ErrorKind::Overloaded,
            _ => ErrorKind::Unknown,
        };
        ApiError::new(kind, error.to_string())
    }
}

impl From<ReadError> for ApiError {
    fn from(error: ReadError) -> ApiError {
        let (kind, leader, reason) = match &error {
            ReadError::NotLeader { leader } => (ErrorKind::Unavailable, *leader, None),
            ReadError::Overloaded => (ErrorKind::Overloaded, None, None),
            ReadError::Unreachable { reason } => (ErrorKind::Unavailable, None, Reason::of(reason)),
            ReadError::Rejected { reason } => (ErrorKind::Invalid, None, Reason::of(reason)),
            // Reads change nothing, so the client can always repeat them.
            _ => (ErrorKind::Unavailable, None, None),
        };
        ApiError { leader, reason, ..ApiError::new(kind, error.to_string()) }
    }
}

impl From<SnapshotError> for ApiError {
    fn from(error: SnapshotError) -> ApiError {
        let (kind, reason) = match error {
            SnapshotError::Unsupported => (ErrorKind::Unsupported, Some(Reason::SnapshotUnsupported)),
            SnapshotError::Busy => (ErrorKind::Unavailable, Some(Reason::SnapshotBusy)),
            SnapshotError::Failed { .. } => (ErrorKind::Conflict, Some(Reason::SnapshotFailed)),
            _ => (ErrorKind::Unavailable, None),
        };
        ApiError { reason, ..ApiError::new(kind, error.to_string()) }
    }
}
