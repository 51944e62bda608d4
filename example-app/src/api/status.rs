//! The routes that describe a node: its version, its health and its status.

use actix_web::{HttpRequest, HttpResponse, web};
use raft_actor::{BatchStateMachine, error::ReadError};
use serde::de::IgnoredAny;
use serde_json::json;

use super::{API_VERSION, Answer, Api, body::Body, error::ApiError};
use crate::store::AlarmKind;

pub(super) async fn version() -> HttpResponse {
    HttpResponse::Ok().json(json!({ "etcdserver": API_VERSION, "etcdcluster": API_VERSION }))
}

/// Reports whether a linearizable read succeeds, and whether there is an alarm. With `serializable=true`, the
/// node asks no other node. With `exclude=NOSPACE`, it ignores that alarm.
pub(super) async fn health<S: BatchStateMachine>(
    api: web::Data<Api<S>>,
    request: HttpRequest,
) -> HttpResponse {
    let is_set = |option: &str| request.query_string().split('&').any(|found| found == option);
    let problem = async {
        if !is_set("serializable=true") {
            api.barrier().await?;
        }
        let alarm = api.summary().await?.alarm.map(AlarmKind::name);
        let alarm = alarm.filter(|alarm| !is_set(&format!("exclude={alarm}")));
        Ok::<_, ReadError>(alarm.map(|alarm| format!("ALARM {alarm}")))
    };
    match problem.await.unwrap_or_else(|error| Some(ApiError::from(error).to_string())) {
        None => HttpResponse::Ok().json(json!({ "health": "true", "reason": "" })),
        Some(reason) => {
            HttpResponse::ServiceUnavailable().json(json!({ "health": "false", "reason": reason }))
        }
    }
}

pub(super) async fn status<S: BatchStateMachine>(api: web::Data<Api<S>>, body: Body) -> Answer {
    body.decode::<IgnoredAny>()?;
    let status = api.node.status().await;
    let summary = api.summary().await?;
    let mut errors: Vec<String> = status.failure.iter().cloned().collect();
    errors.extend(status.leader.is_none().then(|| "etcdserver: no leader".to_owned()));
    errors.extend(summary.alarm.map(|alarm| format!("alarm:{}", alarm.name())));
    let fields = json!({
        "version": API_VERSION,
        "dbSize": summary.bytes.to_string(),
        "dbSizeInUse": summary.live_bytes.to_string(),
        "leader": status.leader.map(|leader| leader.0.to_string()),
        "raftIndex": status.commit_index.0.to_string(),
        "raftTerm": status.term.0.to_string(),
        "raftAppliedIndex": status.applied_index.0.to_string(),
        "errors": errors,
        "isLearner": status.membership.learners().contains(&status.id),
    });
    Ok(api.answer(summary.revision, fields))
}
