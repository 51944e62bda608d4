//! Who can connect to a node with certificates.

use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    thread,
    time::Duration,
};

use actix_web::{App, HttpResponse, web};
use raft_actor::{
    transport::{Transport, TransportError},
    types::NodeId,
};
use raft_actor_client::certificates::{Certificates, create, create_for};
use raft_actor_testkit::suite::transport::Collector;
use raft_net_http::{Endpoint, HttpTransport, RequestGuard, Tls};
use rustls::{ClientConfig, ClientConnection, StreamOwned, pki_types::ServerName};
use tokio::time::timeout;

use crate::support::{
    CLUSTER, HANDSHAKE, ONE, OTHER_CLUSTER, PATIENCE, Server, TWO, certificates, numbered, received, tls,
    transport,
};

const THREE: NodeId = NodeId(3);
const LINK: &str = "GET /raft/v1/link";

/// Starts node 2 with its certificate.
fn node_2(inbox: Arc<Collector>) -> Server {
    let endpoint = Endpoint::new(CLUSTER, TWO, inbox);
    Server::start_with_tls(([127, 0, 0, 1], 0).into(), &endpoint, tls(CLUSTER, TWO))
}

async fn error_of(transport: &HttpTransport, peer: NodeId, server: &Server) -> String {
    match transport.connect(peer, &server.address()).await.map(|_| ()) {
        Err(TransportError::Refused { reason, .. }) => reason,
        Err(TransportError::Unreachable { source, .. }) => source.to_string(),
        other => panic!("{other:?}"),
    }
}

/// Connects to node 2 with TLS.
fn connect(server: &Server, config: ClientConfig) -> StreamOwned<ClientConnection, TcpStream> {
    let name = ServerName::try_from("node-2.cluster-77.raft.internal").unwrap();
    let connection = ClientConnection::new(Arc::new(config), name).unwrap();
    StreamOwned::new(connection, TcpStream::connect(server.address).unwrap())
}

/// Sends a request with TLS, and returns the answer.
fn send(server: &Server, config: ClientConfig, request: &str) -> std::io::Result<String> {
    let mut stream = connect(server, config);
    write!(stream, "{request} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n")?;
    write!(stream, "{HANDSHAKE}\r\n")?;
    let mut answer = Vec::new();
    match stream.read_to_end(&mut answer) {
        // The server has answered, and then closed the connection.
        Err(_) if !answer.is_empty() => {}
        other => drop(other?),
    }
    Ok(String::from_utf8(answer).unwrap())
}

