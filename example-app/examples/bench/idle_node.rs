//! A node with many empty, durable groups. The sharded store has at most 256 groups, so this program acts as
//! the node if the variable [`GROUPS_VARIABLE`] is set.

use std::{process::ExitCode, thread};

use futures_util::future::try_join_all;
use raft_actor::{ActixRuntime, GroupId, NodeBuilder, Sessions};
use raft_actor_admin::Admin;
use raft_net_http::{Endpoint, Settings, cannot_start, run};
use raft_storage_file::{FileLog, FileSnapshots, Identity};

use crate::Failure;

pub(crate) const GROUPS_VARIABLE: &str = "BENCH_IDLE_GROUPS";

type Machine = Sessions<example_app::sharded::Store>;

pub(crate) fn main(count: &str) -> ExitCode {
    let settings: Settings = Settings::of_this_process();
    actix_web::rt::System::new().block_on(serve(&settings, count)).unwrap_or_else(cannot_start)
}

async fn serve(settings: &Settings, count: &str) -> Result<ExitCode, Failure> {
    let identity: Identity = Identity { cluster_id: settings.cluster_id, node_id: settings.node_id };
    let groups = settings.groups(ActixRuntime::new(thread::available_parallelism()?.get())?);
    let mut builders: Vec<NodeBuilder<Machine>> = Vec::new();
    for group in (0..count.parse()?).map(GroupId) {
        let builder: NodeBuilder<Machine> =
            settings.configure(groups.node(group, Sessions::new(Default::default())))?;
        let directory = settings.data.join(format!("group{group}"));
        let builder: NodeBuilder<Machine> = builder
            .storage(FileLog::open(directory.join("raft"), identity)?)
            .snapshots(FileSnapshots::open(directory.join("snapshots"), identity)?);
        builders.push(builder);
    }
    let _nodes = try_join_all(builders.into_iter().map(NodeBuilder::start)).await?;
    let endpoint: Endpoint = Endpoint::new(settings.cluster_id, settings.node_id, groups.inbox());
    let admin: Admin = Admin::for_groups(&groups, &endpoint).with_guard(settings.admin_guard());
    Ok(run(&groups, &endpoint, settings, move |app| {
        app.configure(admin.routes());
    })
    .await)
}
