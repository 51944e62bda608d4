//! Records `service.txt`. See `../README.md`.

#[path = "../orders.rs"]
mod orders;

use raft_service::raft_actor::sessions::{SessionCommand, SessionLimits, SessionOutput};

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let service = orders::start("data".as_ref()).await;
    let node = service.node();
    let opened = node.write(SessionCommand::Open(SessionLimits::default())).await.unwrap();
    let SessionOutput::Opened(session) = opened else { panic!("{opened:?}") };
    for (sequence, command) in (1..).zip(orders::commands()) {
        let write = SessionCommand::InSession { session, sequence, lowest_awaited: 1, command };
        node.write(write).await.unwrap();
        if sequence == 3 {
            node.snapshot().await.unwrap();
        }
    }
    node.shutdown().await;
    std::fs::write("session.json", session.0.to_string()).unwrap();
}
