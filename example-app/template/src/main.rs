//! Starts one node.

mod login;
mod machine;
mod routes;
mod user;
mod webhook;

use std::process::ExitCode;

use raft_service::{Defaults, Service, tokio};

use crate::{login::Login, machine::State, webhook::Webhook};

/// A request makes many small allocations on several threads, so a fast allocator matters.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[tokio::main]
async fn main() -> ExitCode {
    let own = [Login::SETTINGS, Webhook::SETTINGS].concat();
    let (builder, (login, webhook)) = Service::builder(State::default())
        .defaults(Defaults::V2)
        .default_setting("http_workers", "auto")
        .read_settings(&own, |values| (Login::read(values), Webhook::read(values)));
    let raft = builder.start_or_exit().await;
    raft.deliver_outbox("webhook", move |event| webhook.clone().send(event));
    routes::serve(raft, login).await
}
