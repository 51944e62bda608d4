//! The suite for transports, and the guards of the server.

use std::{
    collections::HashMap,
    sync::{Arc, mpsc},
    thread::{self, JoinHandle},
    time::Duration,
};

use async_trait::async_trait;
use composed::grpc::{self, GrpcTransport};
use raft_actor::{
    ClusterId, NodeId, TokioRuntime,
    runtime::SharedRuntime,
    transport::{Inbox, Transport, TransportError},
};
use raft_actor_testkit::suite::transport::{self, Collector, TransportFixture};
use raft_harness::ports;
use tokio::{runtime::Builder, sync::oneshot};

const CLUSTER: ClusterId = ClusterId(1);

/// A server on its own thread, which stands for a process.
struct Server {
    /// Dropping this suspends the thread.
    running: Option<oneshot::Sender<()>>,
    /// Dropping this, too, ends the thread, and closes its sockets.
    alive: mpsc::Sender<()>,
    thread: JoinHandle<()>,
}

#[derive(Default)]
struct Fixture(HashMap<NodeId, Server>);

#[async_trait]
impl TransportFixture for Fixture {
    fn runtime(&self) -> SharedRuntime {
        Arc::new(TokioRuntime::current())
    }

    fn transport(&self, _: NodeId) -> Box<dyn Transport> {
        Box::new(GrpcTransport::new(CLUSTER))
    }

    async fn listen(&mut self, node: NodeId, inbox: Arc<dyn Inbox>) -> String {
        let address = ports::reserve().to_string();
        let listener = grpc::bind(&address, false).unwrap();
        let ((running, suspended), (alive, ended)) = (oneshot::channel(), mpsc::channel());
        let thread = thread::spawn(move || {
            let runtime = Builder::new_current_thread().enable_all().build().unwrap();
            runtime.spawn(grpc::serve(listener, (CLUSTER, node), inbox));
            let _ = runtime.block_on(suspended);
            let _ = ended.recv();
        });
        self.0.insert(node, Server { running: Some(running), alive, thread });
        address
    }

    async fn stop(&mut self, node: NodeId) {
        let Server { running, alive, thread } = self.0.remove(&node).expect("the node listens");
        drop((running, alive));
        thread.join().unwrap();
    }

    async fn freeze(&mut self, node: NodeId) {
        self.0.get_mut(&node).expect("the node listens").running = None;
    }

    fn nowhere(&self) -> String {
        ports::reserve().to_string()
    }

    fn connect_deadline(&self) -> Duration {
        grpc::TIMEOUT
    }
}

#[tokio::test]
async fn the_transport_keeps_the_contract() {
    transport::check_strict(&mut Fixture::default(), &GrpcTransport::new(ClusterId(7)), &[]).await;
}

#[tokio::test]
async fn a_node_refuses_another_cluster() {
    let mut fixture = Fixture::default();
    let address = fixture.listen(NodeId(2), Collector::new()).await;
    let stranger = GrpcTransport::new(ClusterId(7));
    let link = stranger.connect(NodeId(2), &address).await.map(drop);
    for result in [link, stranger.evidence(NodeId(2), &address).await.map(drop)] {
        let Err(TransportError::Refused { reason, .. }) = result else { panic!("{result:?}") };
        assert!(reason.contains("this is node 2 of cluster 1"), "{reason}");
    }
}

#[tokio::test]
async fn a_closed_port_means_that_the_node_is_not_running() {
    let result =
        GrpcTransport::new(CLUSTER).connect(NodeId(2), &Fixture::default().nowhere()).await.map(drop);
    assert!(matches!(result, Err(TransportError::NotListening { .. })), "{result:?}");
}

#[test]
fn a_public_address_needs_the_setting_insecure() {
    let error = grpc::bind("0.0.0.0:0", false).unwrap_err().to_string();
    assert!(error.contains("no TLS") && error.contains("`insecure`"), "{error}");
}
