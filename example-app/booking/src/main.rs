//! Starts one node of a service that books rooms.

#[path = "../../template/src/login.rs"]
mod login;
mod machine;
mod routes;
#[path = "../../template/src/webhook.rs"]
mod webhook;

use std::process::ExitCode;

use raft_service::{store, tokio};

use crate::{
    machine::{Event, Rooms},
    webhook::Webhook,
};

/// A request makes many small allocations on several threads, so a fast allocator matters.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[tokio::main]
async fn main() -> ExitCode {
    let own = [login::SETTINGS, Webhook::SETTINGS].concat();
    let builder = store::builder::<Rooms>().default_setting("http_workers", "auto");
    let (builder, (login, webhook)) = builder.read_settings(&own, |it| (login::read(it), Webhook::read(it)));
    let raft = builder.start_or_exit().await;
    raft.deliver_outbox_concurrently("webhook", Webhook::CONCURRENCY, move |event| {
        webhook.clone().send(event)
    });
    routes::serve(raft, login).await
}
