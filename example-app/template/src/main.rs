//! Starts one node.

mod machine;
mod routes;

use std::process::ExitCode;

use raft_service::{Service, tokio};

#[tokio::main]
async fn main() -> ExitCode {
    Service::start(machine::Seats::default()).await.with_queries().serve(routes::add).await
}
