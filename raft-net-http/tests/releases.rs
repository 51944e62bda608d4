//! The version gate, against peers that respond as the releases before 0.2.0 do.

use std::collections::BTreeMap;

use actix_web::{
    HttpRequest, HttpResponse,
    http::header::{HeaderName, HeaderValue},
    web,
};
use raft_actor::{
    status::{Evidence, Health},
    transport::Transport,
    types::NodeId,
};
use raft_actor_testkit::suite::transport::Collector;
use raft_net_http::{
    Settings,
    settings::{DEFINITIONS, Sources},
};
use tokio::net::TcpStream;
use tokio_tungstenite::{
    client_async,
    tungstenite::{self, ClientRequestBuilder},
};

use crate::support::{CLUSTER, HANDSHAKE, LINK_PATH, ONE, Server, TWO, transport};

const ADVICE: &str =
    "a release before 0.2.0; upgrade to 0.2.0 first, or stop all nodes and upgrade them together";

/// How a node of any id responds to each handshake.
#[derive(Clone, Copy, Debug)]
enum Peer {
    Accepts { release: Option<&'static str> },
    Refuses(u16, &'static str),
}

const SUPPORTED: Peer = Peer::Accepts { release: Some("0.2.0") };
const OLDER: Peer = Peer::Accepts { release: None };
const OLDER_WITHOUT_ADMIN_ROUTES: Peer =
    Peer::Refuses(501, "the program of this node does not answer requests of other nodes");
const STRANGER: Peer = Peer::Refuses(403, "node 2 is not a member of the cluster");

impl Peer {
    fn start(self) -> Server {
        let respond =
            move |request: HttpRequest, body: web::Payload| async move { self.respond(&request, body) };
        let routes = move |app: &mut web::ServiceConfig| _ = app.default_service(web::to(respond));
        Server::start_at(crate::ports::reserve(), routes)
    }

    fn respond(self, request: &HttpRequest, body: web::Payload) -> HttpResponse {
        let release = match self {
            Peer::Accepts { release } => release,
            Peer::Refuses(status, text) => {
                return HttpResponse::build(status.try_into().unwrap()).content_type("text/plain").body(text);
            }
        };
        let (mut response, ..) = actix_ws::handle(request, body).unwrap();
        let (headers, id) = (response.headers_mut(), request.headers().get("raft-to-node").unwrap());
        headers.insert(HeaderName::from_static("raft-from-node"), id.clone());
        if let Some(release) = release {
            headers.insert(HeaderName::from_static("raft-release"), HeaderValue::from_static(release));
        }
        response
    }
}

#[tokio::test]
async fn a_link_opens_only_to_a_peer_that_names_its_release() {
    let (supported, older) = (SUPPORTED.start(), OLDER.start());
    assert!(transport(CLUSTER, TWO).connect(ONE, &supported.address()).await.is_ok());
    let error = transport(CLUSTER, TWO).connect(ONE, &older.address()).await.err().unwrap().to_string();
    assert!(error.ends_with(&format!("node 1 runs {ADVICE}")), "{error}");
}

#[tokio::test]
async fn a_peer_that_names_no_release_can_neither_link_nor_greet_nor_join() {
    let server = Server::node_2(Collector::new());
    for (path, header) in [
        (LINK_PATH, "raft-process: 1-1"),
        ("/raft/v1/request", "raft-http-address: host:7001"),
        ("/raft/v1/request", "raft-join: host:7001"),
    ] {
        let stream = TcpStream::connect(server.address).await.unwrap();
        let uri = format!("ws://{}{path}", server.address).parse().unwrap();
        let request = HANDSHAKE
            .replace("raft-release: 0.2.0", header)
            .lines()
            .filter_map(|line| line.split_once(": "))
            .fold(ClientRequestBuilder::new(uri), |request, (name, value)| request.with_header(name, value));
        let Err(tungstenite::Error::Http(response)) = client_async(request, stream).await else {
            panic!("the endpoint has accepted {header}");
        };
        assert_eq!(response.status(), 409, "{header}");
        assert_eq!(response.body().as_deref(), Some(format!("node 1 runs {ADVICE}").as_bytes()));
    }
}

/// Returns the result for node 1, whose peers have these addresses.
async fn check_peers(peers: impl IntoIterator<Item = String>) -> Result<(), String> {
    let (directory, own) = (tempfile::tempdir().unwrap(), crate::ports::reserve().to_string());
    let members = [own].into_iter().chain(peers).zip(1..).map(|(address, id)| format!("{id}={address}"));
    let environment = [
        ("RAFT_NODE_ID", "1".to_owned()),
        ("RAFT_DATA", directory.path().display().to_string()),
        ("RAFT_MEMBERS", Vec::from_iter(members).join(",")),
    ];
    let environment = environment.map(|(name, value)| (name.to_owned(), value)).into();
    let mut values = Sources { environment, ..Sources::default() }.read(DEFINITIONS).unwrap();
    let settings = Settings::read(&mut values);
    values.finish().unwrap();
    settings.check_peers().await
}

#[tokio::test]
async fn a_start_is_refused_if_half_of_the_members_respond_as_older() {
    for (peers, older) in [
        (vec![], None),
        (vec![OLDER], Some("node 2 runs")),
        (vec![OLDER, OLDER_WITHOUT_ADMIN_ROUTES], Some("nodes 2, 3 run")),
        (vec![OLDER, SUPPORTED, OLDER], Some("nodes 2, 4 run")),
        (vec![OLDER, SUPPORTED], None),
        (vec![OLDER, STRANGER], None),
        (vec![OLDER, OLDER, SUPPORTED, SUPPORTED], None),
    ] {
        let servers = Vec::from_iter(peers.iter().copied().map(Peer::start));
        let result = check_peers(servers.iter().map(Server::address)).await;
        assert_eq!(result.err(), older.map(|nodes| format!("{nodes} {ADVICE}")), "{peers:?}");
    }
}

#[tokio::test]
async fn a_member_that_hangs_or_is_down_does_not_prevent_a_start() {
    let hanging = std::net::TcpListener::bind(crate::ports::reserve()).unwrap();
    for address in [hanging.local_addr().unwrap(), crate::ports::reserve()] {
        assert_eq!(check_peers([address.to_string()]).await, Ok(()));
    }
}

#[test]
fn health_names_the_older_nodes() {
    let alarms = |versions: &[Option<&str>]| {
        let mut nodes = BTreeMap::<NodeId, Evidence>::new();
        for (id, version) in (1..).zip(versions) {
            nodes.entry(NodeId(id)).or_default().framework_version = version.map(str::to_owned);
        }
        Vec::from_iter(Health::of(&nodes).alarms.into_iter().map(|(it, nodes)| (it.name, it.message, nodes)))
    };
    assert_eq!(alarms(&[None, None]), []);
    assert_eq!(alarms(&[Some("0.2.0"), Some(raft_actor::FRAMEWORK_VERSION)]), []);
    assert_eq!(
        alarms(&[None, Some("0.1.6"), Some("0.2.0")]),
        [("upgrade_needed".to_owned(), format!("It runs {ADVICE}."), [ONE, TWO].into())]
    );
}