/// Returns the configuration of a client without a certificate.
fn anonymous() -> ClientConfig {
    let known = Certificates::read(&certificates(CLUSTER).join("viewer")).unwrap();
    ClientConfig::builder_with_provider(Certificates::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(known.roots().unwrap())
        .with_no_client_auth()
}

#[tokio::test]
async fn nodes_with_their_own_certificates_can_connect() {
    let inbox = Collector::new();
    let server = node_2(inbox.clone());
    let mut link = transport(CLUSTER, ONE).with_tls(tls(CLUSTER, ONE)).connect(TWO, &server.address()).await;
    link.as_mut().unwrap().send(&mut vec![numbered(1)]).await.unwrap();
    assert_eq!(received(&inbox, 1).await, [numbered(1)]);
}

#[tokio::test]
async fn a_node_does_not_connect_to_another_node_or_another_cluster() {
    let server = node_2(Collector::new());
    let error = error_of(&transport(CLUSTER, ONE).with_tls(tls(CLUSTER, ONE)), THREE, &server).await;
    let expected = "the server there is not node 3 of cluster 77, because its certificate is for \
                    node-2.cluster-77.raft.internal; check the address of node 3";
    assert_eq!(error, expected);
    let stranger = transport(OTHER_CLUSTER, ONE).with_tls(tls(OTHER_CLUSTER, ONE));
    let error = error_of(&stranger, TWO, &server).await;
    assert!(error.starts_with("the server there is not node 2 of cluster 78"), "{error}");
}

#[tokio::test]
async fn a_node_accepts_only_senders_whose_certificate_proves_their_identity() {
    let server = node_2(Collector::new());
    let error = error_of(&transport(CLUSTER, ONE).with_tls(tls(CLUSTER, THREE)), TWO, &server).await;
    assert!(error.starts_with("the sender claims to be node 1, but its certificate does not"), "{error}");

    let of_holder = |folder: &str| Certificates::read(&certificates(OTHER_CLUSTER).join(folder)).unwrap();
    let answer = send(&server, of_holder("node-1").client_config().unwrap(), LINK).unwrap();
    assert!(answer.starts_with("HTTP/1.1 403") && answer.contains("of cluster 77"), "{answer}");
    let answer = send(&server, anonymous(), LINK).unwrap();
    assert!(answer.starts_with("HTTP/1.1 401"), "{answer}");
    assert!(answer.ends_with("the sender has no certificate; start node 1 with its certificate"), "{answer}");
}

#[tokio::test]
async fn a_request_to_join_needs_the_certificate_of_that_node() {
    let server = node_2(Collector::new());
    let holder =
        |name| Certificates::read(&certificates(CLUSTER).join(name)).unwrap().client_config().unwrap();
    // This server runs no node, so it refuses even an authenticated request.
    for (config, status) in
        [(anonymous(), 401), (holder("node-3"), 403), (holder("viewer"), 403), (holder("node-1"), 501)]
    {
        let (mut stream, mut response) = (connect(&server, config), [0; 12]);
        let request = "GET /raft/v1/request HTTP/1.1\r\nhost: localhost\r\nraft-join: 127.0.0.1:1";
        write!(stream, "{request}\r\n{HANDSHAKE}\r\n").unwrap();
        stream.read_exact(&mut response).unwrap();
        assert_eq!(String::from_utf8_lossy(&response), format!("HTTP/1.1 {status}"));
    }
}

#[tokio::test]
async fn a_node_rejects_certificates_of_another_authority() {
    let folder = tempfile::tempdir().unwrap();
    create(folder.path(), CLUSTER, &[(ONE, Vec::new())].into()).unwrap();
    let foreign = Tls::load(folder.path().join("node-1"), CLUSTER, ONE).unwrap();
    let server = node_2(Collector::new());
    let error = error_of(&transport(CLUSTER, ONE).with_tls(foreign), TWO, &server).await;
    assert_eq!(error, "the certificate was signed by another authority");

    let foreign = Certificates::read(&folder.path().join("operator")).unwrap();
    let known = Certificates::read(&certificates(CLUSTER).join("operator")).unwrap();
    let forged = Certificates { authorities: known.authorities, ..foreign };
    let mut stream = connect(&server, forged.client_config().unwrap());
    let error = stream.read(&mut [0]).unwrap_err().to_string();
    assert!(error.contains("UnknownCA"), "{error}");
}

#[tokio::test]
async fn an_error_says_that_only_one_of_two_nodes_uses_tls() {
    let server = node_2(Collector::new());
    let error = error_of(&transport(CLUSTER, ONE), TWO, &server).await;
    assert!(error.contains("if the server there uses TLS"), "{error}");
    let server = Server::node_2(Collector::new());
    let error = error_of(&transport(CLUSTER, ONE).with_tls(tls(CLUSTER, ONE)), TWO, &server).await;
    assert_eq!(error, "the server there does not use TLS; start that node with certificates, too");
}

#[test]
fn a_server_offers_only_http_1_1() {
    let server = node_2(Collector::new());
    let mut config = anonymous();
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    assert!(send(&server, config.clone(), "GET /").unwrap().starts_with("HTTP/1.1 404"));
    config.alpn_protocols = vec![b"h2".to_vec()];
    send(&server, config, "GET /").unwrap_err();
}

#[test]
fn a_node_does_not_start_with_the_certificate_of_another_node() {
    let folder = certificates(CLUSTER).join("node-2");
    let error = Tls::load(&folder, CLUSTER, ONE).unwrap_err();
    let expected = "this certificate is for node-2.cluster-77.raft.internal, not for \
                    node-1.cluster-77.raft.internal; it must match `node_id` and `cluster_id`";
    assert_eq!(error.reason, expected);
    let error = Tls::load(folder.join("missing"), CLUSTER, ONE).unwrap_err().to_string();
    assert!(error.contains("ca.pem"), "{error}");
}

#[test]
fn a_request_needs_a_certificate_with_the_right_role() {
    let server = Server::run(([127, 0, 0, 1], 0).into(), |listener| {
        let guard = RequestGuard::local();
        let app = move || {
            let answer = || web::to(HttpResponse::Ok);
            let control = web::resource("/raft/v1/leader").wrap(guard.clone().for_operators());
            let app = App::new().wrap(guard.clone()).service(control.route(answer()));
            app.default_service(answer())
        };
        tls(CLUSTER, TWO).serve(listener, 1, 100, app).unwrap()
    });
    // The callers are: without a certificate, a viewer, a client, an operator, another node, and an operator
    // of another cluster.
    let expected = [
        ("GET /readyz", [200, 200, 200, 200, 200, 200]),
        ("GET /raft/v1/cluster", [401, 200, 200, 200, 403, 403]),
        ("GET /jobs", [401, 403, 200, 200, 403, 403]),
        ("POST /jobs", [401, 403, 200, 200, 403, 403]),
        ("POST /raft/v1/leader", [401, 403, 403, 200, 403, 403]),
        ("POST /raft/v1/%6Ceader", [401, 403, 403, 200, 403, 403]),
    ];
    let of_holder = |cluster, holder: &str| {
        Certificates::read(&certificates(cluster).join(holder)).unwrap().client_config().unwrap()
    };
    let holders = ["viewer", "client", "operator", "node-1"].map(|holder| of_holder(CLUSTER, holder));
    let callers = [vec![anonymous()], holders.to_vec(), vec![of_holder(OTHER_CLUSTER, "operator")]].concat();
    for (request, statuses) in expected {
        for (caller, (config, status)) in callers.iter().zip(statuses).enumerate() {
            let answer = send(&server, config.clone(), request).unwrap();
            assert!(
                answer.starts_with(&format!("HTTP/1.1 {status}")),
                "{request}, caller {caller}: {answer}"
            );
        }
    }
}

#[test]
fn expired_certificates_are_rejected() {
    let folder = tempfile::tempdir().unwrap();
    create(folder.path(), CLUSTER, &[(TWO, Vec::new())].into()).unwrap();
    let server = Server::start_with_tls(
        ([127, 0, 0, 1], 0).into(),
        &Endpoint::new(CLUSTER, TWO, Collector::new()),
        Tls::load(folder.path().join("node-2"), CLUSTER, TWO).unwrap(),
    );
    create_for(Duration::ZERO, folder.path(), CLUSTER, &[(ONE, Vec::new())].into()).unwrap();
    let expired = loop {
        // The certificate is still valid until the end of this second.
        match Tls::load(folder.path().join("node-1"), CLUSTER, ONE) {
            Ok(_) => thread::sleep(Duration::from_millis(50)),
            Err(error) => break error,
        }
    };
    assert_eq!(expired.reason, "the certificate has expired");
    for holder in ["operator", "node-1"] {
        let holder = Certificates::read(&folder.path().join(holder)).unwrap();
        let error = connect(&server, holder.client_config().unwrap()).read(&mut [0]).unwrap_err().to_string();
        assert!(error.contains("CertificateExpired"), "{error}");
    }
}

/// Forwards connections to a server. Returns its own address, and the number of connections so far.
async fn forwarder(server: &Server) -> (String, Arc<AtomicU32>) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, to) = (listener.local_addr().unwrap().to_string(), server.address);
    let connections = Arc::new(AtomicU32::new(0));
    let count = connections.clone();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            count.fetch_add(1, Ordering::Relaxed);
            tokio::spawn(async move {
                let mut forwarded = tokio::net::TcpStream::connect(to).await.unwrap();
                tokio::io::copy_bidirectional(&mut stream, &mut forwarded).await
            });
        }
    });
    (address, connections)
}

