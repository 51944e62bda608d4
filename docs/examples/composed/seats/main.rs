//! Starts one node.

mod machine;
mod routes;

use std::{error::Error, process::ExitCode};

use actix_web::web;
use raft_actor::{Node, Sessions};
use raft_actor_admin::Admin;
use raft_net_http::{Api, Endpoint, LogWriter, Settings, cannot_start, run};
use raft_storage_file::{FileLog, FileSnapshots, Identity};

#[actix_web::main]
async fn main() -> ExitCode {
    tracing_subscriber::fmt().with_ansi(false).with_writer(LogWriter::stderr).init();
    serve(&Settings::of_this_process()).await.unwrap_or_else(cannot_start)
}

async fn serve(settings: &Settings) -> Result<ExitCode, Box<dyn Error>> {
    let identity = Identity { cluster_id: settings.cluster_id, node_id: settings.node_id };
    let node = settings
        .configure(Node::builder(settings.node_id, Sessions::new(machine::Seats::default())))?
        .storage(FileLog::open(settings.data.join("raft"), identity)?)
        .snapshots(FileSnapshots::open(settings.data.join("snapshots"), identity)?)
        .start()
        .await?;

    // `Endpoint` serves the other nodes, `Api` serves Rust clients, and `Admin` serves operators.
    let endpoint = Endpoint::new(settings.cluster_id, settings.node_id, node.inbox());
    let api = Api::new(&node, &endpoint).with_guard(settings.admin_guard());
    let admin = Admin::new(&node, &endpoint).with_guard(settings.admin_guard());
    let data = web::Data::new(node.clone());
    let routes = move |app: &mut web::ServiceConfig| {
        app.app_data(data.clone()).configure(routes::add).configure(api.routes()).configure(admin.routes());
    };
    Ok(run(&node, &endpoint, settings, routes).await)
}
