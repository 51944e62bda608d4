//! Membership changes and leadership transfers.

use std::{sync::Arc, time::Duration};

use actix_web::{rt, web};
use raft_actor::{
    membership::MembershipChange,
    runtime::{ActixRuntime, SharedRuntime},
    sessions::Sessions,
    types::NodeId,
};
use raft_actor_testkit::cluster::Cluster;
use serde_json::{Value, json};

use super::{keys_of, post, quick, start};
use crate::{api::Keys, store::Store};

/// Changes the members. The leader also makes a change of its own when it starts, so this may have to wait.
async fn change(keys: &web::Data<Keys>, path: &str, body: Value) -> (u16, Value) {
    loop {
        let (status, answer) = post(keys, path, &body).await;
        if !answer["message"].as_str().is_some_and(|text| text.contains("in progress")) {
            return (status, answer);
        }
        rt::time::sleep(Duration::from_millis(5)).await;
    }
}

#[actix_web::test]
async fn members_can_be_added_changed_and_removed() {
    let keys = start().await;
    let url = |port: u16| json!([format!("http://127.0.0.1:{port}")]);
    let (_, list) = post(&keys, "/v3/cluster/member/list", "").await;
    let first = json!({
        "ID": "1", "name": "node1", "peerURLs": url(7001), "clientURLs": ["http://127.0.0.1:1234"],
    });
    assert_eq!(list["members"], json!([first]));

    let learner = json!({ "peerURLs": url(7002), "isLearner": true });
    let (_, answer) = change(&keys, "/v3/cluster/member/add", learner).await;
    assert_eq!((&answer["member"]["ID"], &answer["member"]["isLearner"]), (&json!("2"), &json!(true)));
    let witness = json!({ "ID": "9", "peerURLs": url(7003), "isLearner": true, "isWitness": true });
    let (_, answer) = change(&keys, "/v3/cluster/member/add", witness).await;
    assert_eq!(answer["members"][2]["isWitness"], true);
    assert_eq!(answer["members"][2].get("clientURLs"), None, "clients must not use a witness");
    let (_, answer) =
        change(&keys, "/v3/cluster/member/update", json!({ "ID": "9", "peerURLs": url(2409) })).await;
    assert_eq!(answer["members"][2]["peerURLs"], url(2409));
    // A new member without an id never gets the id of another member.
    let (_, answer) =
        change(&keys, "/v3/cluster/member/add", json!({ "peerURLs": url(2419), "isLearner": true })).await;
    assert_eq!(answer["member"]["ID"], "10");
    for id in ["9", "10"] {
        assert_eq!(change(&keys, "/v3/cluster/member/remove", json!({ "ID": id })).await.0, 200);
    }
}

#[actix_web::test]
async fn impossible_membership_changes_are_rejected() {
    let keys = start().await;
    let add = json!({ "ID": 2, "peerURLs": ["http://127.0.0.1:7002"], "isLearner": true });
    assert_eq!(change(&keys, "/v3/cluster/member/add", add).await.0, 200);
    for (path, body, status, code) in [
        ("/v3/cluster/member/add", json!({}), 400, 3),
        ("/v3/cluster/member/add", json!({ "peerURLs": ["ftp://x:1/"] }), 400, 3),
        ("/v3/cluster/member/add", json!({ "peerURLs": ["http://x:1", "http://x:2"] }), 400, 3),
        ("/v3/cluster/member/add", json!({ "peerURLs": ["http://127.0.0.1:7002"] }), 400, 9),
        ("/v3/cluster/member/update", json!({ "ID": 1, "peerURLs": ["http://127.0.0.1:7002"] }), 400, 9),
        ("/v3/cluster/member/update", json!({ "ID": 1, "peerURLs": ["nowhere"] }), 400, 3),
        ("/v3/cluster/member/promote", json!({ "ID": 1 }), 400, 9),
        ("/v3/cluster/member/promote", json!({ "ID": 2 }), 400, 9),
        ("/v3/cluster/member/remove", json!({ "ID": -1 }), 404, 5),
        ("/v3/cluster/member/remove", json!({ "ID": 7 }), 404, 5),
        ("/v3/maintenance/transfer-leadership", json!({ "targetID": -1 }), 400, 3),
        ("/v3/maintenance/transfer-leadership", json!({ "targetID": "2" }), 400, 9),
    ] {
        let (actual, answer) = change(&keys, path, body.clone()).await;
        assert_eq!((actual, answer["code"].as_u64()), (status, Some(code)), "{path} {body}: {answer}");
    }
}

#[actix_web::test]
async fn a_follower_catches_up_before_it_answers_about_members() {
    let runtime: SharedRuntime = Arc::new(ActixRuntime::new(1).expect("a thread can start"));
    // A busy machine must not cause an election.
    let mut config = quick();
    config.election_timeout_min = Duration::from_millis(1500);
    config.election_timeout_max = Duration::from_millis(2500);
    let cluster = Cluster::start(runtime, 3, config, || Sessions::new(Store::default())).await;
    let cluster = cluster.expect("the cluster can start");
    let leader = cluster.leader().await;
    let follower = *cluster.nodes().keys().find(|node| **node != leader).expect("there are three nodes");
    for other in cluster.nodes().keys().filter(|node| **node != follower) {
        cluster.network().partition(follower, *other);
    }
    let change = MembershipChange::new().add_learner(NodeId(5), "127.0.0.1:5");
    cluster.node(leader).change_membership(change).await.expect("the other two nodes are a majority");
    let network = cluster.network().clone();
    rt::spawn(async move {
        rt::time::sleep(Duration::from_millis(100)).await;
        network.heal();
    });
    let keys = keys_of(cluster.node(follower), u64::MAX);
    let taken = json!({ "peerURLs": ["http://127.0.0.1:5"] });
    let (status, answer) = post(&keys, "/v3/cluster/member/add", taken).await;
    assert_eq!(
        (status, &answer["message"]),
        (400, &json!("etcdserver: Peer URLs already exists")),
        "{answer}"
    );
}

#[actix_web::test]
async fn a_transfer_to_the_current_leader_succeeds() {
    let keys = start().await;
    keys.api.barrier().await.expect("the node leads");
    assert_eq!(change(&keys, "/v3/maintenance/transfer-leadership", json!({ "targetID": 1 })).await.0, 200);
}
