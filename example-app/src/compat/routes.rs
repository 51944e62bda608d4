//! `/raft/status`, `/raft/events` and `/raft/admin/*`, behind the same guards as their replacements.

use std::collections::BTreeMap;

use actix_web::{HttpResponse, body, http::StatusCode, web};
use raft_actor::{BatchStateMachine, MembershipChange, NodeId, Status, membership::ChangeError};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{event_stream, json as old};
use crate::api::{Answer, Api, body::Body, error::ApiError, routes::resource};

pub(crate) fn add<S: BatchStateMachine>(config: &mut web::ServiceConfig, api: &Api<S>) {
    let no_events = async || HttpResponse::Ok().content_type("text/event-stream").body(body::None::new());
    for route in [
        resource("/raft/status").get(status::<S>).head(status::<S>),
        resource("/raft/events").get(event_stream::open::<S>).head(no_events),
    ] {
        config.service(route.wrap(api.guard.clone()));
    }
    for route in [
        resource("/raft/admin/snapshot").post(snapshot::<S>),
        resource("/raft/admin/membership").post(membership::<S>),
        resource("/raft/admin/learner").post(learner::<S>),
        resource("/raft/admin/promote").post(promote::<S>),
        resource("/raft/admin/remove").post(remove::<S>),
    ] {
        config.service(api.guard.operator_route(route));
    }
}

async fn status<S: BatchStateMachine>(api: web::Data<Api<S>>) -> HttpResponse {
    HttpResponse::Ok().json(status_json(&api, &api.node.status().await).await)
}

pub(super) async fn status_json<S: BatchStateMachine>(api: &Api<S>, status: &Status) -> Value {
    // A failed node has no revision, but must still report its failure.
    old::status(api.cluster_id, api.summary_in_time().await.map_or(0, |summary| summary.revision), status)
}

async fn snapshot<S: BatchStateMachine>(api: web::Data<Api<S>>) -> Answer {
    let snapshot = api.node.snapshot().await.map_err(|error| ApiError::unavailable(error.to_string()))?;
    Ok(HttpResponse::Ok().json(json!({
        "node_id": api.node.id(),
        "index": snapshot.last.index,
        "term": snapshot.last.term,
        "size_bytes": snapshot.size_bytes,
    })))
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct ChangeBody {
    learners: BTreeMap<NodeId, String>,
    /// Unlike in `/raft/v1/members`, a new witness stays a learner.
    witnesses: BTreeMap<NodeId, String>,
    promote: Vec<NodeId>,
    demote: Vec<NodeId>,
    remove: Vec<NodeId>,
    addresses: BTreeMap<NodeId, String>,
    priorities: BTreeMap<NodeId, u8>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct NodeBody {
    node: NodeId,
    address: String,
}

async fn membership<S: BatchStateMachine>(api: web::Data<Api<S>>, body: Body) -> Answer {
    let request: ChangeBody = body.decode()?;
    let mut change = MembershipChange::new();
    for (node, address) in request.learners {
        change = change.add_learner(node, checked(&api, &address)?);
    }
    for (node, address) in request.witnesses {
        change = change.add_witness(node, checked(&api, &address)?);
    }
    for (node, priority) in request.priorities {
        change = change.set_priority(node, priority);
    }
    for (node, address) in request.addresses {
        change = change.set_address(node, checked(&api, &address)?);
    }
    change = request.promote.into_iter().fold(change, MembershipChange::promote);
    change = request.demote.into_iter().fold(change, MembershipChange::demote);
    apply(&api, request.remove.into_iter().fold(change, MembershipChange::remove)).await
}

async fn learner<S: BatchStateMachine>(api: web::Data<Api<S>>, body: Body) -> Answer {
    let NodeBody { node, address } = body.decode()?;
    apply(&api, MembershipChange::new().add_learner(node, checked(&api, &address)?)).await
}

async fn promote<S: BatchStateMachine>(api: web::Data<Api<S>>, body: Body) -> Answer {
    apply(&api, MembershipChange::new().promote(body.decode::<NodeBody>()?.node)).await
}

async fn remove<S: BatchStateMachine>(api: web::Data<Api<S>>, body: Body) -> Answer {
    apply(&api, MembershipChange::new().remove(body.decode::<NodeBody>()?.node)).await
}

fn checked<S: BatchStateMachine>(api: &Api<S>, address: &str) -> Result<String, ApiError> {
    let address = api.member_address(address).map_err(|error| ApiError::invalid(error.to_string()));
    Ok(address?.to_string())
}

async fn apply<S: BatchStateMachine>(api: &Api<S>, change: MembershipChange) -> Answer {
    api.node.change_membership(change).await.map_err(change_error)?;
    // The change has succeeded. If this node cannot catch up, it returns the members that it knows.
    let _ = api.members_now().await;
    Ok(HttpResponse::Ok().json(json!({ "membership": old::members(&api.node.status().await) })))
}

/// Keeps the full reason. An unknown outcome has status 504, because old clients retry after 503.
fn change_error(error: ChangeError) -> ApiError {
    let error = ApiError { text: error.to_string(), ..error.into() };
    if error.is_unknown { ApiError { status: StatusCode::GATEWAY_TIMEOUT, code: 4, ..error } } else { error }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_outcome_differs_from_a_rejection() {
        assert_eq!(change_error(ChangeError::Unknown).status, 504);
        assert_eq!(change_error(ChangeError::InProgress).status, 503);
    }
}
