use std::process::ExitCode;

use jobqueue::Queue;
use raft_service::{Service, tokio};

#[tokio::main]
async fn main() -> ExitCode {
    Service::start(Queue::default()).await.with_queries().serve(|_| {}).await
}
