//! Starts one node, and serves its HTTP API.

mod api;
mod login;
mod machine;
mod routes;
mod webhook;

use std::process::ExitCode;

use raft_service::{
    FeedEvent, Login,
    store::{self, StoreService},
    tokio,
};

use crate::{api::Event, machine::App, webhook::Webhook};

/// A request makes many small allocations on several threads, so a fast allocator matters.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[tokio::main]
async fn main() -> ExitCode {
    let own = [login::SETTINGS, Webhook::SETTINGS].concat();
    let builder = store::builder::<App>().default_setting("http_workers", "auto");
    let (builder, (login, webhook)) = builder.read_settings(&own, |it| (login::read(it), Webhook::read(it)));
    let raft = builder.start_or_exit().await;
    raft.deliver_outbox_concurrently("webhook", Webhook::CONCURRENCY, move |event: FeedEvent<Event>| {
        webhook.clone().send(event.idempotency_key(), event.value)
    });
    serve(raft, login).await
}

/// Beside the REST routes, the client routes take each command and query as it is, for generated clients.
async fn serve(raft: StoreService<App>, login: Login) -> ExitCode {
    raft.with_login(login)
        .with_write_requests(api::command_of)
        .with_query_requests(api::query_of)
        .with_openapi_for::<api::Command, api::Query>()
        .serve(routes::add)
        .await
}