#[tokio::test]
async fn new_certificates_take_effect_without_losing_a_message() {
    let folder = tempfile::tempdir().unwrap();
    let create = || create(folder.path(), CLUSTER, &[(ONE, vec![]), (TWO, vec![])].into()).unwrap();
    create();
    let load = |node: NodeId| Tls::load(folder.path().join(format!("node-{node}")), CLUSTER, node).unwrap();
    let (one, two) = (load(ONE), load(TWO));
    create();
    assert!(one.reload().unwrap() && two.reload().unwrap(), "the files have changed");
    let inbox = Collector::new();
    let endpoint = Endpoint::new(CLUSTER, TWO, inbox.clone());
    let server = Server::start_with_tls(([127, 0, 0, 1], 0).into(), &endpoint, two.clone());
    let (address, connections) = forwarder(&server).await;
    let mut link = transport(CLUSTER, ONE).with_tls(one.clone()).connect(TWO, &address).await.unwrap();
    assert!(!one.reload().unwrap(), "the files have not changed");
    let mut number = 0;
    let sending = async {
        for replaced in 1..=5 {
            create();
            // On a slow machine, the periodic reload may come first, so the results can be false.
            one.reload().unwrap();
            two.reload().unwrap();
            // The link is opened again.
            while connections.load(Ordering::Relaxed) == replaced {
                link.send(&mut vec![numbered(number)]).await.unwrap();
                number += 1;
            }
        }
    };
    timeout(PATIENCE, sending).await.expect("the link uses the new certificates");
    let all: Vec<_> = (0..number).map(numbered).collect();
    assert_eq!(received(&inbox, all.len()).await, all);
}

