//! The questions that nodes ask each other, so that each of them can speak for the cluster.

use std::{sync::Arc, time::Duration};

use actix_web::rt;
use raft_actor::{
    transport::TransportError,
    types::{GroupId, NodeId},
};
use raft_actor_client::{
    ApiError,
    changes::{FaultKind, MembersChange},
    error::ErrorKind,
    status::Members,
};
use raft_net_http::requests::Answers;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{sync::mpsc, time::timeout};

use crate::{
    Shared,
    answer::json,
    events::{self, Selection},
    faults, members,
    process::Process,
    survey::narrow,
    target::Target,
};

/// A question to another node. The answer is a `Result`, except for events.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Question {
    /// The answer is a [`NodeStatus`](raft_actor_client::NodeStatus).
    Status,
    /// Asks the leader to transfer its leadership.
    TransferLeadership { to: Option<NodeId> },
    /// The answer is a [`SnapshotTaken`](raft_actor_client::changes::SnapshotTaken).
    TakeSnapshot,
    /// The answer is an optional [`ClientAddress`](crate::ClientAddress).
    ClientAddress,
    /// Stops the node, if it belongs to a cluster for development.
    Fault(FaultKind),
    /// The answers are server-sent events.
    Events(Selection),
    /// The answer contains the new [`Members`].
    ChangeMembers(Box<MembersChange>),
    /// The answer contains the status of each group that the node runs. A second answer contains its
    /// [`Evidence`](raft_actor::status::Evidence). Release 9cbe1214 neither sends nor reads that one.
    Groups,
    /// A question about one of several groups.
    About(GroupId, Box<Question>),
}

impl Question {
    pub(crate) fn about(self, group: Option<GroupId>) -> Question {
        match group {
            Some(group) => Question::About(group, Box::new(self)),
            None => self,
        }
    }
}

/// Returns the function that answers the questions of other nodes.
pub(crate) fn responder(
    process: Arc<Process>,
) -> impl Fn(String) -> mpsc::Receiver<String> + Send + Sync + 'static {
    move |question| {
        let (sender, answers) = mpsc::channel(events::PIECES_MAX);
        let process = process.clone();
        rt::spawn(async move {
            let answer = match serde_json::from_str(&question) {
                Ok(question) => answer(&process, None, question, &sender).await,
                Err(_) => {
                    let message = format!("node {} has an older version; upgrade it first", process.id());
                    Err(ApiError::new(ErrorKind::Unsupported, message))
                }
            };
            if let Some(answer) = answer.unwrap_or_else(|error| Some(json(&Err::<(), _>(error)))) {
                // The other node may no longer wait for the answer. That is not an error.
                let _ = sender.send(answer).await;
            }
        });
        answers
    }
}

/// Returns the answer to a question as JSON. Sends events to `stream` instead, and returns `None` after them.
async fn answer(
    process: &Process,
    group: Option<GroupId>,
    question: Question,
    stream: &mpsc::Sender<String>,
) -> Result<Option<String>, ApiError> {
    let local = process.local(group);
    Ok(Some(match question {
        Question::About(group, question) => {
            return Box::pin(answer(process, Some(group), *question, stream)).await;
        }
        Question::Groups => {
            let mut evidence = process.evidence().await;
            narrow(&mut evidence, group);
            // The other node may no longer wait for the answer. That is not an error.
            let _ = stream.send(json(&Ok::<_, ApiError>(process.report(&evidence)))).await;
            json(&Ok::<_, ApiError>(evidence))
        }
        Question::Status => json(&Ok::<_, ApiError>(local?.status().await)),
        Question::TransferLeadership { to } => json(&local?.transfer_leadership(to).await),
        Question::Fault(kind) => json(&faults::stop_this_process(kind)),
        Question::ClientAddress => json(&Ok::<_, ApiError>(process.client_address.get())),
        Question::TakeSnapshot => json(&local?.take_snapshot().await),
        Question::ChangeMembers(change) => json(&members::carry_out(&local?.node, *change).await),
        Question::Events(selection) => {
            // A stream contains only events, so it ends without an error if the group does not run here.
            if let Ok(local) = local {
                events::send_own(&local, selection, stream, events::PATIENCE).await;
            }
            return Ok(None);
        }
    }))
}

impl Target {
    /// Asks another member about this group, and waits for its only answer.
    pub(crate) async fn ask<T: DeserializeOwned>(
        &self,
        peer: NodeId,
        members: &Members,
        question: Question,
        at_most: Duration,
    ) -> Result<T, ApiError> {
        let address = members.addresses.get(&peer).ok_or_else(|| {
            ApiError::new(ErrorKind::Invalid, format!("node {peer} is not a member of the cluster"))
        })?;
        ask(&self.shared, peer, address, question.about(self.group), at_most).await
    }
}

/// Sends a question to another node, which sends one or more answers.
pub(crate) async fn open(
    shared: &Shared,
    peer: NodeId,
    address: &str,
    question: Question,
) -> Result<Answers, TransportError> {
    let question = json(&question);
    let opened = shared.endpoint.request(peer, address, &question).await;
    // The groups of a process can have another address for a node than their member lists.
    match shared.process.groups().and_then(|groups| groups.addresses().remove(&peer)) {
        Some(other) if opened.is_err() && other != address => {
            shared.endpoint.request(peer, &other, &question).await.or(opened)
        }
        _ => opened,
    }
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
