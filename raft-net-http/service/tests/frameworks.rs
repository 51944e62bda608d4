//! What the routes of an application get, with actix-web and with axum alike.

use std::{fs, io::Write, sync::Arc};

use raft_service::{
    Service,
    actix_web::{self, rt},
    raft_actor::{
        ClusterId, NodeId,
        status::{Alarm, Impact},
    },
    raft_actor_client::{
        CallerRole,
        certificates::{self, Certificates},
        tokens,
    },
    web,
};
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use crate::support::{Counters, FRAMEWORKS, Framework, Single, connect, eventually, exchange, head, receive};

const JSON: &str = "content-type: application/json";

#[tokio::test(flavor = "multi_thread")]
async fn one_port_serves_the_application_and_the_operators() {
    for framework in FRAMEWORKS {
        let node = Single::start(&[]).await;
        let alarms = async || vec![Alarm::new(Impact::Warning, "too_many_keys", "Delete some keys.")];
        tokio::spawn(framework.serve(node.raft.clone().with_alarms(alarms)));
        assert_eq!(node.send("POST /add", &[], "a").parts(), (200, "1"), "{framework:?}");
        assert_eq!(node.send("GET /other", &[], "").parts(), (200, "fallback"));
        for (path, expected) in [
            ("/raft/", "<html"),
            ("/metrics", "raft_term"),
            ("/livez", "ok"),
            ("/raft/v1/cluster", "Delete some keys."),
        ] {
            let response = node.send(&format!("GET {path}"), &[], "");
            assert!(response.body.contains(expected), "{framework:?} {path}: {response:?}");
        }
    }
}

