use std::process::ExitCode;

use jobqueue::Queue;
use raft_service::{Defaults, Service, tokio};

#[tokio::main]
async fn main() -> ExitCode {
    let raft = Service::builder(Queue::default()).defaults(Defaults::V2).start_or_exit().await;
    raft.with_client_routes().with_queries().serve(|_| {}).await
}
