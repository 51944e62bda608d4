//! What the clients of a node see after SIGTERM, with both frameworks, and with and without TLS.

use std::{
    env,
    io::{Read, Write},
    path::Path,
    process::{Command, ExitCode, Stdio},
    sync::Arc,
    thread,
    time::Duration,
};

use raft_harness::process::Process;
use raft_service::{
    Service,
    actix_web::HttpRequest,
    raft_actor::{ClusterId, NodeId},
    raft_actor_client::certificates::{self, Certificates},
    web,
};
use rustls::{ClientConnection, StreamOwned};
use tempfile::TempDir;

use crate::support::{
    Counters, FRAMEWORKS, Framework, Single, TIMEOUT, connect, eventually, exchange, head, read_until,
    receive, settings,
};

/// The kinds of server: the framework, and whether it has TLS.
const SERVERS: [(Framework, bool); 3] =
    [(Framework::Actix, false), (Framework::Axum, false), (Framework::Actix, true)];

trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

/// Returns a directory with certificates for node 1.
fn with_certificates() -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let nodes = [(NodeId(1), vec!["localhost".to_owned()])].into();
    certificates::create(directory.path(), ClusterId(1), &nodes).unwrap();
    directory
}

fn open(address: &str, certs: Option<&Path>) -> Box<dyn Stream> {
    let Some(certs) = certs else { return Box::new(connect(address)) };
    let config = Certificates::read(&certs.join("client")).unwrap().client_config().unwrap();
    let connection = ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();
    Box::new(StreamOwned::new(connection, connect(address)))
}

/// Leaves the connection open and idle.
fn use_once(stream: &mut impl Stream) {
    stream.write_all(b"GET /livez HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
    read_until(stream, "ok\n");
}

/// Runs the node if this process is the child of a test. It gets the framework and its settings as JSON.
#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_do_not_delay_a_shutdown() {
    if let Ok(task) = env::var("CHILD_TASK") {
        let (framework, data, flags): (usize, String, Vec<(&str, &str)>) =
            serde_json::from_str(&task).unwrap();
        let builder = Service::builder(Counters::default()).settings(settings(Path::new(&data), &flags));
        let raft = builder.start().await.unwrap().with_client_routes();
        return assert_eq!(FRAMEWORKS[framework].serve(raft).await, ExitCode::SUCCESS);
    }
    for server in SERVERS {
        let node = Child::start(server, &[("shutdown_timeout_ms", "1h")]);
        let (mut idle, _silent) = (node.open(), connect(&node.address));
        use_once(&mut idle);
        node.process.signal("TERM");
        assert!(node.process.wait_for_exit(TIMEOUT).success(), "{server:?}");
    }
}

