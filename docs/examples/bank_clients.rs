// A service without handlers, whose clients use the framework's routes.

#[path = "../tests/guides/state_machine.rs"]
#[expect(unreachable_pub, reason = "the page shows it as part of the reader's own crate")]
mod state_machine;

use state_machine::Bank;

// ANCHOR: program
use raft_service::{Service, tokio};

#[tokio::main]
async fn main() -> std::process::ExitCode {
    let raft = Service::start(Bank::default()).await.with_queries().with_client_routes();
    raft.serve(|_| {}).await
}
// ANCHOR_END: program
