//! Records `second-database.txt` with the libraries of the second release. See `../README.md`.

#[path = "../database.rs"]
mod database;

use std::sync::Arc;

use raft_actor::{
    ClusterId, Node, NodeId, Sessions, TokioRuntime,
    runtime::SharedRuntime,
    sessions::{SessionCommand, SessionLimits, SessionOutput},
};
use raft_actor_testkit::network::Network;
use raft_storage_file::{FileLog, Identity, Options};

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let runtime: SharedRuntime = Arc::new(TokioRuntime::new(tokio::runtime::Handle::current()));
    let identity = Identity { cluster_id: ClusterId(1), node_id: NodeId(1) };
    let log = FileLog::open_with("1/raft", identity, Options::default().with_segment_bytes(64 << 10));
    let builder = Node::builder(NodeId(1), Sessions::new(database::Database::default()))
        .members([(NodeId(1), "node 1".to_owned())])
        .storage(log.unwrap())
        .transport(Network::new(runtime.clone(), 1).transport(NodeId(1)));
    let node = builder.runtime(runtime).start().await.unwrap();
    node.write(SessionCommand::WithoutSession(1000)).await.unwrap();
    node.add_witness(NodeId(2), "node 2").await.unwrap();
    let (limits, mut retries) = (SessionLimits::default(), Vec::new());
    let named = SessionCommand::OpenNamed { name: "producer".to_owned(), client: 77, limits };
    for open in [SessionCommand::Open(limits), named] {
        let SessionOutput::Opened(session) = node.write(open).await.unwrap() else { panic!() };
        for sequence in [2, 3] {
            let write = SessionCommand::InSession { session, sequence, lowest_awaited: 2, command: 10 };
            retries.push((write.clone(), node.write(write).await.unwrap()));
        }
    }
    let database = node.read(|state| state.machine().clone()).await.unwrap();
    node.shutdown().await;
    let stored = (database.0, Vec::from_iter(database.1), retries);
    std::fs::write("expected.json", serde_json::to_vec(&stored).unwrap()).unwrap();
}
