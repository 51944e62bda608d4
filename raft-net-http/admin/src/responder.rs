//! Handles the [RPCs](crate::rpc) of other nodes.

use std::sync::Arc;

use actix_web::rt;
use raft_actor::types::GroupId;
use raft_actor_protocol::{ApiError, error::ErrorKind};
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
        Question::WantVoters(count) => json(&local?.want_voters(count).await),
        Question::SkipCommand(index) => json(&local?.skip_command(index).await),
        Question::WaitingEvents(outbox) => json(&outboxes::own_events(&local?, outbox, false).await),
        Question::FailingEvents(outbox) => json(&outboxes::own_events(&local?, outbox, true).await),
        Question::SkipEvent { outbox, key } => {
            json(&outboxes::skip_own(&local?, outbox, vec![key]).await.map(|keys| !keys.is_empty()))
        }
        Question::SkipEvents { outbox, keys } => json(&outboxes::skip_own(&local?, outbox, keys).await),
        Question::Fault(kind) => json(&faults::stop_this_process(kind)),
        Question::ClientAddress => json(&Ok::<_, ApiError>(process.client_address.get())),
        Question::TakeSnapshot => json(&local?.take_snapshot().await),
        Question::Candidacy(backup) => json(&process.candidacy(backup).await),
        Question::Histories => json(&process.histories().await),
        Question::Found(founding) => json(&process.found(*founding).await),
        Question::Purge => json(&purge::purge_own(process).await),
        Question::Digest(time) => json(&local?.digest(time, false).await),
        Question::DigestInTurn(time) => json(&local?.digest(time, true).await),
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
