//! Changes of the cluster through any of its nodes.

use raft_actor::{Node, NodeId, Role};
use raft_actor_client::{ClientError, changes::MembersChange};

use crate::support::{Nodes, Queue};

#[test]
fn every_node_reports_the_whole_cluster() {
    let mut nodes = Nodes::start(3, 0);
    let leader = nodes.leader();
    let cluster = nodes.wait_until("all nodes to agree", |cluster| {
        cluster.nodes.values().all(|node| {
            node.status.as_ref().is_some_and(|status| status.leader == Some(NodeId(leader as u64)))
        })
    });
    assert_eq!(cluster.summary, format!("Node {leader} leads. The cluster can lose one node."));
    assert_eq!(cluster.nodes.len(), 3);
    let roles = cluster.nodes.values().filter_map(|node| node.status.as_ref()).map(|status| status.role);
    assert_eq!(roles.filter(|role| *role == Role::Leader).count(), 1);
    let follower = leader % 3 + 1;
    nodes.stop(follower);
    let cluster = nodes.wait_until("the node to be missed", |cluster| !cluster.is_healthy);
    let missing = &cluster.nodes[&NodeId(follower as u64)];
    assert!(missing.status.is_none());
    let reason = missing.error.as_ref().expect("there is a reason");
    assert!(reason.contains("nothing listens at"), "{reason}");
    let silent = format!("Node {follower} does not respond.");
    nodes.wait_until("the summary to name it", |cluster| cluster.summary.contains(&silent));
}

#[test]
fn a_follower_transfers_leadership() {
    let nodes = Nodes::start(3, 0);
    let leader = nodes.leader();
    let (follower, next) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let moved = nodes.operator(follower).move_leader(Some(NodeId(next as u64)));
    assert_eq!(moved.expect("the transfer succeeds"), Some(NodeId(next as u64)));
    let moved = nodes.operator(next).move_leader(None).expect("the leader itself can do this");
    assert!(moved.is_some_and(|leader| leader != NodeId(next as u64)));
    let error = nodes.operator(1).move_leader(Some(NodeId(9))).expect_err("node 9 is not a voter");
    assert!(
        matches!(&error, ClientError::Refused { message, .. } if message.contains("not a voter")),
        "{error}"
    );
}

#[test]
fn nodes_are_added_changed_and_removed() {
    let mut nodes = Nodes::start(2, 2);
    let [new, witness] = [3, 4].map(|id| (NodeId(id as u64), nodes.address(id)));
    let change = MembersChange {
        voters: [new.clone()].into(),
        witnesses: [witness].into(),
        priorities: [(NodeId(1), 5)].into(),
        ..MembersChange::default()
    };
    let members = nodes.operator(1).change_members(&change).expect("the change succeeds");
    assert_eq!((&members.learners[..], members.priorities[&NodeId(1)]), (&[NodeId(3), NodeId(4)][..], 5));
    let joining = nodes.operator(1).cluster().expect("node 1 answers").summary;
    assert!(joining.contains("Nodes 3 and 4 do not respond."), "{joining}");
    let promote = MembersChange { promote: vec![NodeId(3)], ..MembersChange::default() };
    let error = nodes.operator(2).change_members(&promote).expect_err("node 3 has not been started");
    assert!(error.to_string().contains("node 3 does not respond, so it cannot become a voter"), "{error}");
    nodes.run(3, Queue::default());
    nodes.run_builder(4, Node::witness(NodeId(4)));
    let cluster = nodes.wait_until("four voters", |cluster| {
        cluster.members.voters.len() == 4 && cluster.members.outgoing.is_empty() && cluster.is_healthy
    });
    assert_eq!(cluster.members.witnesses, [NodeId(4)]);

    let remove = MembersChange { remove: vec![NodeId(4)], ..MembersChange::default() };
    let members = nodes.operator(3).change_members(&remove).expect("the change succeeds");
    assert_eq!(members.voters, [1, 2, 3].map(NodeId));
    let error = nodes.operator(3).change_members(&remove).expect_err("node 4 is no longer a member");
    assert!(error.to_string().contains("node 4 is not a member of the cluster"), "{error}");
    let nowhere = [(NodeId(3), "nowhere".to_owned())].into();
    let change = MembersChange { addresses: nowhere, ..MembersChange::default() };
    let error = nodes.operator(1).change_members(&change).expect_err("the address has no port");
    assert!(error.to_string().contains("\"nowhere\" is not an address of the form host:port"), "{error}");
}

#[test]
fn every_node_takes_a_snapshot() {
    let mut nodes = Nodes::start(3, 0);
    let snapshots = nodes.operator(2).take_snapshots().expect("node 2 answers");
    assert_eq!(snapshots.taken.len(), 3, "{snapshots:?}");
    nodes.stop(3);
    let snapshots = nodes.operator(1).take_snapshots().expect("node 1 answers");
    assert!(snapshots.taken.len() == 2 && snapshots.failed[&NodeId(3)].contains("nothing listens"));
}

#[test]
fn a_node_that_is_no_member_refuses_a_purge() {
    let mut nodes = Nodes::start(1, 1);
    nodes.run(2, Queue::default());
    let error = nodes.operator(2).purge().expect_err("node 2 has not joined");
    assert!(
        matches!(&error, ClientError::Refused { message, .. } if message.contains("node 2 is not a member")),
        "{error}"
    );
}
