//! Certificates from other tools, and files from other editors.

use std::{fs, os::unix::fs::symlink, path::Path, time::Duration};

use actix_web::{App, web};
use base64::{Engine, prelude::BASE64_STANDARD};
use raft_actor::transport::Transport;
use raft_actor_client::{
    HttpClient,
    certificates::{self, Certificates},
};
use raft_actor_testkit::suite::transport::Collector;
use raft_net_http::{Endpoint, RequestGuard, Tls, cannot_start, settings::SettingsError};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType,
    ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth},
    IsCa, KeyPair, date_time_ymd,
};
use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection, version};
use tempfile::TempDir;

use crate::support::{CLUSTER, HANDSHAKE, ONE, PATIENCE, Server, TWO, encodings, transport};

const NODE_2: &str = "node-2.cluster-77.raft.internal";
const WILDCARD: &str = "*.cluster-77.raft.internal";
const FILES: [&str; 3] = ["ca.pem", "cert.pem", "key.pem"];

/// A root CA, and an intermediate CA that signs the certificates.
struct Authority {
    root: CertifiedIssuer<'static, KeyPair>,
    intermediate: CertifiedIssuer<'static, KeyPair>,
}

fn ca_parameters(name: &str) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    parameters
}

impl Authority {
    fn new() -> Authority {
        let key = || KeyPair::generate().unwrap();
        let root = CertifiedIssuer::self_signed(ca_parameters("root"), key()).unwrap();
        let intermediate = CertifiedIssuer::signed_by(ca_parameters("intermediate"), key(), &root).unwrap();
        Authority { root, intermediate }
    }

    /// Returns the content of `FILES`.
    fn issue_with(&self, name: &str, change: impl FnOnce(&mut CertificateParams)) -> [String; 3] {
        let mut parameters = CertificateParams::new([name, "127.0.0.1"].map(str::to_owned)).unwrap();
        change(&mut parameters);
        let key = KeyPair::generate().unwrap();
        let own = parameters.signed_by(&key, &self.intermediate).unwrap();
        [self.root.pem(), own.pem() + &self.intermediate.pem(), key.serialize_pem()]
    }

    fn issue(&self, name: &str) -> [String; 3] {
        self.issue_with(name, |_| {})
    }
}

fn write(directory: &Path, names: [&str; 3], contents: &[impl AsRef<[u8]>; 3]) {
    for (name, content) in names.iter().zip(contents) {
        fs::write(directory.join(name), content).unwrap();
    }
}

fn directory(contents: &[impl AsRef<[u8]>; 3]) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    write(directory.path(), FILES, contents);
    directory
}

/// Starts node 2, with a route for clients.
fn serve(authority: &Authority) -> Server {
    let tls = Tls::load(directory(&authority.issue(NODE_2)).path(), CLUSTER, TWO).unwrap();
    let endpoint = Endpoint::new(CLUSTER, TWO, Collector::new());
    endpoint.use_tls(tls.clone());
    let routes = endpoint.routes();
    Server::run(([127, 0, 0, 1], 0).into(), move |listener| {
        let app = move || {
            let app = App::new().wrap(RequestGuard::local()).configure(routes.clone());
            app.route("/number", web::get().to(async || web::Json(7)))
        };
        tls.serve(listener, 1, 100, app).unwrap()
    })
}

fn get(server: &Server, directory: &Path) -> Result<u32, String> {
    let client = HttpClient::new([server.address()], PATIENCE).with_certificates(directory).unwrap();
    client.get("/number").map_err(|error| error.to_string())
}

#[test]
fn nodes_and_clients_read_every_form_of_a_pem_file() {
    let authority = Authority::new();
    let server = serve(&authority);
    let (node, client) = (authority.issue(NODE_2), authority.issue("CLIENT.cluster-77.raft.internal"));
    let expected = Certificates::read(directory(&node).path()).unwrap();
    assert_eq!(expected.chain.len(), 2);
    let layouts: [fn(&str) -> String; 4] = [
        str::to_owned,
        |text| format!("Bag Attributes\n    friendlyName: Zoë 上\nsubject=CN = a\n{text}\nthe end"),
        |text| text.lines().map(|line| format!("    {line} \t\n")).collect(),
        |text| text.replace("-----\n-----", "----------").trim_end().to_owned(),
    ];
    for layout in layouts {
        for encode in encodings() {
            let form = |files: &[String; 3]| directory(&files.each_ref().map(|text| encode(&layout(text))));
            assert_eq!(Certificates::read(form(&node).path()).unwrap(), expected);
            assert_eq!(get(&server, form(&client).path()), Ok(7));
        }
    }
}

#[test]
fn a_bundle_can_be_joined_from_files_with_the_same_encoding() {
    let [ca, certificate, key] = Authority::new().issue(NODE_2);
    for encode in encodings() {
        let files = directory(&[encode(&ca).repeat(2), encode(&certificate), encode(&key)]);
        assert_eq!(Certificates::read(files.path()).unwrap().authorities.len(), 2);
    }
}

