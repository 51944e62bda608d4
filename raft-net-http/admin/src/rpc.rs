//! The questions that nodes ask each other, so that each of them can speak for the cluster.

use std::time::Duration;

use raft_actor::{
    transport::TransportError,
    types::{ClusterTime, GroupId, LogIndex, NodeId},
};
use raft_actor_protocol::{
    ApiError,
    changes::{FaultKind, MembersChange},
    error::ErrorKind,
};
use raft_net_http::internal::Answers;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::time::timeout;

use crate::{
    answer::json,
    state::{founding::Founding, shared::Shared},
};

/// A question to another node. The answer is a `Result`, except for events.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Question {
    /// The answer is a [`NodeStatus`](raft_actor_protocol::NodeStatus).
    Status,
    /// Asks the leader to transfer its leadership.
    TransferLeadership {
        to: Option<NodeId>,
    },
    /// The answer is a [`SnapshotTaken`](raft_actor_protocol::changes::SnapshotTaken).
    TakeSnapshot,
    /// Removes the history of all groups from the files of the node.
    Purge,
    /// The answer is the [`StateDigest`](raft_actor::status::StateDigest) of the entries before this time.
    Digest(ClusterTime),
    /// The same, but a leader with a large state can choose a later entry.
    DigestInTurn(ClusterTime),
    /// The answer is an optional [`ClientAddress`](crate::ClientAddress).
    ClientAddress,
    /// Asks the leader to skip a failed command.
    SkipCommand(LogIndex),
    /// Asks the leader to record a size. The answer is the same as for `ChangeMembers`.
    WantVoters(u64),
    /// The answer lists [events](raft_actor_protocol::WaitingEvent) of the outbox with this name.
    WaitingEvents(String),
    /// The answer says whether the group had the event.
    SkipEvent {
        outbox: String,
        key: String,
    },
    /// The same two for the failing events, and for several keys. The answer has the skipped ones.
    FailingEvents(String),
    SkipEvents {
        outbox: String,
        keys: Vec<String>,
    },
    /// Stops the node, if it belongs to a cluster for development.
    Fault(FaultKind),
    /// The answers are server-sent events.
    Events(Selection),
    /// The answer contains the new [`Members`](raft_actor_protocol::status::Members).
    ChangeMembers(Box<MembersChange>),
    /// The answer contains the status of each group that the node runs. A second answer contains its
    /// [`Evidence`](raft_actor::status::Evidence).
    Groups,
    /// The answer is a [`Candidacy`](crate::state::founding::Candidacy) for a cluster with this backup.
    Candidacy(Option<String>),
    /// The answer says whether the node has founded the cluster.
    Found(Box<Founding>),
    /// The answer is the [`Overview`](raft_actor::internal::backups::Overview) of `backup_to`.
    Histories,
    /// A question about one of several groups.
    About(GroupId, Box<Question>),
}

impl Question {
    fn is_stream(&self) -> bool {
        match self {
            Question::About(_, question) => question.is_stream(),
            question => matches!(question, Question::Events(_)),
        }
    }

    pub(crate) fn about(self, group: Option<GroupId>) -> Question {
        match group {
            Some(group) => Question::About(group, Box::new(self)),
            None => self,
        }
    }
}

/// The events that a client wants, besides the changes.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Selection {
    /// The current status, 10 times per second.
    pub(crate) statuses: bool,
    /// Everything else that the dashboard needs: earlier events, nodes that can't be reached, and how long
    /// writes take.
    #[serde(default)]
    pub(crate) details: bool,
}

/// Sends a question to another node, which sends one or more answers.
pub(crate) async fn open(
    shared: &Shared,
    peer: NodeId,
    address: &str,
    question: Question,
) -> Result<Answers, TransportError> {
    let (is_stream, question): (bool, String) = (question.is_stream(), ascii(&json(&question)));
    let send = async |address: &str| match is_stream {
        true => shared.endpoint.request_stream(peer, address, &question).await,
        false => shared.endpoint.request(peer, address, &question).await,
    };
    let opened = send(address).await;
    // The groups of a process can have another address for a node than their member lists.
    match shared.process.groups().and_then(|groups| groups.addresses().remove(&peer)) {
        Some(other) if opened.is_err() && other != address => send(&other).await.or(opened),
        _ => opened,
    }
}

/// A question travels in a header. In JSON, other characters appear only in strings, where they have escapes.
fn ascii(json: &str) -> String {
    let escape = |unit: u16| match u8::try_from(unit) {
        Ok(byte @ ..0x7f) => char::from(byte).to_string(),
        _ => format!("\\u{unit:04x}"),
    };
    json.encode_utf16().map(escape).collect()
}

/// Asks another node, and waits for its only answer.
pub(crate) async fn ask<T: DeserializeOwned>(
    shared: &Shared,
    peer: NodeId,
    address: &str,
    question: Question,
    at_most: Duration,
) -> Result<T, ApiError> {
    let mut answers = open(shared, peer, address, question).await.map_err(|error| {
        // The question was not delivered.
        ApiError::new(ErrorKind::Unavailable, error.to_string())
    })?;
    let answer = timeout(at_most, answers.next()).await;
    parse(peer, answer.map_err(|_| unknown(peer, &format!("did not answer within {at_most:?}")))?)
}

/// Decodes an answer. `None` means that the connection has ended.
pub(crate) fn parse<T: DeserializeOwned>(peer: NodeId, answer: Option<String>) -> Result<T, ApiError> {
    let answer = answer.ok_or_else(|| unknown(peer, "closed the connection before it answered"))?;
    serde_json::from_str(&answer)
        .map_err(|error| unknown(peer, &format!("sent an answer that this node cannot read: {error}")))?
}

fn unknown(peer: NodeId, reason: &str) -> ApiError {
    ApiError::new(ErrorKind::Unknown, format!("node {peer} {reason}"))
}