#[test]
fn a_node_keeps_running_until_a_batch_has_its_last_result() {
    let [one, two] = [1, 2].map(|_| crate::ports::reserve().to_string());
    let members = format!("1={one},2={two}");
    let node = Child::spawn(SERVERS[0], one, &[("members", &members)]);
    let items = concat!("bad\n", r#"{"body":{"type":"Add","key":"a","amount":7}}"#);
    let headers = ["content-type: application/x-ndjson", &format!("content-length: {}", items.len())];
    let mut stream = node.open();
    stream.write_all((head("POST /raft/v1/write", &headers) + items).as_bytes()).unwrap();
    read_until(&mut stream, "}}\n");
    node.process.signal("TERM");
    let _quorum = Child::spawn(SERVERS[0], two, &[("members", &members), ("node_id", "2")]);
    read_until(&mut stream, r#"{"index":1,"result":7}"#);
}

/// A node in a process of its own.
struct Child {
    process: Process,
    address: String,
    directory: TempDir,
    has_tls: bool,
}

impl Child {
    fn start(server: (Framework, bool), flags: &[(&str, &str)]) -> Child {
        let child = Child::spawn(server, crate::ports::reserve().to_string(), flags);
        assert_eq!(exchange(child.open(), "POST /add", &[], "a").parts(), (200, "1"));
        child
    }

    fn spawn((framework, has_tls): (Framework, bool), address: String, flags: &[(&str, &str)]) -> Child {
        let directory = with_certificates();
        let certs = directory.path().join("node-1").display().to_string();
        let protection = if has_tls { ("certs", certs.as_str()) } else { ("trust_loopback", "true") };
        let own = [("address", address.as_str()), protection];
        let task = (framework as usize, directory.path().join("data"), [&own, flags].concat());
        let mut command = Command::new(env::current_exe().unwrap());
        command.args(["--exact", "shutdown::idle_connections_do_not_delay_a_shutdown"]);
        command.env("CHILD_TASK", serde_json::to_string(&task).unwrap()).stdout(Stdio::null());
        Child { process: Process::spawn(&mut command).unwrap(), address, directory, has_tls }
    }

    fn open(&self) -> Box<dyn Stream> {
        open(&self.address, self.has_tls.then(|| self.directory.path()))
    }

    /// Returns a connection on which the handler of `POST /add` waits for four bytes of body.
    fn begin_request(&self) -> Box<dyn Stream> {
        let mut stream = self.open();
        let head = head("POST /add", &["content-length: 4", "expect: 100-continue"]);
        stream.write_all(head.as_bytes()).unwrap();
        read_until(&mut stream, "100 Continue\r\n\r\n");
        stream
    }

    fn terminate_until_unready(&self) {
        eventually(|| (exchange(self.open(), "GET /readyz", &[], "").status == 200).then_some(()));
        self.process.signal("TERM");
        eventually(|| {
            exchange(self.open(), "GET /readyz", &[], "").body.contains("is stopping").then_some(())
        });
    }
}

#[test]
fn during_the_drain_period_a_node_is_unready_but_serves_and_closes_its_connections() {
    for server in SERVERS {
        let node = Child::start(server, &[("drain_period_ms", "1h")]);
        let mut kept = node.open();
        use_once(&mut kept);
        node.terminate_until_unready();
        assert_eq!(exchange(node.open(), "GET /readyz", &[], "").status, 503);
        assert_eq!(exchange(node.open(), "GET /livez", &[], "").status, 200);
        kept.write_all(b"POST /add HTTP/1.1\r\nhost: localhost\r\ncontent-length: 1\r\n\r\na").unwrap();
        let response = receive(kept);
        assert!(
            response.parts() == (200, "2") && response.head.contains("connection: close"),
            "{response:?}"
        );
        node.process.signal("TERM");
        assert_eq!(node.process.wait_for_exit(TIMEOUT).code(), Some(75), "{server:?}");
    }
}

#[test]
fn a_request_that_has_begun_before_the_signal_succeeds() {
    for server in SERVERS {
        let node = Child::start(server, &[]);
        let mut slow = node.begin_request();
        node.terminate_until_unready();
        slow.write_all(b"slow").unwrap();
        assert_eq!(receive(slow).parts(), (200, "1"), "{server:?}");
        assert!(node.process.wait_for_exit(TIMEOUT).success());
    }
}

#[test]
fn a_request_that_outlasts_the_node_learns_that_its_write_was_not_applied() {
    for framework in FRAMEWORKS {
        let node = Child::start((framework, false), &[("request_timeout_ms", "2000")]);
        let mut slow = node.begin_request();
        slow.write_all(b"late").unwrap();
        node.process.signal("TERM");
        let response = receive(slow);
        assert_eq!((response.status, response.json()["done"].as_str()), (503, Some("no")));
        assert!(node.process.wait_for_exit(TIMEOUT).success());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_closes_idle_connections_as_configured_and_knows_its_scheme() {
    let directory = with_certificates();
    for (certs, scheme) in [(None, "http"), (Some(directory.path()), "https")] {
        let own = certs.map(|certs| certs.join("node-1").display().to_string()).unwrap_or_default();
        let node = Single::start(&[("certs", &own), ("idle_timeout_ms", "100")]).await;
        let handler = async |request: HttpRequest| request.connection_info().scheme().to_owned();
        tokio::spawn(node.raft.clone().serve(move |app| _ = app.route("/", web::get().to(handler))));
        let mut stream = open(&node.address, certs);
        stream.write_all(b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("the server closes the connection");
        assert!(response.ends_with(&format!("\r\n{scheme}")), "{response}");
    }
}

#[test]
fn by_default_an_idle_connection_outlives_the_five_seconds_of_actix() {
    let nodes = [false, true].map(|has_tls| Child::start((Framework::Actix, has_tls), &[]));
    let mut streams = Vec::new();
    for node in &nodes {
        let mut stream = node.open();
        use_once(&mut stream);
        streams.push(stream);
    }
    thread::sleep(Duration::from_secs(6));
    for stream in streams {
        assert_eq!(exchange(stream, "GET /livez", &[], "").status, 200);
    }
}
