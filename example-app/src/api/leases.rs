//! The routes for leases: grant, keepalive, timetolive, revoke and leases.

use std::{
    convert::Infallible,
    time::{Duration, Instant},
};

use actix_web::{HttpRequest, HttpResponse, web};
use futures_util::stream;
use raft_actor::{
    Sessions,
    error::WriteError,
    sessions::{SessionCommand, SessionOutput},
};
use serde_json::json;

use super::{Answer, Keys, body::Body, error::ApiError, response};
use crate::store::{Command, LeaseAction, LeaseRequest, Response, Store};

/// How long a node tries to renew a lease while the cluster changes its leader.
const RENEW_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause between two attempts.
const RENEW_PAUSE: Duration = Duration::from_millis(50);

pub(super) async fn grant(keys: web::Data<Keys>, http: HttpRequest, body: Body) -> Answer {
    let mut request: LeaseRequest = body.decode()?;
    if request.id == 0 {
        // The id is random, so that a client with an old id can't renew the lease of another client, even if
        // the cluster was restored from a backup. JavaScript and Lua can represent numbers below 2^53.
        request.id = fastrand::i64(1..1 << 53);
    }
    keys.write(&http, Command::Lease(LeaseAction::Grant, request)).await
}

pub(super) async fn time_to_live(keys: web::Data<Keys>, http: HttpRequest, body: Body) -> Answer {
    keys.write(&http, Command::Lease(LeaseAction::TimeToLive, body.decode()?)).await
}

pub(super) async fn revoke(keys: web::Data<Keys>, http: HttpRequest, body: Body) -> Answer {
    keys.write(&http, Command::Lease(LeaseAction::Revoke, body.decode()?)).await
}

/// Renews one lease after the other. If that fails, returns an error with a status, because clients would
/// take an answer without a TTL for a lease that has expired.
pub(super) async fn keep_alive(keys: web::Data<Keys>, body: Body) -> Answer {
    let mut lines = Vec::new();
    for request in body.decode_all::<LeaseRequest>()? {
        // An error can follow other renewals, or an attempt with an unknown outcome.
        let renewed = keys.api.unless_rejected(keys.renew(request)).await;
        let Response { revision, result } = renewed.map_err(ApiError::maybe_done)?;
        let line = response::message(keys.api.header(revision), &result?) + "\n";
        lines.push(Ok::<_, Infallible>(web::Bytes::from(line)));
    }
    Ok(HttpResponse::Ok().content_type("application/json").streaming(stream::iter(lines)))
}

pub(super) async fn leases(keys: web::Data<Keys>) -> Answer {
    let read = |store: &Sessions<Store>| (store.machine().summary().revision, store.machine().leases());
    let (revision, ids) = keys.api.unless_rejected(keys.node().read(read)).await?;
    let leases: Vec<_> = ids.iter().map(|id| json!({ "ID": id.to_string() })).collect();
    Ok(keys.api.answer(revision, json!({ "leases": leases })))
}

impl Keys {
    /// Renews a lease. If the outcome is unknown, tries again, because renewing a lease twice does no harm.
    async fn renew(&self, request: LeaseRequest) -> Result<Response, ApiError> {
        let command = || SessionCommand::WithoutSession(Command::Lease(LeaseAction::KeepAlive, request));
        let began = Instant::now();
        loop {
            match self.node().write(command()).await {
                Ok(SessionOutput::Output(response)) => return Ok(response),
                Err(WriteError::Unknown | WriteError::NotLeader { .. })
                    if began.elapsed() < RENEW_TIMEOUT =>
                {
                    tokio::time::sleep(RENEW_PAUSE).await;
                }
                Err(error) => return Err(error.into()),
                // Cannot happen: only commands of sessions have other outputs.
                Ok(_) => return Err(ApiError::internal("the store returned no answer to a command")),
            }
        }
    }
}
