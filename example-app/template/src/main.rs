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
    // With this setting, a lost disk and a damaged file heal without an operator.
    let builder = Service::builder(machine::Seats::default()).default_setting("self_repair", "true");
    let builder = builder.default_setting("http_workers", "auto");
    // A client can repeat a write with the header `Idempotency-Key`.
    let builder = builder.default_setting("idempotency_key_lifetime", "1h");
    let raft = builder.start_or_exit().await.with_queries();
    raft.with_command_check(|_request, command| routes::check(command)).serve(routes::add).await
}
