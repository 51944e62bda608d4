// A service with routes for actix-web.

#[path = "../tests/guides/state_machine.rs"]
#[expect(unreachable_pub, reason = "the page shows it as part of the reader's own crate")]
mod state_machine;

use state_machine::{Bank, Command};

// ANCHOR: program
use raft_service::{Error, ErrorKind, IdempotencyKey, Service, tokio, web};

#[tokio::main]
async fn main() -> std::process::ExitCode {
    let raft = Service::start(Bank::default()).await.with_queries();
    raft.serve(|app| {
        app.route("/deposit/{account}/{amount}", web::post().to(deposit));
    })
    .await
}

async fn deposit(
    raft: Service<Bank>,
    key: IdempotencyKey,
    path: web::Path<(String, u64)>,
) -> Result<String, Error> {
    let (account, amount) = path.into_inner();
    let output = raft.write_once(key, "backend", Command::Deposit(account, amount)).await?;
    let balance = output.map_err(|reason| Error::new(ErrorKind::Conflict, reason))?;
    Ok(format!("{balance}\n"))
}
// ANCHOR_END: program
