// A service with other parts than the default ones.

#[path = "../tests/guides/state_machine.rs"]
#[expect(unreachable_pub, reason = "the page shows it as part of the reader's own crate")]
mod state_machine;

use state_machine::Bank;

// ANCHOR: program
use std::{error::Error, process::ExitCode};

use raft_service::{
    Service, Settings, cannot_start,
    raft_actor::TokioRuntime,
    raft_storage_file::{FileLog, Identity, Options},
    tokio,
};

#[tokio::main]
async fn main() -> ExitCode {
    serve().await.unwrap_or_else(cannot_start)
}

async fn serve() -> Result<ExitCode, Box<dyn Error>> {
    let builder = Service::builder(Bank::default()).run_subcommand();
    let settings = Settings::of_this_process();
    let identity = Identity { cluster_id: settings.cluster_id, node_id: settings.node_id };
    let options = Options::default().with_segment_bytes(16 << 20);
    let raft = builder
        .storage(FileLog::open_with(settings.data.join("raft"), identity, options)?)
        .runtime(TokioRuntime::owned(1)?)
        .settings(settings)
        .start()
        .await?;
    Ok(raft.serve(|_| {}).await)
}
// ANCHOR_END: program
