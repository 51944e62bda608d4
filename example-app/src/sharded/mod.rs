//! A second key-value store, which spreads its keys over several Raft groups. It does not use etcd's API,
//! because that API needs one order for all changes.

#[allow(missing_docs, reason = "many names are self-explanatory")]
mod store;

use std::{error::Error, process::ExitCode};

use raft_service::CustomShardedService;
use raft_storage_file::{Options, SharedGroupStorage};

pub use self::store::{Answer, Command, Output, Query, Store, Text};
use crate::settings::Settings;

/// Runs one node. The numbers of groups and shards apply only to a new cluster.
pub async fn serve(
    settings: &Settings,
    initial_groups: u32,
    shards: u32,
) -> Result<ExitCode, Box<dyn Error>> {
    let repair = settings.repair_files(true).await?;
    let options = Options::default().with_segment_bytes(settings.segment_bytes);
    let storage = SharedGroupStorage::new(&settings.node.data, settings.identity()).with_options(options);
    let builder = CustomShardedService::<Store>::custom().settings(settings.node.clone()).storage(storage);
    let service = builder.initial_groups(initial_groups).shards(shards).start().await?;
    service.admin().report_startup_repairs(repair);
    Ok(service.with_client_routes().serve(|_| {}).await)
}
