use raft_actor::{
    status::PeerState,
    types::{ClusterId, Role},
};
use raft_actor_protocol::{HealthReport, NodeStatus, cluster::NodeReport};
use serde_json::{from_value, json};

use super::*;

#[test]
fn a_voter_without_its_data_does_not_count_although_it_heals_by_itself() {
    let voters @ [leader, lost, removed] = [1, 2, 3].map(NodeId);
    let addresses = voters.map(|node| (node, format!("a:{node}"))).into();
    let members = Members { voters: voters.into(), addresses, ..Members::default() };
    let progress = json!({
        "next_index": 1, "match_index": 0, "state": PeerState::Replicate, "inflight": 0, "fenced": false,
        "lag": 0, "last_contact_ms": 1,
    });
    let peers = [(lost, from_value(progress).unwrap())].into();
    let status = NodeStatus { leader: Some(leader), members, peers, ..NodeStatus::default() };
    let reports = [(leader, Role::Leader), (lost, Role::Follower)].map(|(id, role)| {
        (id, NodeReport { status: Some(NodeStatus { id, role, ..status.clone() }), error: None })
    });
    let state = Cluster::new(ClusterId(1), leader, reports.into());
    let change = MembersChange { remove: [removed].into(), ..MembersChange::default() };
    let is_accepted = |name: &str| {
        let mut health = HealthReport::default();
        health.problems.push(from_value(json!({ "name": name, "nodes": [lost], "message": "" })).unwrap());
        check_voters(Judged { state: state.clone(), health }, &change).is_ok()
    };
    assert_eq!(["storage", "lost_data", "self_repair"].map(is_accepted), [true, false, false]);
}

#[test]
fn a_new_node_gets_the_address_of_a_member_only_if_that_member_gives_it_up() {
    let members = Members { addresses: [(NodeId(1), "a:1".to_owned())].into(), ..Members::default() };
    let is_accepted = |change| check_addresses(&members, &from_value(change).unwrap()).is_ok();
    for kind in ["voters", "witnesses", "learners"] {
        assert!(!is_accepted(json!({ kind: { "2": "A:1" } })));
        assert!(is_accepted(json!({ kind: { "2": "a:2" } })) && is_accepted(json!({ kind: { "1": "a:1" } })));
        assert!(is_accepted(json!({ kind: { "2": "a:1" }, "remove": [1] })));
        assert!(is_accepted(json!({ kind: { "2": "a:1" }, "addresses": { "1": "b:1" } })));
    }
}
