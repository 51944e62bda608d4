//! Starts one node.

mod machine;
mod routes;
#[cfg(test)]
mod tests;

use std::process::ExitCode;

use raft_service::{Service, tokio};

/// A request makes many small allocations on several threads, so a fast allocator matters.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[tokio::main]
async fn main() -> ExitCode {
    Service::start(machine::Seats::default()).await.with_queries().serve(routes::add).await
}
