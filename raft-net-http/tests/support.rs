//! A server on its own thread, and functions that send messages to it.

use std::{
    fs,
    net::{SocketAddr, TcpListener},
    path::PathBuf,
    sync::{Arc, OnceLock, mpsc},
    thread,
    time::Duration,
};

use actix_web::{App, HttpServer, dev::ServerHandle, rt::System, web::ServiceConfig};
use raft_actor::{
    message::{Envelope, ForwardWrites, Message, ReadId, ReadIndex},
    transport::{Inbox, PeerLink},
    types::{ClusterId, GroupId, NodeId, SenderIdentity, Term},
};
use raft_actor_client::certificates::create;
use raft_actor_testkit::suite::transport::Collector;
use raft_net_http::{Endpoint, HttpTransport, Tls};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

pub(crate) const CLUSTER: ClusterId = ClusterId(77);
pub(crate) const OTHER_CLUSTER: ClusterId = ClusterId(78);
pub(crate) const ONE: NodeId = NodeId(1);
pub(crate) const TWO: NodeId = NodeId(2);

/// How long to wait for something that must happen. This is long enough for a busy machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(20);

/// The headers with which node 1 opens a link to node 2.
pub(crate) const HANDSHAKE: &str = "raft-protocol-version: 1\r\nraft-cluster-id: 77\r\nraft-from-node: 1\r\n\
     raft-to-node: 2\r\nraft-channel: main\r\nraft-release: 0.2.0\r\n";

pub(crate) const LINK_PATH: &str = "/raft/v1/link";

pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    handle: ServerHandle,
    thread: Option<thread::JoinHandle<()>>,
    /// Each open connection of [`Server::start_at`] has a clone.
    connections: Arc<()>,
}

impl Server {
    /// Starts the endpoint of node 2 in the cluster that the tests use.
    pub(crate) fn node_2(inbox: Arc<dyn Inbox>) -> Server {
        Server::start(&Endpoint::new(CLUSTER, TWO, inbox))
    }

    pub(crate) fn start(endpoint: &Endpoint) -> Server {
        Server::start_at(crate::ports::reserve(), endpoint.routes())
    }

    pub(crate) fn start_at(
        address: SocketAddr,
        routes: impl FnOnce(&mut ServiceConfig) + Clone + Send + 'static,
    ) -> Server {
        let connections = Arc::new(());
        let counter = Arc::downgrade(&connections);
        let mut server = Server::run(address, move |listener| {
            let server = HttpServer::new(move || App::new().configure(routes.clone()));
            let server = server.on_connect(move |_, data| _ = data.insert(counter.upgrade()));
            let server = server.workers(1).tcp_nodelay(true).disable_signals();
            server.listen(listener).unwrap().run()
        });
        server.connections = connections;
        server
    }

    /// Starts an endpoint that only accepts nodes with a certificate.
    pub(crate) fn start_with_tls(address: SocketAddr, endpoint: &Endpoint, tls: Tls) -> Server {
        endpoint.use_tls(tls.clone());
        let routes = endpoint.routes();
        Server::run(address, move |listener| {
            tls.serve(listener, 1, 100, move || App::new().configure(routes.clone())).unwrap()
        })
    }

    pub(crate) fn run(
        address: SocketAddr,
        start: impl FnOnce(TcpListener) -> actix_web::dev::Server + Send + 'static,
    ) -> Server {
        let listener = TcpListener::bind(address).unwrap();
        let address = listener.local_addr().unwrap();
        let (sender, receiver) = mpsc::channel();
        let thread = thread::spawn(move || {
            System::new().block_on(async move {
                let server = start(listener);
                sender.send(server.handle()).unwrap();
                server.await.unwrap();
            });
        });
        Server {
            address,
            handle: receiver.recv().unwrap(),
            thread: Some(thread),
            connections: Arc::default(),
        }
    }

    pub(crate) fn address(&self) -> String {
        self.address.to_string()
    }
}

