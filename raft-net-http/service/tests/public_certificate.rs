//! A certificate of a public CA beside those of the cluster.

use std::{fs, path::Path, sync::Arc};

use raft_service::{
    raft_actor::{ClusterId, NodeId},
    raft_actor_client::certificates::{self, Certificates},
};
use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::support::{Framework, Response, Single, connect, eventually, exchange};

const NAME: &str = "shop.example.com";

/// Writes files as certbot names them, and returns the settings of a browser that trusts only them.
fn issue(folder: &Path, last_year: i32) -> ClientConfig {
    let (key, mut params) =
        (KeyPair::generate().unwrap(), CertificateParams::new([NAME.to_owned()]).unwrap());
    params.not_after = date_time_ymd(last_year, 1, 1);
    let (certificate, mut roots) = (params.self_signed(&key).unwrap(), RootCertStore::empty());
    fs::write(folder.join("fullchain.pem"), certificate.pem()).unwrap();
    fs::write(folder.join("privkey.pem"), key.serialize_pem()).unwrap();
    roots.add(certificate.der().clone()).unwrap();
    let builder = ClientConfig::builder_with_provider(Certificates::provider());
    builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots).with_no_client_auth()
}

/// Returns `None` if the handshake fails.
fn send(node: &Single, config: &ClientConfig, name: &'static str, request: &str) -> Option<Response> {
    let connection = ClientConnection::new(Arc::new(config.clone()), name.try_into().unwrap()).unwrap();
    let mut stream = StreamOwned::new(connection, connect(&node.address));
    stream.conn.complete_io(&mut stream.sock).ok()?;
    Some(exchange(stream, request, &[], "a"))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_server_name_selects_a_public_certificate_that_is_reloaded_and_grants_no_role() {
    let (own, public) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    certificates::create(own.path(), ClusterId(1), &[(NodeId(1), vec!["localhost".to_owned()])].into())
        .unwrap();
    let (browser, certs) = (issue(public.path(), 4000), own.path().join("node-1"));
    let flags = [("certs", certs.to_str().unwrap()), ("public_certs", public.path().to_str().unwrap())];
    let node = Single::start(&flags).await;
    tokio::spawn(Framework::Actix.serve(node.raft.clone().with_public_routes("/add")));
    let status =
        |config: &ClientConfig, name, request| send(&node, config, name, request).map(|it| it.status);
    let client = Certificates::read(&own.path().join("client")).unwrap().client_config().unwrap();

    assert_eq!(status(&browser, NAME, "POST /add"), Some(200));
    assert_eq!(status(&browser, NAME, "GET /raft/v1/status"), Some(401));
    assert_eq!(status(&browser, "localhost", "POST /add"), None);
    assert_eq!(status(&client, "localhost", "GET /raft/v1/status"), Some(200));

    let renewed = issue(public.path(), 4001);
    eventually(|| status(&renewed, NAME, "POST /add"));
    let has = |alarm| send(&node, &client, "localhost", "GET /metrics").unwrap().body.contains(alarm);
    assert!(!has("public_certificate_"));
    fs::write(public.path().join("fullchain.pem"), "").unwrap();
    eventually(|| has("public_certificate_unusable").then_some(()));
    assert_eq!(status(&renewed, NAME, "POST /add"), Some(200));
    issue(public.path(), 2001);
    eventually(|| has("public_certificate_expires").then_some(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_own_certificate_has_the_public_name_starts_with_an_alarm() {
    let (own, public) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    certificates::create(own.path(), ClusterId(1), &[(NodeId(1), vec![NAME.to_owned()])].into()).unwrap();
    issue(public.path(), 4000);
    let certs = own.path().join("node-1");
    let flags = [("certs", certs.to_str().unwrap()), ("public_certs", public.path().to_str().unwrap())];
    let node = Single::serving(Framework::Actix, &flags).await;
    let client = Certificates::read(&own.path().join("client")).unwrap().client_config().unwrap();
    eventually(|| send(&node, &client, NAME, "GET /metrics")?.body.find("public_certificate_unused"));
}
