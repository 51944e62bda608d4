//! `/raft/v1/outboxes`: the backlogs, the waiting events, and their skips. Any node asks the leaders.

use std::collections::BTreeMap;

use actix_web::web::{self, Bytes};
use raft_actor::{
    WriteError,
    types::{GroupId, NodeId},
};
use raft_actor_protocol::{ApiError, OutboxBacklog, WaitingEvent, error::ErrorKind};
use serde::Deserialize;

use crate::{
    answer::{Answer, Failure, parse},
    rpc::{self, Question},
    state::local::LocalNode,
    survey::Survey,
    target::Target,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Named {
    outbox: String,
    key: Option<String>,
    keys: Option<Vec<String>>,
    #[serde(default)]
    failing: bool,
}

pub(crate) async fn backlogs(target: Target) -> Answer<BTreeMap<String, OutboxBacklog>> {
    let survey = target.shared.survey(target.group).await;
    survey.check_complete(target.group)?;
    Ok(web::Json(survey.backlogs()))
}

pub(crate) async fn events(target: Target, body: Bytes) -> Answer<Vec<WaitingEvent>> {
    let (Named { outbox, failing, .. }, mut events) = (named(&body)?, Vec::new());
    let survey = target.shared.survey(target.group).await;
    survey.check_complete(target.group)?;
    for Replica { group, node, address } in replicas(&target, &survey, &outbox)? {
        let question = if failing { Question::FailingEvents } else { Question::WaitingEvents };
        let question = question(outbox.clone()).about(group);
        events.extend(match node == target.shared.process.id() {
            true => own_events(&target.shared.process.local(group)?, outbox.clone(), failing).await?,
            false => {
                rpc::ask(&target.shared, node, &address, question, target.shared.process.change_timeout())
                    .await?
            }
        });
    }
    Ok(web::Json(events))
}

/// With `keys`, the response lists those that were skipped. With one `key`, it is empty, or an error.
pub(crate) async fn skip(target: Target, body: Bytes) -> Answer<Option<Vec<String>>> {
    let Named { outbox, key, keys, .. } = named(&body)?;
    let (keys, is_single): (Vec<String>, bool) = match (key, keys) {
        (Some(key), None) => (vec![key], true),
        (None, Some(keys)) => (keys, false),
        _ => {
            return Err(ApiError::new(
                ErrorKind::Invalid,
                "the body needs the `key` of the event, or `keys`",
            )
            .into());
        }
    };
    let survey = target.shared.survey(target.group).await;
    let (mut failure, mut skipped) = (survey.check_complete(target.group).err(), Vec::new());
    for replica in replicas(&target, &survey, &outbox)? {
        match skip_on(&target, replica, outbox.clone(), keys.clone()).await {
            Ok(keys) => skipped.extend(keys),
            // Another group may have the events.
            Err(error) => failure = Some(error),
        }
        if skipped.len() == keys.len() {
            return Ok(web::Json((!is_single).then_some(skipped)));
        }
    }
    match (failure, &keys[..]) {
        (Some(failure), _) if skipped.is_empty() => Err(failure.into()),
        (_, [key]) if is_single => {
            let message = format!(
                "{key:.80?} is not the key of the oldest waiting event, nor of a failing one; it may wait \
                 behind another one, have been delivered, or be in a moving shard; see `raftctl outbox list`"
            );
            Err(ApiError::new(ErrorKind::Conflict, message).into())
        }
        _ => Ok(web::Json(Some(skipped))),
    }
}

async fn skip_on(
    target: &Target,
    Replica { group, node, address }: Replica,
    outbox: String,
    keys: Vec<String>,
) -> Result<Vec<String>, ApiError> {
    let (shared, timeout) = (&target.shared, target.shared.process.change_timeout());
    match &keys[..] {
        _ if node == shared.process.id() => skip_own(&shared.process.local(group)?, outbox, keys).await,
        // A peer of release 0.2.0 knows only this question.
        [key] => {
            let question = Question::SkipEvent { outbox, key: key.clone() }.about(group);
            let is_skipped: bool = rpc::ask(shared, node, &address, question, timeout).await?;
            Ok(if is_skipped { keys } else { Vec::new() })
        }
        _ => {
            rpc::ask(shared, node, &address, Question::SkipEvents { outbox, keys }.about(group), timeout)
                .await
        }
    }
}

pub(crate) async fn own_events(
    local: &LocalNode,
    outbox: String,
    only_failing: bool,
) -> Result<Vec<WaitingEvent>, ApiError> {
    let events = local.node.waiting_events(outbox, only_failing).await;
    let events = events.map_err(|reason| ApiError::new(ErrorKind::Unavailable, reason))?;
    let events = events.into_iter().map(|listed| {
        let mut event = WaitingEvent::default();
        (event.key, event.text, event.error) = (listed.key, listed.text, listed.error);
        event
    });
    Ok(events.collect())
}

pub(crate) async fn skip_own(
    local: &LocalNode,
    outbox: String,
    keys: Vec<String>,
) -> Result<Vec<String>, ApiError> {
    local.node.skip_events(outbox, keys).await.map_err(|error| match error {
        WriteError::Rejected { .. } => ApiError { error: ErrorKind::Unavailable, ..error.into() },
        error => error.into(),
    })
}

fn named(body: &Bytes) -> Result<Named, Failure> {
    let missing = || ApiError::new(ErrorKind::Invalid, "the body needs the name of the `outbox`");
    Ok(parse::<Option<Named>>(body)?.ok_or_else(missing)?)
}

struct Replica {
    /// `None` in a program with one group.
    group: Option<GroupId>,
    node: NodeId,
    address: String,
}

/// Returns one replica of each group that has the outbox.
fn replicas(target: &Target, survey: &Survey, outbox: &str) -> Result<Vec<Replica>, ApiError> {
    let statuses = survey.newest_statuses().into_iter().filter(|(_, it)| it.outboxes.contains_key(outbox));
    let replicas = Vec::from_iter(statuses.map(|(group, status)| Replica {
        group: target.shared.process.groups().map(|_| group),
        node: status.id,
        address: survey.address(status.id),
    }));
    if replicas.is_empty() {
        let message = format!("no node delivers an outbox named {outbox:.80?}; see `raftctl outbox`");
        return Err(ApiError::new(ErrorKind::Invalid, message));
    }
    Ok(replicas)
}

impl Survey {
    /// Fails if the events of a group would be missing.
    fn check_complete(&self, only: Option<GroupId>) -> Result<(), ApiError> {
        let statuses = self.newest_statuses();
        let silent = self.health.groups.keys().chain(&only).find(|group| !statuses.contains_key(group));
        silent.map_or(Ok(()), |group| {
            let message = format!("no replica of group {group} responds, so its events are unknown");
            Err(ApiError::new(ErrorKind::Unavailable, message))
        })
    }

    pub(crate) fn backlogs(&self) -> BTreeMap<String, OutboxBacklog> {
        let mut totals = BTreeMap::<String, OutboxBacklog>::new();
        for (name, backlog) in self.newest_statuses().into_values().flat_map(|status| &status.outboxes) {
            let total = totals.entry(name.clone()).or_default();
            total.waiting += backlog.waiting;
            total.full_percent = total.full_percent.max(backlog.full_percent);
            total.age_seconds = total.age_seconds.max(backlog.age.as_secs());
        }
        totals
    }
}