impl Drop for Server {
    /// Stops the server immediately, as if its process had exited.
    fn drop(&mut self) {
        // `stop` sends the command immediately, so the future that it returns can be dropped.
        drop(self.handle.stop(false));
        if let Some(thread) = self.thread.take() {
            let ended = thread.join();
            assert!(ended.is_ok() || thread::panicking(), "the thread of the server does not panic");
        }
        // actix does not wait for its workers, which could still answer on an open connection.
        let began = std::time::Instant::now();
        while Arc::strong_count(&self.connections) > 1 && began.elapsed() < PATIENCE {
            thread::sleep(Duration::from_millis(1));
        }
    }
}

/// Returns the folder with the certificates of some nodes. All clusters have the same authority.
pub(crate) fn certificates(cluster: ClusterId) -> PathBuf {
    static FOLDERS: OnceLock<TempDir> = OnceLock::new();
    let folder = FOLDERS.get_or_init(|| {
        let folder = tempfile::tempdir().unwrap();
        let nodes = (1..=3).chain(101..=120).map(|node| (NodeId(node), Vec::new())).collect();
        for cluster in [CLUSTER, OTHER_CLUSTER] {
            let copy = folder.path().join(cluster.to_string());
            fs::create_dir(&copy).unwrap();
            for holder in create(folder.path(), cluster, &nodes).unwrap() {
                fs::rename(&holder, copy.join(holder.file_name().unwrap())).unwrap();
            }
        }
        folder
    });
    folder.path().join(cluster.to_string())
}

pub(crate) fn tls(cluster: ClusterId, node: NodeId) -> Tls {
    Tls::load(certificates(cluster).join(format!("node-{node}")), cluster, node).unwrap()
}

/// Returns a transport whose connect timeout is long enough for a busy machine.
pub(crate) fn transport(cluster: ClusterId, node: NodeId) -> HttpTransport {
    HttpTransport::new(cluster, node).with_connect_timeout(PATIENCE)
}

/// Returns a small message from node 1 to node 2.
pub(crate) fn numbered(number: u64) -> Envelope {
    let message = Message::ReadIndex(ReadIndex { term: Term(1), id: ReadId(number) });
    Envelope { group: GroupId(0), from: ONE, to: TWO, identity: SenderIdentity::default(), message }
}

/// Returns a message of this many MiB.
pub(crate) fn large(mebibytes: usize) -> Envelope {
    let commands = vec![vec![7; mebibytes << 20].into()];
    Envelope { message: Message::ForwardWrites(ForwardWrites { id: 1, commands }), ..numbered(0) }
}

pub(crate) async fn received(inbox: &Collector, count: usize) -> Vec<Envelope> {
    timeout(PATIENCE, inbox.take(count)).await.expect("the messages arrive in time")
}

/// Sends messages until the link returns an error.
pub(crate) async fn error_of(link: &mut Box<dyn PeerLink>) -> String {
    let sending = async {
        loop {
            if let Err(error) = link.send(&mut vec![numbered(1)]).await {
                return error.to_string();
            }
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(PATIENCE, sending).await.expect("the link returns an error in time")
}

/// Returns the ways in which editors and shells save a text.
pub(crate) fn encodings() -> [fn(&str) -> Vec<u8>; 5] {
    fn windows(text: &str) -> String {
        format!("\u{feff}{}", text.replace('\n', "\r\n"))
    }
    [
        |text| text.into(),
        |text| text.replace('\n', "\r").into(),
        |text| windows(text).into(),
        |text| windows(text).encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |text| windows(text).encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ]
}

#[test]
fn a_dropped_server_has_no_request_in_progress() {
    let (sender, events) = mpsc::channel();
    let block = move || {
        sender.send("began").unwrap();
        thread::sleep(Duration::from_millis(500));
        sender.send("ended").unwrap();
        async { "" }
    };
    let server =
        Server::start_at(crate::ports::reserve(), |routes| _ = routes.route("/", actix_web::web::to(block)));
    let mut stream = std::net::TcpStream::connect(server.address).unwrap();
    std::io::Write::write_all(&mut stream, b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
    assert_eq!(events.recv_timeout(PATIENCE), Ok("began"));
    drop(server);
    assert_eq!(events.try_recv(), Ok("ended"));
}
