//! Lists the paths that the routers register, and probes which methods real nodes serve on them.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{BufRead, BufReader, Write},
    net::TcpStream,
    sync::Arc,
    time::Duration,
};

use actix_web::{App, test as actix_test, web};
use example_app::{api, sharded, store};
use raft_actor::{
    ActixRuntime, BatchStateMachine, ClusterId, Groups, Node, NodeId, Sessions, ShardedNode,
    runtime::SharedRuntime,
};
use raft_actor_admin::Admin;
use raft_actor_testkit::{memory::MemoryLog, network::Network};
use raft_harness::pins;
use raft_net_http::{Api, Endpoint, ShardApi};
use raft_storage_file::{Identity, SharedGroupStorage};

use crate::{
    PROGRAM,
    harness::{Cluster, wait_until},
};

const ID: NodeId = NodeId(1);
const METHODS: [&str; 5] = ["GET", "POST", "PUT", "PATCH", "DELETE"];
const TIMEOUT: Duration = Duration::from_secs(60);

#[actix_web::test]
async fn routes_are_pinned() {
    let runtime: SharedRuntime = Arc::new(ActixRuntime::new(1).unwrap());
    // The pins add the paths that only a real process registers.
    let pinned = include_str!("routes.txt").lines().filter_map(|line| line.split(' ').nth(1));
    let mut paths = registered_paths(&runtime).await;
    paths.extend(pinned.map(str::to_owned));
    // The names of the dashboard's scripts and styles are internal.
    paths.retain(|path| !path.contains('.'));

    let mut facts = library_routes(&runtime).await;
    facts.extend(served_routes("serve", &[], &paths));
    facts.extend(served_routes("serve-sharded", &["--groups=1", "--segment-bytes=262144"], &paths));
    pins::check("tests/interface/routes.txt", facts);
}

fn served_routes(subcommand: &'static str, flags: &[&str], paths: &BTreeSet<String>) -> Vec<String> {
    let mut cluster = Cluster::new(PROGRAM, 1);
    cluster.subcommand = subcommand;
    cluster.flags = flags.iter().map(ToString::to_string).collect();
    cluster.variables.insert(1, vec![("RAFT_DEVELOPMENT", "1".to_owned())]);
    cluster.start(1);
    let address = cluster.address(1);
    wait_until(TIMEOUT, "the node to be ready", || probe(&address, "GET", "/readyz") == Some(200));
    assert_eq!(probe(&address, "POST", "/unknown"), Some(404));
    let routes = paths.iter().flat_map(|path| METHODS.map(|method| (method, path)));
    let served =
        routes.filter(|(method, path)| exists(probe(&address, method, path).expect("the node responds")));
    served.map(|(method, path)| format!("{subcommand} {path} {method}")).collect()
}

fn exists(status: u16) -> bool {
    status != 404 && status != 405
}

/// Returns the status of a request. Its body is invalid, so that no handler reports a missing member or lease
/// with status 404.
fn probe(address: &str, method: &str, path: &str) -> Option<u16> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;
    let request = format!("{method} {path} HTTP/1.1\r\nhost: {address}\r\ncontent-length: 1\r\n\r\nx");
    stream.write_all(request.as_bytes()).ok()?;
    BufReader::new(stream).lines().next()?.ok()?.split(' ').nth(1)?.parse().ok()
}

/// Probes [`Api`] in this process, because the example does not serve it.
async fn library_routes(runtime: &SharedRuntime) -> Vec<String> {
    let node = start(runtime, sharded::Store::default()).await;
    let api = Api::new(&node, &Endpoint::new(ClusterId(1), ID, node.inbox()));
    let app = actix_test::init_service(App::new().configure(api.routes())).await;
    let mut facts = Vec::new();
    for path in paths_of(api.routes()).await {
        for method in METHODS {
            let request = actix_test::TestRequest::with_uri(&path).method(method.parse().unwrap());
            let request = request.peer_addr(([127, 0, 0, 1], 1).into()).insert_header(("host", "localhost"));
            let response = actix_test::call_service(&app, request.set_payload("x").to_request()).await;
            facts.extend(exists(response.status().as_u16()).then(|| format!("library {path} {method}")));
        }
    }
    facts
}

async fn registered_paths(runtime: &SharedRuntime) -> BTreeSet<String> {
    let node = start(runtime, store::Store::default()).await;
    let endpoint = Endpoint::new(ClusterId(1), ID, node.inbox());
    let api = api::Api::new(node.clone(), ClusterId(1), BTreeMap::new(), |store| store.machine().summary());
    let api = web::Data::new(api);

    let directory = tempfile::tempdir().unwrap();
    let storage =
        SharedGroupStorage::new(directory.path(), Identity { cluster_id: ClusterId(1), node_id: ID });
    let transport = Network::new(runtime.clone(), 1).transport(ID);
    let groups = Groups::new(ID, [(ID, "node")], transport, runtime.clone());
    let builder = ShardedNode::<sharded::Store>::builder(&groups, storage).initial_groups(1);
    let sharded = builder.start().await.unwrap();

    let paths = paths_of(|config| {
        config
            .configure(endpoint.routes())
            .configure(Admin::new(&node, &endpoint).routes())
            .configure(ShardApi::new(&sharded, &endpoint).routes())
            .configure(api::key_routes(web::Data::new(api::Keys::new(api.clone(), u64::MAX, 0))))
            .configure(api::open_routes(api.clone()))
            .configure(api::routes(api));
    })
    .await;
    groups.shutdown().await;
    paths
}

/// Reads the paths from the `Debug` output of the router, because actix-web has no method that lists them.
async fn paths_of(routes: impl FnOnce(&mut web::ServiceConfig)) -> BTreeSet<String> {
    let app = actix_test::init_service(App::new().configure(routes)).await;
    let response = actix_test::call_service(&app, actix_test::TestRequest::default().to_request()).await;
    let router = format!("{:?}", response.request().resource_map());
    let paths: BTreeSet<_> =
        router.split('"').filter(|text| text.starts_with('/')).map(str::to_owned).collect();
    assert!(paths.contains("/raft/v1/write"), "{router}");
    paths
}

async fn start<S: BatchStateMachine>(runtime: &SharedRuntime, machine: S) -> Node<Sessions<S>> {
    let transport = Network::new(runtime.clone(), 1).transport(ID);
    let builder = Node::builder(ID, Sessions::new(machine)).members([(ID, "node")]).storage(MemoryLog::new());
    builder.transport(transport).runtime(runtime.clone()).start().await.unwrap()
}
