//! A complete node of a replicated service.
//!
//! To build a service of your own, copy the folder `example-app/template`, which is much smaller.

mod witness;

use std::{error::Error, process::ExitCode};

use actix_web::web;
use example_app::{
    api::{self, Api, Keys},
    commands,
    settings::Settings,
    store::Store,
};
use raft_service::Service;

/// A request makes many small allocations on several threads, so a fast allocator matters.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    commands::run(std::env::args_os(), async |settings: &Settings| match settings.node.witness {
        false => serve(settings).await,
        true => witness::serve(settings).await,
    })
}

/// Runs a node with the key-value store.
async fn serve(settings: &Settings) -> Result<ExitCode, Box<dyn Error>> {
    let mut node = settings.node.clone();
    // `store/limits.rs` limits the work of each command and read, so a worker thread would only cost time.
    // Without such limits, remove this line: a slow command would delay the heartbeats.
    node.raft.apply_inline = true;
    // The store has its own encoding and snapshots. Otherwise, `Service::builder` would provide them.
    let builder = Service::custom(Store::default()).with_state_in_memory();
    let service = builder.settings(node).log_options(settings.log_options()).start().await?;

    let node = service.node().clone();
    let api = Api::for_node(&node, service.admin(), &settings.node, |store| store.machine().summary());
    let (bytes_max, revisions) = (settings.quota_backend_bytes, settings.auto_compaction_retention);
    let keys = web::Data::new(Keys::new(api.clone(), bytes_max, revisions));
    api::compact_automatically(&keys);
    let (for_metrics, for_roles) = (keys.clone(), api.clone());
    let service = service.with_open_routes(move |app| {
        app.configure(api::key_metrics(for_metrics.clone())).configure(api::open_routes(for_roles.clone()));
    });
    // The handlers check the quota and the roles, so the framework's client API must not bypass them.
    let service = service.with_client_api(move |app| {
        app.configure(api::key_routes(keys.clone())).configure(api::routes(api.clone()));
    });
    Ok(service.with_alarms(move || api::alarms(node.clone())).serve(|_| {}).await)
}
