// A service with routes for axum.

#[path = "../tests/guides/state_machine.rs"]
#[expect(unreachable_pub, reason = "the page shows it as part of the reader's own crate")]
mod state_machine;

use state_machine::{Bank, Command};

// ANCHOR: program
use raft_service::axum::{
    Router,
    extract::{Path, State},
    routing::post,
};
use raft_service::{Error, ErrorKind, IdempotencyKey, Service, tokio};

#[tokio::main]
async fn main() -> std::process::ExitCode {
    let raft = Service::start(Bank::default()).await.with_queries();
    let router = Router::new().route("/deposit/{account}/{amount}", post(deposit)).with_state(raft.clone());
    raft.serve_axum(router).await
}

async fn deposit(
    State(raft): State<Service<Bank>>,
    key: IdempotencyKey,
    Path((account, amount)): Path<(String, u64)>,
) -> Result<String, Error> {
    let output = raft.write_once(key, "backend", Command::Deposit(account, amount)).await?;
    let balance = output.map_err(|reason| Error::new(ErrorKind::Conflict, reason))?;
    Ok(format!("{balance}\n"))
}
// ANCHOR_END: program
