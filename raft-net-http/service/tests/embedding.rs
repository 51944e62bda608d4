//! A node beside a server of the application, and inside one.

use std::{
    convert::Infallible,
    env,
    future::pending,
    io::{self, Write},
    net::TcpListener,
    path::Path,
    process::{Command, ExitCode, Stdio},
};

use futures_util::{FutureExt, StreamExt, stream};
use raft_harness::process::Process;
use raft_service::{
    Error, Service, ShardedService,
    actix_web::{
        self, App, HttpResponse, HttpServer,
        middleware::NormalizePath,
        test::{TestRequest, call_service, init_service},
    },
    raft_actor_client::CallerRole,
    web,
};
use tokio::time::timeout;

use crate::{
    public_routes::{connect_anonymously, create_certificates, token_file},
    support::{Counters, Single, TIMEOUT, add, connect, eventually, exchange, head, read_until, settings},
};

fn own_routes(app: &mut web::ServiceConfig) {
    async fn count(raft: Service<Counters>, key: String) -> Result<String, Error> {
        Ok(raft.write(add(&key, 1)).await?.to_string())
    }
    let endless = async || {
        let first = stream::iter([Ok::<_, Infallible>(web::Bytes::from("first"))]);
        HttpResponse::Ok().streaming(first.chain(stream::pending()))
    };
    app.route("/add", web::post().to(count)).route("/endless", web::get().to(endless));
}

async fn mounted(raft: Service<Counters>) -> io::Result<ExitCode> {
    // ANCHOR: mounted
    let routes = raft.routes();
    let server = HttpServer::new(move || App::new().configure(own_routes).configure(routes.clone()));
    let server = server.workers(4).max_connections(256).tcp_nodelay(true).bind(&raft.settings().address)?;
    Ok(raft.serve_mounted(|stop| server.shutdown_signal(stop).run()).await)
    // ANCHOR_END: mounted
}

async fn beside(raft: Service<Counters>, address: &str) -> io::Result<ExitCode> {
    // ANCHOR: beside
    let handle = raft.clone();
    let server = HttpServer::new(move || App::new().app_data(handle.clone()).configure(own_routes));
    let server = server.workers(4).max_connections(256).bind(address)?;
    Ok(raft.serve_beside(|stop| server.shutdown_signal(stop).run()).await)
    // ANCHOR_END: beside
}

