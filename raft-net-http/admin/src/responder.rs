//! Handles the [RPCs](crate::rpc) of other nodes.

use std::sync::Arc;

use actix_web::rt;
use raft_actor::types::GroupId;
use raft_actor_protocol::{ApiError, error::ErrorKind};
use serde::Serialize;
use tokio::sync::mpsc;

use crate::{
    answer::json,
    routes::{events, faults, members, outboxes, purge},
    rpc::Question,
    state::process::Process,
    survey::narrow,
};

/// Returns the function that answers the questions of other nodes.
pub(crate) fn responder(
    process: Arc<Process>,
) -> impl Fn(String, &str) -> mpsc::Receiver<String> + Send + Sync + 'static {
    move |question, release| {
        let (sender, answers) = mpsc::channel(events::PIECES_MAX);
        let process = process.clone();
        let release = release.to_owned();
        rt::spawn(async move {
            let answer = match serde_json::from_str(&question) {
                Ok(question) => answer(&process, None, question, &sender).await,
                Err(_) => {
                    let message = format!("node {} has an older version; upgrade it first", process.id());
                    Err(ApiError::new(ErrorKind::Unsupported, message))
                }
            };
            if let Some(answer) = answer.unwrap_or_else(|error| Some(failure(&error, &release))) {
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
            let _ = stream.send(success(process.report(&evidence))).await;
            success(evidence)
        }
        Question::Status => success(local?.status().await),
        Question::TransferLeadership { to } => success(local?.transfer_leadership(to).await?),
        Question::WantVoters(count) => success(local?.want_voters(count).await?),
        Question::SkipCommand(index) => success(local?.skip_command(index).await?),
        Question::WaitingEvents(outbox) => success(outboxes::own_events(&local?, outbox, false).await?),
        Question::FailingEvents(outbox) => success(outboxes::own_events(&local?, outbox, true).await?),
        Question::SkipEvent { outbox, key } => {
            success(outboxes::skip_own(&local?, outbox, vec![key]).await.map(|keys| !keys.is_empty())?)
        }
        Question::SkipEvents { outbox, keys } => success(outboxes::skip_own(&local?, outbox, keys).await?),
        Question::Fault(kind) => success(faults::stop_this_process(kind)?),
        Question::ClientAddress => success(process.client_address.get()),
        Question::TakeSnapshot => success(local?.take_snapshot().await?),
        Question::Candidacy(backup) => success(process.candidacy(backup).await?),
        Question::Histories => success(process.histories().await?),
        Question::Found(founding) => success(process.found(*founding).await?),
        Question::Purge => success(purge::purge_own(process).await?),
        Question::Digest(time) => success(local?.digest(time, false).await?),
        Question::DigestInTurn(time) => success(local?.digest(time, true).await?),
        Question::ChangeMembers(change) => success(members::carry_out(&local?.node, *change).await?),
        Question::Events(selection) => {
            // A stream contains only events, so it ends without an error if the group does not run here.
            if let Ok(local) = local {
                events::send_own(&local, selection, stream, events::PATIENCE).await;
            }
            return Ok(None);
        }
    }))
}

fn success(answer: impl Serialize) -> String {
    json(&Ok::<_, ()>(answer))
}

fn failure(error: &ApiError, release: &str) -> String {
    json(&Err::<(), _>(error.for_peer(release)))
}
