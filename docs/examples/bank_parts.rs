// A service with other parts than the default ones.

#[path = "../tests/guides/state_machine.rs"]
#[expect(unreachable_pub, reason = "the page shows it as part of the reader's own crate")]
mod state_machine;

use state_machine::Bank;

// ANCHOR: program
use std::{error::Error, process::ExitCode};

use raft_service::{Service, cannot_start, raft_actor::TokioRuntime, raft_storage_file::Options, tokio};

#[tokio::main]
async fn main() -> ExitCode {
    serve().await.unwrap_or_else(cannot_start)
}

async fn serve() -> Result<ExitCode, Box<dyn Error>> {
    let raft = Service::builder(Bank::default())
        .log_options(Options::default().with_segment_bytes(16 << 20))
        .runtime(TokioRuntime::owned(1)?)
        .start()
        .await?;
    Ok(raft.serve(|_| {}).await)
}
// ANCHOR_END: program