#[actix_web::test]
async fn both_frameworks_also_run_in_an_actix_system() {
    for framework in FRAMEWORKS {
        let node = Single::serving(framework, &[]).await;
        let address = node.address.clone();
        let response = rt::task::spawn_blocking(move || exchange(connect(&address), "POST /add", &[], "a"));
        assert_eq!(response.await.unwrap().parts(), (200, "1"), "{framework:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_in_a_session_is_applied_once_and_errors_are_json() {
    for framework in FRAMEWORKS {
        let node = Single::serving(framework, &[("command_bytes_max", "2000")]).await;
        let opened = node.send("POST /raft/v1/session", &[JSON], "{}").json();
        let session = format!("raft-session: {}", opened["session"]);
        for (sequence, expected) in [("1", "1"), ("1", "1"), ("2", "2")] {
            let response = node.send("POST /add", &[&session, &format!("raft-sequence: {sequence}")], "a");
            assert_eq!(response.parts(), (200, expected), "{framework:?}");
        }
        let large = "a".repeat(3000);
        for (headers, key, status, kind) in [
            (&[&*session][..], "a", 400, "invalid"),
            (&["raft-session: 999999", "raft-sequence: 1"], "a", 410, "session_expired"),
            (&[], &large, 413, "too_large"),
        ] {
            let response = node.send("POST /add", headers, key);
            assert_eq!((response.status, response.json()["error"].as_str()), (status, Some(kind)));
            let command = format!(r#"{{"type":"Add","key":"{key}","amount":1}}"#);
            let built_in = node.send("POST /raft/v1/write", &[headers, &[JSON]].concat(), &command);
            assert_eq!(response.parts(), built_in.parts(), "{framework:?}");
        }
        assert_eq!(node.raft.read(|counters| counters.0["a"]).await.unwrap(), 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_of_the_application_can_refuse_unknown_fields() {
    for framework in FRAMEWORKS {
        let node = Single::serving(framework, &[]).await;
        let known = node.send("POST /strict", &[JSON], r#"{"type":"Add","key":"a","amount":1}"#);
        assert_eq!((known.status, known.body.contains(r#""key":"a""#)), (200, true), "{known:?}");
        let unknown =
            node.send("POST /strict", &[JSON], r#"{"type":"Add","key":"a","amount":1,"label":"b"}"#);
        assert_eq!((unknown.status, unknown.json()["done"].as_str()), (400, Some("no")), "{framework:?}");
        assert!(unknown.body.contains("/label"), "{unknown:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_memory_of_strict_json_follows_body_bytes_max() {
    let body = format!(r#"{{"type":"Add","key":"a","amount":1,"rows":[{}0]}}"#, "{},".repeat(250_000));
    for framework in FRAMEWORKS {
        for (limit, cause) in [("2MiB", "raise `body_bytes_max`"), ("4MiB", "is unknown")] {
            let node = Single::serving(framework, &[("body_bytes_max", limit)]).await;
            let response = node.send("POST /strict", &[JSON], &body);
            assert!(response.body.contains(cause), "{framework:?}: {response:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn strict_json_does_not_wait_for_a_body_that_is_declared_too_large() {
    let chunk = format!("65\r\n{:101}\r\n0\r\n\r\n", "");
    for framework in FRAMEWORKS {
        let node = Single::serving(framework, &[("body_bytes_max", "100")]).await;
        for (header, body) in [
            ("content-length: 1000000000000", ""),
            ("content-length: 101", ""),
            ("transfer-encoding: chunked", &chunk),
        ] {
            let mut stream = connect(&node.address);
            stream.write_all((head("POST /strict", &[JSON, header]) + body).as_bytes()).unwrap();
            let response = receive(stream);
            let is_refused = response.status == 413 && response.body.contains("too_large");
            assert!(is_refused, "{framework:?} {header}: {response:?}");
        }
        let largest = format!("{:100}", r#"{"type":"Add","key":"a","amount":1}"#);
        assert_eq!(node.send("POST /strict", &[JSON], &largest).status, 200, "{framework:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn large_bodies_and_other_origins_are_rejected() {
    for framework in FRAMEWORKS {
        let node = Single::serving(framework, &[("body_bytes_max", "100")]).await;
        for path in ["POST /add", "POST /json"] {
            let send =
                |bytes: usize| node.send(path, &[JSON], &format!("\"{}\"", "a".repeat(bytes - 2))).status;
            assert_eq!([send(100), send(101)], [200, 413], "{framework:?} {path}");
        }
        assert_eq!(node.send("POST /add", &["origin: http://example.org"], "b").status, 403);
        assert_eq!(node.raft.read(|counters| counters.0.len()).await.unwrap(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_routes_of_the_application_need_the_token_of_a_client() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("tokens");
    let [viewer, client] = [CallerRole::Viewer, CallerRole::Client].map(|role| tokens::create(role).unwrap());
    fs::write(&file, [&*viewer.1, &*client.1].join("\n")).unwrap();
    let [viewer, client] = [viewer, client].map(|(token, _)| format!("authorization: bearer {token}"));
    for framework in FRAMEWORKS {
        let peers = crate::ports::reserve().to_string();
        let node =
            Single::serving(framework, &[("tokens", file.to_str().unwrap()), ("peer_address", &peers)]).await;
        let statuses =
            [&[][..], &[&*viewer], &[&*client]].map(|token| node.send("POST /add", token, "a").status);
        assert_eq!(statuses, [401, 403, 200], "{framework:?}");
        assert_eq!(node.send("GET /raft/keys.txt", &[], "").status, 401);
        for (request, status) in [("GET /raft", 307), ("GET /raft/", 200), ("GET /raft/page.js", 200)] {
            assert_eq!(node.send(request, &[], "").status, status, "{request}");
        }
        // The guard lets these pass without the role `client`.
        for (request, token) in [
            ("GET /raft/keys.txt", &[&*viewer][..]),
            ("POST /raft/v1/link", &[]),
            ("POST /raft/v1/request", &[]),
            ("GET /raft/keys", &[&*viewer]),
            ("OPTIONS /readyz", &[]),
            ("OPTIONS /raft/", &[]),
            ("OPTIONS /metrics", &[&*viewer]),
        ] {
            let response = node.send(request, token, "");
            assert!([404, 405].contains(&response.status), "{framework:?} {request}: {response:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_own_client_api_replaces_that_of_the_framework_but_no_admin_route() {
    let node = Single::start(&[]).await;
    let raft = node.raft.clone().with_client_api(|app| {
        for path in ["/raft/own", "/livez"] {
            let own = async |raft: Service<Counters>| format!("{raft:?}");
            app.route(path, web::get().to(own));
        }
    });
    tokio::spawn(Framework::Actix.serve(raft));
    assert_eq!(node.send("GET /raft/own", &[], "").body, "Service(1)");
    assert_ne!(node.send("GET /livez", &[], "").body, "Service(1)");
    assert_eq!(node.send("POST /add", &[], "a").status, 200);
    for request in ["POST /raft/v1/write", "POST /raft/v1/query", "POST /raft/v1/session"] {
        assert_eq!(node.send(request, &[], "{}").status, 404, "{request}");
    }
}

/// Returns the status of a write with TLS, and the certificate of the server.
fn write_with_tls(node: &Single, config: ClientConfig) -> (u16, Vec<u8>) {
    let connection = ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();
    let mut stream = StreamOwned::new(connection, connect(&node.address));
    let status = exchange(&mut stream, "POST /add", &[], "a").status;
    (status, stream.conn.peer_certificates().unwrap()[0].to_vec())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_routes_of_the_application_use_the_current_certificates_of_the_node() {
    for framework in FRAMEWORKS {
        let directory = tempfile::tempdir().unwrap();
        let (certs, nodes) = (directory.path(), [(NodeId(1), vec!["localhost".to_owned()])].into());
        certificates::create(certs, ClusterId(1), &nodes).unwrap();
        let node = Single::serving(framework, &[("certs", certs.join("node-1").to_str().unwrap())]).await;
        let of = |role: &str| Certificates::read(&certs.join(role)).unwrap();
        let anonymous = ClientConfig::builder_with_provider(Certificates::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(of("client").roots().unwrap())
            .with_no_client_auth();
        assert_eq!(write_with_tls(&node, anonymous).0, 401, "{framework:?}");
        assert_eq!(write_with_tls(&node, of("viewer").client_config().unwrap()).0, 403);
        let (status, first) = write_with_tls(&node, of("client").client_config().unwrap());
        assert_eq!(status, 200);

        certificates::create(certs, ClusterId(1), &nodes).unwrap();
        let renewed = of("node-1").chain[0].to_vec();
        assert_ne!(first, renewed);
        let write = || write_with_tls(&node, of("client").client_config().unwrap());
        eventually(|| (write() == (200, renewed.clone())).then_some(()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_body_can_be_as_large_as_the_setting_allows() {
    let node = Single::serving(Framework::Actix, &[("body_bytes_max", "66MiB")]).await;
    // This route has a second guard. The type is wrong, so that the node does not parse the body.
    let response = node.send("POST /raft/v1/write", &[JSON], &("1".to_owned() + &" ".repeat(65 << 20)));
    assert!(response.status == 400 && response.body.contains("invalid type"), "{response:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn json_does_not_change_a_float() {
    let node = Single::serving(Framework::Actix, &[]).await;
    // The error for a wrong type shows the number as the node has read it.
    let response = node.send("POST /raft/v1/write", &[JSON], "449.49106478873813");
    assert!(response.body.contains("`449.49106478873813`"), "{response:?}");
}