#[test]
fn a_key_from_openssl_ecparam_works() {
    let authority = Authority::new();
    let [ca, certificate, key] = authority.issue("client.cluster-77.raft.internal");
    // SEC1 has a version, the secret, the curve P-384, and the public key.
    let key = KeyPair::from_pem(&key).unwrap();
    assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P384_SHA384);
    let sec1 = BASE64_STANDARD.encode(
        [
            b"\x30\x81\xa4\x02\x01\x01\x04\x30",
            &key.serialized_der()[35..83],
            b"\xa0\x07\x06\x05\x2b\x81\x04\x00\x22\xa1\x64\x03\x62\x00",
            key.public_key_raw(),
        ]
        .concat(),
    );
    let key = format!(
        "-----BEGIN EC PARAMETERS-----\nBgUrgQQAIg==\n-----END EC PARAMETERS-----\n\
         -----BEGIN EC PRIVATE KEY-----\n{sec1}\n-----END EC PRIVATE KEY-----\n"
    );
    assert_eq!(get(&serve(&authority), directory(&[ca, certificate, key]).path()), Ok(7));
}

#[test]
fn a_kubernetes_secret_is_loaded_and_rotated() {
    let (authority, secret) = (Authority::new(), tempfile::tempdir().unwrap());
    let (secret, names) = (secret.path(), ["ca.crt", "tls.crt", "tls.key"]);
    let publish = |version: &str, name: &str| {
        fs::create_dir(secret.join(version)).unwrap();
        write(&secret.join(version), names, &authority.issue(name));
        symlink(version, secret.join("..data_tmp")).unwrap();
        fs::rename(secret.join("..data_tmp"), secret.join("..data")).unwrap();
    };
    publish("..1", NODE_2);
    for name in names {
        symlink(format!("..data/{name}"), secret.join(name)).unwrap();
    }
    let tls = Tls::load(secret, CLUSTER, TWO).unwrap();
    publish("..2", NODE_2);
    assert!(tls.reload().unwrap());
    publish("..3", "client.cluster-77.raft.internal");
    assert!(tls.reload().unwrap_err().file.ends_with("tls.crt"));
    assert_eq!(get(&serve(&authority), secret), Ok(7));
}

#[test]
fn an_unusable_file_is_refused_with_its_name_and_the_cause() {
    let authority = Authority::new();
    let good = authority.issue(NODE_2);
    let legacy = "BEGIN PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n";
    let mixed = good[0].bytes().chain(good[0].encode_utf16().flat_map(u16::to_le_bytes)).collect();
    let cases: [(&str, Vec<u8>, &str); 10] = [
        ("ca.pem", mixed, "save this file as UTF-8"),
        ("key.pem", good[2].replace("PRIVATE", "ENCRYPTED PRIVATE").into(), "the key is encrypted"),
        ("key.pem", good[2].replace("BEGIN PRIVATE KEY-----", legacy).into(), "the key is encrypted"),
        ("key.pem", KeyPair::generate().unwrap().serialize_der(), "binary (DER"),
        ("key.pem", authority.issue(NODE_2)[2].clone().into(), "does not belong to the first certificate"),
        ("key.pem", good[1].clone().into(), "no private key; its first PEM block is \"CERTIFICATE\""),
        ("key.pem", good[0].replace("CERTIFICATE", "PRIVATE KEY").into(), "the key can't be used"),
        ("cert.pem", good[1][..100].into(), "has no END line"),
        ("ca.pem", authority.root.der().to_vec(), "binary (DER"),
        ("ca.pem", Vec::new(), "contains no certificate"),
    ];
    for (file, content, cause) in cases {
        let files = directory(&good);
        fs::write(files.path().join(file), content).unwrap();
        let error = Tls::load(files.path(), CLUSTER, TWO).unwrap_err();
        assert!(error.file.ends_with(file) && error.reason.contains(cause), "{cause}: {error}");
        let client = HttpClient::new(["127.0.0.1:1"], PATIENCE).with_certificates(files.path());
        assert_eq!(client.err(), Some(error));
    }
}

#[test]
fn only_a_certificate_that_is_not_valid_yet_is_worth_a_restart() {
    let authority = Authority::new();
    let early = authority.issue_with(NODE_2, |it| it.not_before = date_time_ymd(4000, 1, 1));
    for (contents, code) in [(early, 75), (authority.issue(WILDCARD), 1)] {
        let error = Tls::load(directory(&contents).path(), CLUSTER, TWO).map(drop).unwrap_err();
        assert_eq!(SettingsError { problems: vec![format!("certs: {error}")] }.exit_code(), code);
        assert_eq!(cannot_start(error), code.into());
    }
}

