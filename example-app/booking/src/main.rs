//! Starts one node of a service that books rooms.

mod deployment;
#[path = "../../template/src/login.rs"]
mod login;
mod machine;
mod routes;
#[path = "../../template/src/webhook.rs"]
mod webhook;

use std::process::ExitCode;

use raft_service::{FeedEvent, store, tokio};

use crate::{
    machine::{Event, Rooms},
    webhook::Webhook,
};

/// A request makes many small allocations on several threads, so a fast allocator matters.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[tokio::main]
async fn main() -> ExitCode {
    let own = [login::SETTINGS, Webhook::SETTINGS, deployment::SETTINGS].concat();
    let builder = store::builder::<Rooms>().default_setting("http_workers", "auto");
    let (builder, (login, webhook, deployment)) =
        builder.read_settings(&own, |it| (login::read(it), Webhook::read(it), deployment::read(it)));
    let raft = builder.start_or_exit().await;
    raft.deliver_outbox_concurrently("webhook", Webhook::CONCURRENCY, move |event: FeedEvent<Event>| {
        let (webhook, key) = (
            webhook.clone(),
            deployment::unique_key(event.idempotency_key(), event.has_origin(), &deployment),
        );
        async move { webhook.send(key?, event.value).await }
    });
    routes::serve(raft, login).await
}
