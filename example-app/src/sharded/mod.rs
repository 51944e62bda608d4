//! A second key-value store, which spreads its keys over several Raft groups. It does not use etcd's API,
//! because that API needs one order for all changes.

#[allow(missing_docs, reason = "many names are self-explanatory")]
mod store;

use std::{error::Error, process::ExitCode};

use raft_service::CustomShardedService;

pub use self::store::{Answer, Command, Output, Query, Store, Text};
use crate::settings::Settings;

/// Runs one node. The numbers of groups and shards apply only to a new cluster.
pub async fn serve(
    settings: &Settings,
    initial_groups: u32,
    shards: u32,
) -> Result<ExitCode, Box<dyn Error>> {
    let builder = CustomShardedService::<Store>::custom().settings(settings.node.clone());
    let builder = builder.log_options(settings.log_options()).initial_groups(initial_groups).shards(shards);
    let service = builder.start().await?;
    Ok(service.with_client_routes().serve(|_| {}).await)
}
