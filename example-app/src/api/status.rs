//! The routes that describe a node: its version, its health, its status and its metrics.

use actix_web::{HttpResponse, web};
use prometheus_client::{
    encoding::prometheus_text,
    metrics::{counter::ConstCounter, gauge::ConstGauge},
    registry::Registry,
};
use raft_actor::{BatchStateMachine, error::ReadError};
use serde::de::IgnoredAny;
use serde_json::json;

use super::{API_VERSION, Answer, Api, Keys, body::Body, error::ApiError};
use crate::store::{AlarmKind, Summary};

pub(super) async fn version() -> HttpResponse {
    HttpResponse::Ok().json(json!({ "etcdserver": API_VERSION, "etcdcluster": API_VERSION }))
}

/// Reports whether a linearizable read succeeds, and whether there is an alarm. With `serializable=true`, the
/// node asks no other node. With `exclude=NOSPACE`, it ignores that alarm.
pub(super) async fn health<S: BatchStateMachine>(
    api: web::Data<Api<S>>,
    options: web::Query<Vec<(String, String)>>,
) -> HttpResponse {
    let is_set = |name: &str, value: &str| options.iter().any(|it| it.0 == name && it.1 == value);
    let problem = async {
        if !is_set("serializable", "true") {
            api.barrier().await?;
        }
        let alarm = api.summary_in_time().await?.alarm.map(AlarmKind::name);
        let alarm = alarm.filter(|alarm| !is_set("exclude", alarm));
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
    let mut errors: Vec<String> = status.failure.iter().chain(&status.refusal).cloned().collect();
    // A node that serves no reads must still say why.
    let summary = match api.summary_in_time().await {
        Ok(summary) => summary,
        Err(error @ (ReadError::Unreachable { .. } | ReadError::TimedOut)) => {
            errors.push(ApiError::from(error).to_string());
            Summary::default()
        }
        Err(_) if status.refusal.is_some() => Summary::default(),
        Err(error) => return Err(error.into()),
    };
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

/// Returns the metrics that etcd's alert rules use, in the text format of Prometheus.
pub(super) async fn metrics(keys: web::Data<Keys>) -> String {
    let has_leader = keys.node().status().await.leader.is_some();
    let leader_changes = keys.node().meters().await.unwrap_or_default().leader_changes;
    let summary = keys.api.summary_in_time().await;
    let mut registry = Registry::default();
    // The encoder appends `_total`.
    let changes = ConstCounter::new(leader_changes);
    registry.register("etcd_server_leader_changes_seen", "Leader changes that the node has seen", changes);
    let mut gauge = |name, help, value: u64| registry.register(name, help, ConstGauge::new(value));
    gauge("etcd_server_has_leader", "Whether the node knows a leader", has_leader.into());
    gauge("etcd_server_quota_backend_bytes", "The maximum size of the store", keys.space.bytes_max);
    if let Ok(summary) = summary {
        gauge("etcd_mvcc_db_total_size_in_bytes", "Store size with old versions", summary.bytes);
        gauge(
            "etcd_mvcc_db_total_size_in_use_in_bytes",
            "Store size without old versions",
            summary.live_bytes,
        );
    }
    let mut text = String::new();
    // Writing to a string cannot fail.
    let _ = prometheus_text::encode(&mut text, &registry);
    text
}
