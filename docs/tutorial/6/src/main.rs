mod login;

use std::process::ExitCode;

use raft_service::{Service, tokio};

#[tokio::main]
async fn main() -> ExitCode {
    let builder = Service::builder(jobqueue::Queue::default());
    let (builder, login) = builder.read_settings(login::SETTINGS, login::read);
    let raft = builder.start_or_exit().await;
    raft.with_login(login)
        .with_write_requests(jobqueue::command_of)
        .with_query_requests(jobqueue::query_of)
        .serve(|_| {})
        .await
}
