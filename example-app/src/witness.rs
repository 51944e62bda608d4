//! A node that votes and keeps the log, but has no store. `raft_service::serve_witness` serves no routes of
//! the application, and etcd's clients ask every member for its status. So this file composes the parts.

use std::{error::Error, process::ExitCode};

use example_app::{
    api::{self, Api},
    settings::Settings,
    store::Summary,
};
use raft_actor::Node;
use raft_actor_admin::Admin;
use raft_net_http::{Endpoint, run};
use raft_storage_file::FileSnapshots;

pub(crate) async fn serve(settings: &Settings) -> Result<ExitCode, Box<dyn Error>> {
    let repair = settings.repair_files(false).await?;
    let builder =
        settings.node.configure(Node::witness(settings.node.node_id))?.storage(settings.open_log()?);
    let builder =
        builder.snapshots(FileSnapshots::open(settings.snapshots_directory(), settings.identity())?);
    let settings = &settings.node;
    let node = builder.transport(settings.transport().with_sharding(false)).start().await?;

    let endpoint = Endpoint::new(settings.cluster_id, settings.node_id, node.inbox()).with_sharding(false);
    let admin = Admin::new(&node, &endpoint).with_guard(settings.admin_guard());
    admin.report_startup_repairs(repair);
    let api = Api::for_node(&node, &admin, settings, |_| Summary::default());
    Ok(run(&node, &endpoint, settings, move |app| {
        app.configure(admin.routes()).configure(api::witness_routes);
        app.configure(api::open_routes(api.clone())).configure(api::routes(api.clone()));
    })
    .await)
}
