//! The settings and routes with which a node starts.

use std::{net::TcpStream, process::ExitCode};

use raft_service::raft_actor_client::CallerRole;

use super::{random_routers::only_ada, *};
use crate::{
    public_routes::{create_certificates, token_file},
    support::{Counters, Single},
};

type Change = fn(Service<Counters>) -> Service<Counters>;

/// Returns whether the node listens. Otherwise, it must have refused the start.
async fn starts(framework: Framework, flags: &[(&str, &str)], change: Change) -> bool {
    let node = Single::start(flags).await;
    let serving = tokio::spawn(framework.serve(change(node.raft.clone())));
    let listens = eventually(|| {
        let listens = TcpStream::connect(&node.address).is_ok();
        (listens || serving.is_finished()).then_some(listens)
    });
    if !listens {
        assert_eq!(serving.await.unwrap(), ExitCode::FAILURE);
    }
    listens
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_needs_credentials_unless_it_trusts_loopback() {
    let directory = tempfile::tempdir().unwrap();
    let certs = create_certificates(directory.path());
    let (tokens, _) = token_file(directory.path(), CallerRole::Operator);
    let changes: [Change; 2] = [|raft| raft, |raft| raft.with_login(only_ada())];
    for (names, expected) in [
        (&[][..], false),
        (&["peer_address"], false),
        (&["tokens"], false),
        (&["tokens", "peer_address"], true),
        (&["certs"], true),
        (&["trust_loopback"], true),
    ] {
        for (number, change) in changes.into_iter().enumerate() {
            let peers = crate::ports::reserve().to_string();
            let mut flags = vec![
                ("certs", &*certs),
                ("tokens", &tokens),
                ("peer_address", &peers),
                ("trust_loopback", "true"),
            ];
            flags.retain(|(name, _)| names.contains(name));
            flags.push(("insecure", "false"));
            assert_eq!(starts(Framework::Actix, &flags, change).await, expected, "{names:?} {number}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_anonymous_route_needs_the_open_routes_in_actix_web_and_axum_takes_none() {
    let cases: [(Change, [bool; 2]); 3] = [
        (|raft| raft.with_login(only_ada().with_anonymous("POST", "/add")), [false, true]),
        (|raft| raft.with_login(only_ada().with_anonymous("GET", "/raft/v1/openapi.json")), [true, true]),
        (|raft| raft.with_open_routes(|_| {}), [true, false]),
    ];
    for (number, (change, expected)) in cases.into_iter().enumerate() {
        for (framework, expected) in FRAMEWORKS.into_iter().zip(expected) {
            assert_eq!(starts(framework, &[], change).await, expected, "{framework:?} {number}");
        }
    }
}
