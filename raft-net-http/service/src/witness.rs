//! A node without state.

use std::{error::Error, process::ExitCode};

use actix_web::{HttpResponse, web};
use raft_actor::{
    Node,
    internal::host::{HostError, RequiredFiles, Started},
    runtime::BoxFuture,
    state_machine::Witness,
};
use raft_actor_client::{
    ApiError,
    error::ErrorKind,
    internal::{QUERY_PATH, SESSION_PATH, WRITE_PATH},
};
use raft_net_http::{Settings, api::Failure, cannot_start, run};
use raft_storage_file::Options;

use crate::{
    defaults::for_service,
    into_send_sync,
    parts::{HttpHost, Parts},
    storage::{Contents, OwnStorage},
};

/// Runs a witness with the admin routes until it stops, and returns the exit code for the process.
///
/// [`Service::start`](crate::Service::start) and `start_or_exit` call this if the setting `witness` is on. A
/// program that uses [`ServiceBuilder::start`](crate::ServiceBuilder::start) calls it itself.
pub async fn serve_witness(settings: &Settings) -> ExitCode {
    serve_boxed(settings, Parts::default()).await
}

/// Without the box, every application would compile the future again.
pub(crate) fn serve_boxed(settings: &Settings, parts: Parts) -> BoxFuture<'_, ExitCode> {
    Box::pin(serve(settings, parts))
}

async fn serve(settings: &Settings, parts: Parts) -> ExitCode {
    let HttpHost { host, settings, endpoint, admin } = match start(settings, parts).await {
        Ok((_, started)) => started,
        Err(error) => return cannot_start(error as Box<dyn Error>),
    };
    run(&host, &endpoint, &settings, move |app| {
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

/// Starts a witness for a program that serves routes of its own.
pub async fn start_witness(
    settings: &Settings,
    log_options: Options,
) -> Result<(Node<Witness>, HttpHost), HostError> {
    start(settings, Parts { log_options, ..Parts::default() }).await
}

async fn start(settings: &Settings, parts: Parts) -> Result<(Node<Witness>, HttpHost), HostError> {
    let settings = for_service(settings.clone());
    let found = parts.http_addresses.clone();
    // A witness always keeps its log in the default files.
    let parts = Parts { storage: OwnStorage::default(), ..parts };
    let builder = parts.into_host(&settings, Contents::Witness, RequiredFiles::LogAndSnapshots).await?;
    let Started { host, node, repairs } =
        builder.start_witness(|builder| settings.configure_in_host(builder).map_err(into_send_sync)).await?;
    Ok((node, HttpHost::new(host, repairs, settings, found)))
}
