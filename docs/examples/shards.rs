#[allow(unreachable_pub, reason = "in the guide, this module is a library")]
#[path = "shards/counters.rs"]
mod counters;

// ANCHOR: main
use counters::Counters;
use raft_service::{ShardedService, tokio};

#[tokio::main]
async fn main() -> std::process::ExitCode {
    let raft = ShardedService::<Counters>::start().await;
    raft.with_client_routes().serve(|_| {}).await
}
// ANCHOR_END: main
