//! The map of `plain.rs` with shards. The variable `DATA_GROUPS` sets the number of groups.

use raft_service::{ShardedService, tokio};

use crate::plain::map::Map;

#[tokio::main]
pub async fn main() -> std::process::ExitCode {
    let groups =
        std::env::var("DATA_GROUPS").map_or(Ok(1), |text| text.parse()).expect("DATA_GROUPS is a number");
    start!(ShardedService::<Map>::builder().initial_groups(groups)).serve(|_| ()).await
}