#[test]
fn a_certificate_that_peers_would_reject_is_refused_at_start_and_on_rotation() {
    let authority = Authority::new();
    let good = authority.issue_with(NODE_2, |it| it.extended_key_usages = vec![ServerAuth, ClientAuth]);
    let [_, certificate, key] = Authority::new().issue(NODE_2);
    let cases = [
        (authority.issue_with(NODE_2, |it| it.extended_key_usages = vec![ServerAuth]), "usage clientAuth;"),
        (authority.issue_with(NODE_2, |it| it.extended_key_usages = vec![ClientAuth]), "usage serverAuth;"),
        (authority.issue_with(NODE_2, |it| it.not_after = date_time_ymd(2001, 1, 1)), "has expired"),
        (authority.issue_with(NODE_2, |it| it.not_before = date_time_ymd(4000, 1, 1)), "check the clock"),
        ([good[0].clone(), certificate, key], "signed by another authority"),
        (authority.issue("node-3.cluster-77.raft.internal"), "is for node-3.cluster-77"),
        (authority.issue("node-2.cluster-78.raft.internal"), "is for node-2.cluster-78"),
        (authority.issue(WILDCARD), "a wildcard does not count"),
        (authority.issue("10.0.0.2"), "no DNS name"),
    ];
    let files = directory(&good);
    let running = Tls::load(files.path(), CLUSTER, TWO).unwrap();
    for (contents, cause) in cases {
        write(files.path(), FILES, &contents);
        for error in [Tls::load(files.path(), CLUSTER, TWO).unwrap_err(), running.reload().unwrap_err()] {
            assert!(error.file.ends_with("cert.pem") && error.reason.contains(cause), "{cause}: {error}");
        }
    }
    write(files.path(), FILES, &good);
    assert!(!running.reload().unwrap(), "the first certificate is still in use");
}

/// Connects to node 2, and completes the handshake.
fn connect(
    server: &Server,
    config: ClientConfig,
) -> rustls::StreamOwned<ClientConnection, std::net::TcpStream> {
    let mut connection = ClientConnection::new(config.into(), NODE_2.try_into().unwrap()).unwrap();
    let mut stream = std::net::TcpStream::connect(server.address).unwrap();
    connection.complete_io(&mut stream).unwrap();
    rustls::StreamOwned::new(connection, stream)
}

#[test]
fn a_wildcard_gives_a_caller_neither_a_role_nor_the_identity_of_a_node() {
    use std::io::{Read, Write};

    let authority = Authority::new();
    let (server, files) = (serve(&authority), directory(&authority.issue(WILDCARD)));
    let error = get(&server, files.path()).unwrap_err();
    assert!(error.contains("the certificate has no role"), "{error}");
    let mut stream = connect(&server, Certificates::read(files.path()).unwrap().client_config().unwrap());
    write!(stream, "GET /raft/v1/link HTTP/1.1\r\nhost: localhost\r\n{HANDSHAKE}\r\n").unwrap();
    let mut status = [0; 12];
    stream.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 403");
}

#[tokio::test]
async fn a_node_does_not_connect_to_a_server_with_a_wildcard() {
    let authority = Authority::new();
    let Certificates { chain, key, .. } =
        Certificates::read(directory(&authority.issue(WILDCARD)).path()).unwrap();
    let builder = ServerConfig::builder_with_provider(Certificates::provider());
    let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let mut connection = ServerConnection::new(builder.with_single_cert(chain, key).unwrap().into()).unwrap();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || connection.complete_io(&mut listener.accept().unwrap().0));
    let own = directory(&authority.issue("node-1.cluster-77.raft.internal"));
    let transport = transport(CLUSTER, ONE).with_tls(Tls::load(own.path(), CLUSTER, ONE).unwrap());
    let error = transport.connect(TWO, &address).await.map(drop).unwrap_err().to_string();
    assert!(error.contains("is not node 2") && error.contains("wildcard"), "{error}");
}

#[test]
fn a_server_accepts_tls_1_2_and_1_3() {
    let authority = Authority::new();
    let server = serve(&authority);
    let roots = Certificates::read(directory(&authority.issue(NODE_2)).path()).unwrap().roots().unwrap();
    for version in [&version::TLS12, &version::TLS13] {
        let builder = ClientConfig::builder_with_provider(Certificates::provider());
        let builder = builder.with_protocol_versions(&[version]).unwrap();
        let stream = connect(&server, builder.with_root_certificates(roots.clone()).with_no_client_auth());
        assert_eq!(stream.conn.protocol_version(), Some(version.version));
    }
}

#[test]
fn a_new_certificate_does_not_outlive_its_ca() {
    let files = tempfile::tempdir().unwrap();
    let create = || certificates::create_for(Duration::MAX, files.path(), CLUSTER, &[(TWO, vec![])].into());
    for holder in create().unwrap() {
        let read = Certificates::read(&holder).unwrap();
        let [own, ca] = [&read.chain[0], &read.authorities[0]]
            .map(|it| x509_parser::parse_x509_certificate(it).unwrap().1.validity().not_after);
        assert_eq!(own, ca);
    }
    let mut expired = ca_parameters("expired");
    expired.not_after = date_time_ymd(2001, 1, 1);
    let expired = expired.self_signed(&KeyPair::generate().unwrap()).unwrap();
    fs::write(files.path().join("authority/ca.pem"), expired.pem()).unwrap();
    assert!(create().unwrap_err().reason.starts_with("the CA has expired"));
}
