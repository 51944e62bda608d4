//! A node that votes and keeps the log, but has no store. `raft_service::serve_witness` serves no routes of
//! the application, and etcd's clients ask every member for its status. So this file adds them.

use std::{error::Error, process::ExitCode};

use example_app::{
    api::{self, Api},
    settings::Settings,
    store::Summary,
};
use raft_net_http::run;
use raft_service::internal::{HttpHost, start_witness};

pub(crate) async fn serve(settings: &Settings) -> Result<ExitCode, Box<dyn Error>> {
    let started = start_witness(&settings.node, settings.log_options()).await;
    let (node, HttpHost { settings, endpoint, admin, .. }) =
        started.map_err(|error| error as Box<dyn Error>)?;
    let api = Api::for_node(&node, &admin, &settings, |_| Summary::default());
    Ok(run(&node, &endpoint, &settings, move |app| {
        app.configure(admin.routes()).configure(api::witness_routes);
        app.configure(api::open_routes(api.clone())).configure(api::routes(api.clone()));
    })
    .await)
}
