//! A node without state.

use std::{error::Error, process::ExitCode};

use actix_web::{HttpResponse, web};
use raft_actor::{Node, runtime::BoxFuture, state_machine::Witness};
use raft_actor_admin::Admin;
use raft_actor_client::{
    ApiError,
    error::ErrorKind,
    internal::{QUERY_PATH, SESSION_PATH, WRITE_PATH},
};
use raft_net_http::{Endpoint, Settings, api::Failure, cannot_start, run};

use crate::{
    defaults::for_service,
    logging,
    parts::{self, OnInbox, Parts},
    storage,
};

/// Runs a witness with the admin routes until it stops, and returns the exit code for the process.
///
/// [`Service::start`](crate::Service::start) and `start_or_exit` call this if the setting `witness` is on. A
/// program that uses [`ServiceBuilder::start`](crate::ServiceBuilder::start) calls it itself.
pub async fn serve_witness(settings: &Settings) -> ExitCode {
    serve_boxed(settings, Parts::default(), None).await
}

/// Without the box, every application would compile the future again.
pub(crate) fn serve_boxed(
    settings: &Settings,
    parts: Parts,
    on_inbox: Option<OnInbox>,
) -> BoxFuture<'_, ExitCode> {
    Box::pin(serve(settings, parts, on_inbox))
}

async fn serve(settings: &Settings, parts: Parts, on_inbox: Option<OnInbox>) -> ExitCode {
    logging::start();
    if let Err(error) = settings.check_peers().await {
        return cannot_start(error);
    }
    let repair = match storage::repair(settings, &parts, storage::Files::LogAndSnapshots).await {
        Ok(repair) => repair,
        Err(error) => return cannot_start(error),
    };
    let node: Node<Witness> = match start(settings, &parts).await {
        Ok(node) => node,
        Err(error) => return cannot_start(error),
    };
    if let Err(error) = parts::listen(on_inbox, settings, node.inbox()) {
        node.shutdown().await;
        return cannot_start(error);
    }
    let endpoint = Endpoint::new(settings.cluster_id, settings.node_id, node.inbox())
        .with_sharding(false)
        .with_http_addresses(parts.http_addresses);
    let admin: Admin = Admin::new(&node, &endpoint).with_guard(settings.admin_guard());
    admin.report_startup_repairs(repair);
    run(&node, &endpoint, settings, move |app| {
        app.configure(admin.routes()).route(WRITE_PATH, web::to(refuse));
        app.route(QUERY_PATH, web::to(refuse)).route(SESSION_PATH, web::to(refuse));
    })
    .await
}

/// Makes a client try its next address. It would take a 404 for a mistake, and give up.
async fn refuse() -> Result<HttpResponse, Failure> {
    let message = "this node is a witness: it votes, but serves no clients; use another node";
    Err(Failure(ApiError::new(ErrorKind::Unavailable, message)))
}

async fn start(settings: &Settings, parts: &Parts) -> Result<Node<Witness>, Box<dyn Error>> {
    let mut builder = for_service(settings.clone())
        .configure(Node::witness(settings.node_id))?
        .transport(settings.transport().with_sharding(false))
        .storage(storage::open_log(settings, parts)?)
        .snapshots(storage::open_snapshots(settings)?);
    if let Some(own) = parts.own_transport(settings) {
        builder = builder.transport(own);
    }
    if let Some(runtime) = parts.runtime.clone() {
        builder = builder.runtime(runtime);
    }
    Ok(builder.start().await?)
}
