//! A complete node of a replicated service.
//!
//! To build a service of your own, copy the folder `example-app/template`, which is much smaller.

use std::{error::Error, process::ExitCode};

use actix_web::web;
use example_app::{
    api::{self, Api, Keys},
    commands,
    settings::Settings,
    store::{Store, Summary},
};
use raft_actor::{ActixRuntime, BatchStateMachine, Node, NodeBuilder, Sessions};
use raft_actor_admin::Admin;
use raft_net_http::{Endpoint, run};
use raft_storage_file::{FileLog, FileSnapshots, Identity, Options};

/// A request makes many small allocations on several threads, so a fast allocator matters.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    commands::run(std::env::args_os(), async |settings: &Settings| match settings.node.witness {
        false => serve(settings).await,
        true => serve_witness(settings).await,
    })
}

/// Runs a node with the key-value store.
async fn serve(settings: &Settings) -> Result<ExitCode, Box<dyn Error>> {
    // `Sessions` applies each write only once, even if a client repeats it.
    let node = start(settings, Node::builder(settings.node.node_id, Sessions::new(Store::default()))).await?;
    let addresses = settings.node.client_addresses.clone();
    let summary = |store: &Sessions<Store>| store.machine().summary();
    let api = Api::new(node.clone(), settings.node.cluster_id, addresses, summary);
    let api = api.with_tls(settings.node.tls.is_some()).with_guard(settings.node.admin_guard());
    let api = web::Data::new(api);
    let (bytes_max, revisions) = (settings.quota_backend_bytes, settings.auto_compaction_retention);
    let keys = web::Data::new(Keys::new(api.clone(), bytes_max, revisions));
    api::compact_automatically(&keys);
    let routes = move |app: &mut web::ServiceConfig| {
        app.configure(api::key_routes(keys.clone()));
    };
    let store = node.clone();
    let with_alarms = |admin: Admin| admin.with_alarms(move || api::alarms(store.clone()));
    Ok(serve_routes(settings, &node, api, with_alarms, routes).await)
}

/// Runs a witness: a node that votes and keeps the log, but has no store.
async fn serve_witness(settings: &Settings) -> Result<ExitCode, Box<dyn Error>> {
    let node = start(settings, Node::witness(settings.node.node_id)).await?;
    let addresses = settings.node.client_addresses.clone();
    let summary = |_: &_| Summary::default();
    let api = Api::new(node.clone(), settings.node.cluster_id, addresses, summary);
    let api = api.with_tls(settings.node.tls.is_some()).with_guard(settings.node.admin_guard());
    let api = web::Data::new(api);
    let routes = move |app: &mut web::ServiceConfig| {
        app.configure(api::witness_routes);
    };
    Ok(serve_routes(settings, &node, api, |admin| admin, routes).await)
}

/// Starts a node that stores its log and its snapshots in files, and reaches the other nodes over HTTP.
async fn start<S: BatchStateMachine>(
    settings: &Settings,
    builder: NodeBuilder<S>,
) -> Result<Node<S>, Box<dyn Error>> {
    let identity = Identity { cluster_id: settings.node.cluster_id, node_id: settings.node.node_id };
    let options = Options::default().with_segment_bytes(settings.segment_bytes);
    let mut config = settings.node.raft.clone();
    // `store/limits.rs` limits the work of each command and read, so a worker thread would only cost time.
    // Without such limits, remove this line: a slow command would delay the heartbeats.
    config.apply_inline = true;
    let node = settings
        .node
        .configure(builder)?
        .config(config)
        .storage(FileLog::open_with(settings.log_directory(), identity, options)?)
        .snapshots(FileSnapshots::open(settings.snapshots_directory(), identity)?)
        .runtime(ActixRuntime::new(1)?)
        .start()
        .await?;
    Ok(node)
}

/// Serves `routes`, those of `api` and those for operators, until the node stops.
async fn serve_routes<S: BatchStateMachine>(
    settings: &Settings,
    node: &Node<S>,
    api: web::Data<Api<S>>,
    configure: impl FnOnce(Admin) -> Admin,
    routes: impl Fn(&mut web::ServiceConfig) + Clone + Send + 'static,
) -> ExitCode {
    let endpoint = Endpoint::new(settings.node.cluster_id, node.id(), node.inbox());
    let admin = configure(Admin::new(node, &endpoint)).with_guard(settings.node.admin_guard());
    api.discover_client_addresses(&admin, &settings.node);
    let all_routes = move |app: &mut web::ServiceConfig| {
        app.configure(admin.routes()).configure(&routes).configure(api::routes(api.clone()));
    };
    run(node, &endpoint, &settings.node, all_routes).await
}