#[tokio::test]
async fn a_node_keeps_its_certificates_if_the_new_ones_are_wrong() {
    let folder = tempfile::tempdir().unwrap();
    create(folder.path(), CLUSTER, &[(ONE, vec![]), (TWO, vec![])].into()).unwrap();
    let (own, other) = (folder.path().join("node-1"), folder.path().join("node-2"));
    let tls = Tls::load(&own, CLUSTER, ONE).unwrap();
    fs::copy(other.join("key.pem"), own.join("key.pem")).unwrap();
    let error = tls.reload().unwrap_err().to_string();
    assert!(error.contains("key"), "{error}");
    fs::copy(other.join("cert.pem"), own.join("cert.pem")).unwrap();
    let error = tls.reload().unwrap_err().to_string();
    assert!(error.contains("this certificate is for node-2"), "{error}");

    let server = Server::start_with_tls(
        ([127, 0, 0, 1], 0).into(),
        &Endpoint::new(CLUSTER, ONE, Collector::new()),
        tls,
    );
    let two = Tls::load(&other, CLUSTER, TWO).unwrap();
    transport(CLUSTER, TWO).with_tls(two).connect(ONE, &server.address()).await.map(drop).unwrap();
}

#[test]
fn the_expiry_is_that_of_the_certificate_or_of_the_ca_whichever_is_first() {
    const DAY: u64 = 86_400;
    for (valid_days, expected) in [(100, 99..=100), (9000, 3640..=3660)] {
        let folder = tempfile::tempdir().unwrap();
        let nodes = [(TWO, Vec::new())].into();
        create_for(Duration::from_secs(valid_days * DAY), folder.path(), CLUSTER, &nodes).unwrap();
        let endpoint = Endpoint::new(CLUSTER, TWO, Collector::new());
        endpoint.use_tls(Tls::load(folder.path().join("node-2"), CLUSTER, TWO).unwrap());
        let expiry = endpoint.resources().measure().certificate_expiry.unwrap();
        let days = expiry.duration_since(std::time::SystemTime::now()).unwrap().as_secs() / DAY;
        assert!(expected.contains(&days), "{days}");
    }
}
