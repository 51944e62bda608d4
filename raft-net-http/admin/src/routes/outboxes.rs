//! `/raft/v1/outboxes`: the backlogs, the waiting events, and the skip of one. Any node asks the leaders.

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
}

pub(crate) async fn backlogs(target: Target) -> Answer<BTreeMap<String, OutboxBacklog>> {
    let survey = target.shared.survey(target.group).await;
    survey.check_complete(target.group)?;
    Ok(web::Json(survey.backlogs()))
}

pub(crate) async fn events(target: Target, body: Bytes) -> Answer<Vec<WaitingEvent>> {
    let (Named { outbox, .. }, mut events) = (named(&body)?, Vec::new());
    let survey = target.shared.survey(target.group).await;
    survey.check_complete(target.group)?;
    for Replica { group, node, address } in replicas(&target, &survey, &outbox)? {
        let question = Question::WaitingEvents(outbox.clone()).about(group);
        events.extend(match node == target.shared.process.id() {
            true => own_events(&target.shared.process.local(group)?, outbox.clone()).await?,
            false => {
                rpc::ask(&target.shared, node, &address, question, target.shared.process.change_timeout())
                    .await?
            }
        });
    }
    Ok(web::Json(events))
}

pub(crate) async fn skip(target: Target, body: Bytes) -> Answer<()> {
    let Named { outbox, key } = named(&body)?;
    let key =
        key.ok_or_else(|| ApiError::new(ErrorKind::Invalid, "the body needs the `key` of the event"))?;
    let message = format!(
        "{key:.80?} is not the key of the oldest waiting event, in the outbox or in a shard; it may wait \
         behind another one, have been delivered, or be in a moving shard; see `raftctl outbox list`"
    );
    let survey = target.shared.survey(target.group).await;
    let mut failure =
        survey.check_complete(target.group).err().unwrap_or(ApiError::new(ErrorKind::Conflict, message));
    for Replica { group, node, address } in replicas(&target, &survey, &outbox)? {
        let question = Question::SkipEvent { outbox: outbox.clone(), key: key.clone() }.about(group);
        let skipped = match node == target.shared.process.id() {
            true => skip_own(&target.shared.process.local(group)?, outbox.clone(), key.clone()).await,
            false => {
                rpc::ask(&target.shared, node, &address, question, target.shared.process.change_timeout())
                    .await
            }
        };
        match skipped {
            Ok(true) => return Ok(web::Json(())),
            Ok(false) => {}
            // Another group may have the event.
            Err(error) => failure = error,
        }
    }
    Err(failure.into())
}

pub(crate) async fn own_events(local: &LocalNode, outbox: String) -> Result<Vec<WaitingEvent>, ApiError> {
    let events = local.node.waiting_events(outbox).await;
    let events = events.map_err(|reason| ApiError::new(ErrorKind::Unavailable, reason))?;
    let convert = |(key, text)| {
        let mut event = WaitingEvent::default();
        (event.key, event.text) = (key, text);
        event
    };
    Ok(events.into_iter().map(convert).collect())
}

pub(crate) async fn skip_own(local: &LocalNode, outbox: String, key: String) -> Result<bool, ApiError> {
    local.node.skip_event(outbox, key).await.map_err(|error| match error {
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
