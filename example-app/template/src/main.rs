//! Starts one node, and serves its HTTP API.

mod api;
mod login;
mod machine;
mod webhook;

use std::process::ExitCode;

use raft_service::{
    Caller, EventStream, LastEventId, Login,
    store::{self, StoreService},
    tokio, web,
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
    raft.deliver_outbox_concurrently("webhook", Webhook::CONCURRENCY, move |event| {
        webhook.clone().send(event)
    });
    serve(raft, login).await
}

async fn serve(raft: StoreService<App>, login: Login) -> ExitCode {
    raft.with_login(login)
        .with_write_requests(api::command_of)
        .with_query_requests(api::query_of)
        .with_openapi_for::<api::Command, api::Query>()
        .serve(|app| _ = app.service(web::resource("/events").get(events)))
        .await
}

async fn events(raft: StoreService<App>, user: Caller<String>, after: LastEventId) -> EventStream {
    EventStream::new(raft.follow(after.number()).await, move |event| api::event_for(&user, event.value))
}