/// Starts a node in a process of its own. With `other`, the application's server listens there.
fn spawn(data: &Path, other: Option<&str>, flags: &[(&str, &str)]) -> Process {
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", "embedding::sigterm_stops_the_node_and_the_server_beside_it"]);
    command.env("EMBEDDED_TASK", serde_json::to_string(&(data, other, flags)).unwrap());
    Process::spawn(command.stdout(Stdio::null())).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn sigterm_stops_the_node_and_the_server_beside_it() {
    if let Ok(task) = env::var("EMBEDDED_TASK") {
        let (data, other, flags): (&Path, Option<&str>, Vec<_>) = serde_json::from_str(&task).unwrap();
        let raft = Service::builder(Counters::default()).settings(settings(data, &flags)).start().await;
        let code = match other {
            Some(address) => beside(raft.unwrap(), address).await,
            None => mounted(raft.unwrap()).await,
        };
        return assert_eq!(code.unwrap(), ExitCode::SUCCESS);
    }
    let [address, other] = [(); 2].map(|()| crate::ports::reserve().to_string());
    assert_that_a_stop_waits_for_a_request(&address, Some(&other));
}

#[test]
fn a_mounted_node_waits_for_the_requests_of_the_application() {
    assert_that_a_stop_waits_for_a_request(&crate::ports::reserve().to_string(), None);
}

fn assert_that_a_stop_waits_for_a_request(address: &str, other: Option<&str>) {
    let directory = tempfile::tempdir().unwrap();
    let process = spawn(directory.path(), other, &[("address", address), ("request_timeout_ms", "1h")]);
    let (readiness, own) = (|| exchange(connect(address), "GET /readyz", &[], ""), other.unwrap_or(address));
    eventually(|| (readiness().status == 200).then_some(()));
    // Neither an idle connection nor its finished request may hold the node.
    let mut idle = connect(own);
    idle.write_all(b"POST /add HTTP/1.1\r\nhost: localhost\r\ncontent-length: 1\r\n\r\nb").unwrap();
    read_until(&mut idle, "\r\n\r\n1");
    let mut slow = connect(own);
    slow.write_all(head("POST /add", &["content-length: 1", "expect: 100-continue"]).as_bytes()).unwrap();
    read_until(&mut slow, "100 Continue\r\n\r\n");
    process.signal("TERM");
    eventually(|| readiness().body.contains("stopping").then_some(()));
    slow.write_all(b"a").unwrap();
    assert_eq!(crate::support::receive(slow).parts(), (200, "1"));
    assert!(process.wait_for_exit(TIMEOUT).success());
}

#[test]
fn mounted_nodes_form_a_cluster_and_stop_despite_links_and_streams() {
    let [first, second, peers] = [(); 3].map(|()| crate::ports::reserve().to_string());
    let (directory, members) = (tempfile::tempdir().unwrap(), format!("1={first},2={peers}"));
    let nodes = [("1", &first, ""), ("2", &second, &*peers)].map(|(id, address, peers)| {
        let flags = [("node_id", id), ("address", address), ("peer_address", peers), ("members", &members)];
        spawn(&directory.path().join(id), None, &flags)
    });
    for address in [&first, &second] {
        eventually(|| (exchange(connect(address), "POST /add", &[], "a").status == 200).then_some(()));
        assert!(exchange(connect(address), "GET /metrics", &[], "").body.contains("raft_term"));
    }
    assert_eq!(exchange(connect(&second), "GET /raft/v1/link", &[], "").status, 404);
    let mut endless = connect(&first);
    endless.write_all(head("GET /endless", &[]).as_bytes()).unwrap();
    read_until(&mut endless, "first");
    for node in nodes {
        node.signal("TERM");
        assert!(node.wait_for_exit(TIMEOUT).success());
    }
}

#[test]
fn a_mounted_node_is_unready_during_the_drain_period() {
    let (directory, address) = (tempfile::tempdir().unwrap(), crate::ports::reserve().to_string());
    let node = spawn(directory.path(), None, &[("address", &address), ("drain_period_ms", "1h")]);
    let send = |request: &str| exchange(connect(&address), request, &[], "a");
    eventually(|| (send("GET /readyz").status == 200).then_some(()));
    node.signal("TERM");
    eventually(|| send("GET /readyz").body.contains("is stopping").then_some(()));
    assert_eq!(send("POST /add").parts(), (200, "1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_node_and_the_other_server_stop_each_other() {
    for (end, expected) in [(Ok(()), ExitCode::SUCCESS), (Err("its port is gone"), ExitCode::from(70))] {
        let node = Single::start(&[]).await;
        let code = timeout(TIMEOUT, node.raft.clone().serve_beside(|_| async move { end })).await;
        assert_eq!((code.unwrap(), node.raft.node().stopped().await), (expected, None));
    }
    let directory = tempfile::tempdir().unwrap();
    let builder = ShardedService::<Counters>::builder().initial_groups(1).shards(4);
    let raft = builder.settings(settings(directory.path(), &[])).start().await.unwrap();
    let groups = raft.groups().clone();
    let ignores_the_stop = |_| async move {
        groups.shutdown().await;
        pending::<io::Result<()>>().await
    };
    assert_eq!(timeout(TIMEOUT, raft.serve_beside(ignores_the_stop)).await.unwrap(), ExitCode::SUCCESS);
}

/// Returns the status of a request to a mounted node. No socket is involved, so `caller` can be any address.
async fn status(node: &Single, caller: &str, request: &str, headers: &[&str]) -> u16 {
    let app = App::new().wrap(NormalizePath::trim()).configure(node.raft.routes()).configure(own_routes);
    let (method, path) = request.split_once(' ').unwrap();
    let mut request = TestRequest::with_uri(path).method(method.parse().unwrap());
    for header in headers {
        request = request.append_header(header.split_once(": ").unwrap());
    }
    let request = request.peer_addr(caller.parse().unwrap()).to_request();
    call_service(&init_service(app).await, request).await.status().as_u16()
}

#[actix_web::test]
async fn mounted_routes_check_their_callers_and_leave_the_others_alone() {
    let (local, remote, foreign) = ("127.0.0.1:5", "192.0.2.1:5", "origin: https://app.example.com");
    let directory = tempfile::tempdir().unwrap();
    let (tokens, viewer) = token_file(directory.path(), CallerRole::Viewer);
    let plain = Single::start(&[("insecure", "false"), ("trust_loopback", "true")]).await;
    let with_tokens = Single::start(&[("tokens", &tokens), ("insecure", "true")]).await;
    let with_tls = Single::start(&[("certs", &create_certificates(directory.path()))]).await;
    for (node, caller, request, headers, expected) in [
        (&plain, local, "GET /metrics", &[][..], 200),
        (&plain, remote, "POST /add", &[foreign], 200),
        (&plain, local, "POST /raft/v1/write", &[foreign], 403),
        (&plain, local, "POST //raft//v1/write/", &[foreign], 403),
        (&plain, local, "POST /%72aft/v1/write", &[], 404),
        (&plain, local, "GET /raft/page.js", &["host: api.example.com"], 403),
        (&plain, remote, "GET /raft/v1/link", &[], 403),
        (&with_tokens, local, "GET /metrics", &[], 401),
        (&with_tokens, remote, "GET /metrics", &[&*viewer], 200),
        (&with_tokens, remote, "POST /raft/v1/write", &[&*viewer], 403),
        (&with_tokens, remote, "POST /raft/v1/write", &[&*viewer, "content-type: application/x-ndjson"], 403),
        (&with_tokens, remote, "GET /raft/page.js", &[], 200),
        (&with_tls, local, "GET /metrics", &[], 403),
    ] {
        assert_eq!(status(node, caller, request, headers).await, expected, "{caller} {request} {headers:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sharded_node_can_be_mounted_in_a_server_with_its_certificates() {
    let directory = tempfile::tempdir().unwrap();
    let settings =
        settings(&directory.path().join("data"), &[("certs", &create_certificates(directory.path()))]);
    let (address, tls) = (settings.address.clone(), settings.tls.clone().unwrap());
    let builder = ShardedService::<Counters>::builder().initial_groups(1).shards(4).settings(settings);
    let raft = builder.start().await.unwrap();
    let (routes, name) = (raft.routes(), async |raft: ShardedService<Counters>| format!("{raft:?}"));
    let app = move || App::new().route("/name", web::get().to(name)).configure(routes.clone());
    let server = tls.serve(TcpListener::bind(&address).unwrap(), 1, 100, app).unwrap();
    let handle = server.handle();
    let serving = tokio::spawn(raft.clone().serve_mounted(|stop| {
        tokio::spawn(stop.then(move |()| handle.stop(true)));
        server
    }));
    let send = |request: &str| exchange(connect_anonymously(&address, directory.path()), request, &[], "");
    assert_eq!(send("GET /name").parts(), (200, "ShardedService(1)"));
    assert_eq!([send("GET /livez").status, send("GET /raft/v1/shards").status], [200, 401]);
    raft.groups().shutdown().await;
    assert_eq!(timeout(TIMEOUT, serving).await.unwrap().unwrap(), ExitCode::SUCCESS);
}
