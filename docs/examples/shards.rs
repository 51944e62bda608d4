#[allow(unreachable_pub, reason = "in the guide, this module is a library")]
#[path = "shards/counters.rs"]
mod counters;

// ANCHOR: main
use std::{error::Error, process::ExitCode};

use counters::Counters;
use raft_actor::{ActixRuntime, ShardedNode};
use raft_actor_admin::Admin;
use raft_net_http::{Endpoint, LogWriter, Settings, ShardApi, cannot_start, run};
use raft_storage_file::{FileGroupStorage, Identity};

#[actix_web::main]
async fn main() -> ExitCode {
    tracing_subscriber::fmt().with_ansi(false).with_writer(LogWriter::stderr).init();
    serve(&Settings::of_this_process()).await.unwrap_or_else(cannot_start)
}

async fn serve(settings: &Settings) -> Result<ExitCode, Box<dyn Error>> {
    let identity = Identity { cluster_id: settings.cluster_id, node_id: settings.node_id };
    // The groups run on two threads.
    let groups = settings.groups(ActixRuntime::new(2)?);
    let storage = FileGroupStorage::new(&settings.data, identity);
    let builder = ShardedNode::<Counters>::builder(&groups, storage).initial_groups(2).shards(60);
    let node = settings.configure_sharded(builder)?.start().await?;

    let endpoint = Endpoint::new(settings.cluster_id, settings.node_id, groups.inbox());
    let api = ShardApi::new(&node, &endpoint).with_guard(settings.admin_guard());
    let admin = Admin::for_groups(&groups, &endpoint).with_guard(settings.admin_guard());
    Ok(run(&groups, &endpoint, settings, move |app| {
        app.configure(api.routes()).configure(admin.routes());
    })
    .await)
}
// ANCHOR_END: main
