//! The version gate, against peers that respond as the releases before 0.2.0 do.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use actix_web::{HttpRequest, HttpResponse, http::header::HeaderName, rt, web};
use async_trait::async_trait;
use bytes::BytesMut;
use futures_util::{SinkExt, StreamExt};
use raft_actor::{
    Status,
    message::{AnnounceAddress, Envelope, Message},
    status::{Evidence, Health},
    transport::{Inbox, Transport},
    types::NodeId,
};
use raft_actor_testkit::suite::transport::Collector;
use raft_net_http::{
    FrameLimits, Settings,
    settings::{DEFINITIONS, Sources},
    wire,
};
use tokio::{net::TcpStream, time::timeout};
use tokio_tungstenite::{
    WebSocketStream, client_async,
    tungstenite::{self, ClientRequestBuilder, Message as Frame},
};

use crate::support::{
    CLUSTER, HANDSHAKE, LINK_PATH, ONE, PATIENCE, Server, TWO, numbered, received, transport,
};

const ADVICE: &str =
    "a release before 0.1.6; upgrade to 0.1.6 first, or stop all nodes and upgrade them together";

/// How a peer responds to a greeting.
#[derive(Clone, Copy, Debug)]
enum Greeting {
    Text(&'static str),
    Refusal(u16, &'static str),
    Closes,
}

const SUPPORTED: Greeting = Greeting::Text(r#"{"3":"host:7001"}"#);
const OLDER: Greeting = Greeting::Text(r#"{"Err":{"error":"unsupported","message":"","done":"no"}}"#);
const OLDER_WITHOUT_ADMIN_ROUTES: Greeting =
    Greeting::Refusal(501, "the program of this node does not answer requests of other nodes");
const STRANGER: Greeting = Greeting::Refusal(403, "node 2 is not a member of the cluster");

/// A node of any id that names no release, and accepts every link.
struct Peer {
    server: Server,
    greeting: Arc<Mutex<Greeting>>,
}

impl Peer {
    fn start(greeting: Greeting) -> Peer {
        let greeting = Arc::new(Mutex::new(greeting));
        let data = web::Data::from(greeting.clone());
        let routes =
            move |app: &mut web::ServiceConfig| _ = app.app_data(data).default_service(web::to(respond));
        Peer { server: Server::start_at(crate::ports::reserve(), routes), greeting }
    }

    fn announcement(&self) -> Envelope {
        let address: String = self.server.address();
        Envelope { message: Message::AnnounceAddress(AnnounceAddress { address }), ..numbered(0) }
    }
}

async fn respond(
    request: HttpRequest,
    body: web::Payload,
    greeting: web::Data<Mutex<Greeting>>,
) -> HttpResponse {
    let greeting = (request.path() != LINK_PATH).then(|| *greeting.lock().unwrap());
    if let Some(Greeting::Refusal(status, text)) = greeting {
        return HttpResponse::build(status.try_into().unwrap()).content_type("text/plain").body(text);
    }
    let (mut response, mut session, _) = actix_ws::handle(&request, body).unwrap();
    let id = request.headers().get("raft-to-node").unwrap().clone();
    response.headers_mut().insert(HeaderName::from_static("raft-from-node"), id);
    rt::spawn(async move {
        if let Some(Greeting::Text(text)) = greeting {
            session.text(text).await.unwrap();
        }
        let _ = session.close(None).await;
    });
    response
}

#[tokio::test]
async fn a_link_opens_only_after_the_peer_has_proved_its_release() {
    for (greeting, expected) in [
        (SUPPORTED, None),
        (OLDER, Some(format!("node 1 runs {ADVICE}"))),
        (OLDER_WITHOUT_ADMIN_ROUTES, Some(format!("node 1 runs {ADVICE}"))),
        (STRANGER, Some("node 2 is not a member of the cluster".to_owned())),
        (Greeting::Closes, Some("it has not responded to the check of its release".to_owned())),
    ] {
        let peer = Peer::start(greeting);
        let error = transport(CLUSTER, TWO).connect(ONE, &peer.server.address()).await.err();
        match (error.map(|it| it.to_string()), expected) {
            (Some(error), Some(expected)) => assert!(error.ends_with(&expected), "{greeting:?}: {error}"),
            (error, expected) => assert_eq!(error, expected, "{greeting:?}"),
        }
    }
}

/// A link from a process of node 1 that names no release.
struct Link(WebSocketStream<TcpStream>);

impl Link {
    async fn open(server: &Server, process: &str, channel: &str) -> Result<Link, tungstenite::Error> {
        let stream = TcpStream::connect(server.address).await.unwrap();
        let uri = format!("ws://{}{LINK_PATH}", server.address).parse().unwrap();
        let headers = HANDSHAKE.replace("raft-release: 0.2.0", &format!("raft-process: {process}"));
        let headers = headers.replace("main", channel);
        let request = headers
            .lines()
            .filter_map(|line| line.split_once(": "))
            .fold(ClientRequestBuilder::new(uri), |request, (name, value)| request.with_header(name, value));
        Ok(Link(client_async(request, stream).await?.0))
    }

    /// Waits until the endpoint has handled the batch. Returns the reason if it closes the link.
    async fn send(&mut self, batch: &[Envelope]) -> Option<String> {
        let mut frame = BytesMut::new();
        wire::encode(batch, &FrameLimits::default(), &mut frame).unwrap();
        self.0.feed(Frame::Binary(frame.freeze())).await.unwrap();
        self.0.send(Frame::Ping("".into())).await.unwrap();
        loop {
            match timeout(PATIENCE, self.0.next()).await.unwrap().unwrap().unwrap() {
                Frame::Close(frame) => return Some(frame.unwrap().reason.to_string()),
                Frame::Pong(text) if text.is_empty() => return None,
                _ => {}
            }
        }
    }
}

#[tokio::test]
async fn an_older_process_delivers_nothing_and_its_successor_connects() {
    let (inbox, peer) = (Collector::new(), Peer::start(OLDER));
    let server = Server::node_2(inbox.clone());
    let batch = [numbered(1), peer.announcement()];
    let reason = Link::open(&server, "1-1", "main").await.unwrap().send(&batch).await;
    assert_eq!(reason, Some(format!("node 1 runs {ADVICE}")));
    let Err(tungstenite::Error::Http(response)) = Link::open(&server, "1-1", "main").await else {
        panic!("the endpoint remembers the process");
    };
    assert_eq!(response.status(), 409);
    assert!(inbox.is_empty());

    *peer.greeting.lock().unwrap() = SUPPORTED;
    assert_eq!(Link::open(&server, "2-2", "main").await.unwrap().send(&batch).await, None);
    assert_eq!(received(&inbox, 2).await, batch);
}

#[tokio::test]
async fn messages_pass_only_after_the_sender_has_responded_at_an_address_from_any_of_its_links() {
    let (inbox, peer) = (Collector::new(), Peer::start(STRANGER));
    let server = Server::node_2(inbox.clone());
    let mut main = Link::open(&server, "1-1", "main").await.unwrap();
    let mut elections = Link::open(&server, "1-1", "elections").await.unwrap();
    assert_eq!(main.send(&[numbered(1)]).await, None, "the address is unknown");
    assert_eq!(elections.send(&[peer.announcement(), numbered(2)]).await, None);
    *peer.greeting.lock().unwrap() = Greeting::Closes;
    assert_eq!(main.send(&[numbered(3)]).await, None);
    *peer.greeting.lock().unwrap() = SUPPORTED;
    assert_eq!(main.send(&[numbered(4)]).await, None);
    assert_eq!(received(&inbox, 2).await, [peer.announcement(), numbered(4)]);
}

/// A node that reaches node 1 at this address.
struct Routed(Arc<Collector>, String);

#[async_trait]
impl Inbox for Routed {
    fn deliver(&self, batch: Vec<Envelope>) {
        self.0.deliver(batch);
    }

    async fn evidence(&self) -> Evidence {
        let mut status = Status::default();
        status.addresses.insert(ONE, self.1.clone());
        status.into()
    }
}

#[tokio::test]
async fn the_endpoint_also_greets_at_the_address_that_its_node_uses() {
    let (inbox, peer) = (Collector::new(), Peer::start(SUPPORTED));
    let server = Server::node_2(Arc::new(Routed(inbox.clone(), peer.server.address())));
    assert_eq!(Link::open(&server, "1-1", "main").await.unwrap().send(&[numbered(1)]).await, None);
    assert_eq!(received(&inbox, 1).await, [numbered(1)]);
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
    for (greetings, older) in [
        (vec![], None),
        (vec![OLDER], Some("node 2 runs")),
        (vec![OLDER, OLDER_WITHOUT_ADMIN_ROUTES], Some("nodes 2, 3 run")),
        (vec![OLDER, SUPPORTED, OLDER], Some("nodes 2, 4 run")),
        (vec![OLDER, SUPPORTED], None),
        (vec![OLDER, STRANGER], None),
        (vec![OLDER, Greeting::Closes], None),
        (vec![OLDER, OLDER, SUPPORTED, SUPPORTED], None),
    ] {
        let peers = Vec::from_iter(greetings.iter().copied().map(Peer::start));
        let result = check_peers(peers.iter().map(|peer| peer.server.address())).await;
        assert_eq!(result.err(), older.map(|nodes| format!("{nodes} {ADVICE}")), "{greetings:?}");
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
    assert_eq!(alarms(&[Some("0.1.6"), Some(raft_actor::FRAMEWORK_VERSION)]), []);
    assert_eq!(
        alarms(&[None, Some("0.1.5"), Some("0.1.6")]),
        [("upgrade_needed".to_owned(), format!("It runs {ADVICE}."), [ONE, TWO].into())]
    );
}
