//! A second key-value store, which spreads its keys over several Raft groups. It does not use etcd's API,
//! because that API needs one order for all changes.

#[allow(missing_docs, reason = "many names are self-explanatory")]
mod store;

use std::{error::Error, process::ExitCode, thread};

use raft_actor::{ActixRuntime, ShardedNode};
use raft_actor_admin::Admin;
use raft_net_http::{Endpoint, ShardApi, run};
use raft_storage_file::{Identity, Options, SharedGroupStorage};

pub use self::store::{Answer, Command, Output, Query, Store, Text};
use crate::settings::Settings;

/// Runs one node. The numbers of groups and shards apply only to a new cluster.
pub async fn serve(
    settings: &Settings,
    initial_groups: u32,
    shards: u32,
) -> Result<ExitCode, Box<dyn Error>> {
    let options = Options::default().with_segment_bytes(settings.segment_bytes);
    let settings = &settings.node;
    let identity = Identity { cluster_id: settings.cluster_id, node_id: settings.node_id };
    let storage = SharedGroupStorage::new(&settings.data, identity).with_options(options);
    let groups = settings.groups(ActixRuntime::new(thread::available_parallelism()?.get())?);
    let builder =
        ShardedNode::<Store>::builder(&groups, storage).initial_groups(initial_groups).shards(shards);
    let node = settings.configure_sharded(builder)?.start().await?;

    let endpoint = Endpoint::new(settings.cluster_id, settings.node_id, groups.inbox());
    let api = ShardApi::new(&node, &endpoint).with_guard(settings.admin_guard());
    let admin = Admin::for_groups(&groups, &endpoint).with_guard(settings.admin_guard());
    Ok(run(&groups, &endpoint, settings, move |app| {
        app.configure(api.routes()).configure(admin.routes());
    })
    .await)
}
