//! The map of `plain.rs` with shards. The variable `DATA_GROUPS` sets the number of groups.

#[path = "../map.rs"]
mod map;

use raft_service::{ShardedService, tokio};

#[tokio::main]
async fn main() -> std::process::ExitCode {
    let groups =
        std::env::var("DATA_GROUPS").map_or(Ok(1), |text| text.parse()).expect("DATA_GROUPS is a number");
    ShardedService::<map::Map>::builder().initial_groups(groups).start_or_exit().await.serve(|_| ()).await
}
