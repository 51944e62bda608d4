//! The routes about alarms, checksums and users. There are no users, and nothing to defragment.

use actix_web::{HttpRequest, HttpResponse, web};
use raft_actor::{Sessions, node::Consistency};
use serde_json::json;

use super::{Answer, Keys, body::Body, error::ApiError};
use crate::store::{AlarmAction, AlarmRequest, Command, Compact, Reply, Response, Store};

pub(super) async fn alarm(keys: web::Data<Keys>, http: HttpRequest, body: Body) -> Answer {
    let request: AlarmRequest = body.decode()?;
    if request.action != AlarmAction::Get {
        // An alarm stops the writes of all clients.
        if let Some(refusal) = keys.api.guard.clone().for_operators().refusal(&http) {
            return Ok(refusal);
        }
        return keys.write(&http, Command::Alarm(request)).await;
    }
    let read = move |store: &Sessions<Store>| {
        let (store, alarm) = (store.machine(), request.alarm);
        Response { revision: store.summary().revision, result: Ok(Reply::Alarms(store.alarms(alarm))) }
    };
    let response = keys.api.unless_rejected(keys.node().read(read)).await?;
    keys.answer_read(response).await
}

/// Returns a checksum of this node's data. Nodes that have compacted the same revision return the same one.
pub(super) async fn hash(keys: web::Data<Keys>, body: Body) -> Answer {
    let Compact { revision } = body.decode()?;
    let read = move |store: &Sessions<Store>| {
        let store = store.machine();
        store.hash(revision).map(|hash| (hash, store.summary()))
    };
    let (hash, summary) = keys.node().read_with(Consistency::Local, read).await??;
    let hash = web::block(hash).await.map_err(|_| ApiError::stopped())?;
    let fields = json!({ "hash": hash, "compact_revision": summary.compacted.to_string() });
    Ok(keys.api.answer(summary.revision, fields))
}

pub(super) async fn defragment() -> HttpResponse {
    HttpResponse::Ok().json(json!({}))
}

pub(super) async fn auth_status(keys: web::Data<Keys>) -> Answer {
    Ok(keys.api.answer(keys.api.summary().await?.revision, json!({ "authRevision": "1" })))
}

pub(super) async fn authenticate() -> Answer {
    Err(ApiError::precondition("etcdserver: authentication is not enabled"))
}
