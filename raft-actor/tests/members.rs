//! Tests membership changes in clusters of real nodes, in virtual time.

use std::{sync::Arc, time::Duration};

use raft_actor::{
    error::StartError,
    membership::{ChangeError, MembershipChange},
    node::Node,
    runtime::{SharedRuntime, timeout},
    types::{NodeId, Role},
};
use raft_actor_testkit::{MemoryLog, Network};

use crate::support::{Sum, TestCluster, simulate};

fn address(node: u64) -> String {
    format!("node {node}")
}

#[test]
fn all_members_can_be_replaced_without_data_loss() {
    simulate(7, async |simulator| {
        let mut test = TestCluster::running(&simulator).await;
        for value in 1..=100 {
            test.node(1).write(value).await.expect("the write succeeds");
        }
        let first = test.cluster.leader().await;
        for joining in [4, 5] {
            test.start(joining).await;
            // Any node accepts the change, whether it leads or not.
            test.node(joining - 3)
                .add_voter(NodeId(joining), address(joining))
                .await
                .expect("the node joins");
            assert_eq!(test.sum_on(joining).await, 5050);
        }
        let others = [1, 2, 3].into_iter().filter(|node| NodeId(*node) != first);
        let removed: Vec<u64> = others.chain([first.0]).collect();
        for node in removed {
            test.node(4).remove_member(NodeId(node)).await.expect("the member is removed");
            // If the removed node was the leader, wait until another node leads.
            test.cluster.leader().await;
            test.node(4).write(1).await.expect("the write succeeds");
            test.crash(node);
        }
        let leader = test.cluster.leader().await;
        let membership = test.node(leader.0).membership().await;
        assert_eq!(membership.nodes().collect::<Vec<_>>(), [NodeId(4), NodeId(5)]);
        assert_eq!((test.sum_on(4).await, test.sum_on(5).await), (5053, 5053));
        test.cluster.shutdown().await;
    });
}

#[test]
fn a_leader_that_is_removed_transfers_leadership_first() {
    simulate(7, async |simulator| {
        let test = TestCluster::running(&simulator).await;
        let leader = test.cluster.leader().await;
        test.cluster.node(leader).remove_member(leader).await.expect("the member is removed");
        test.cluster.sleep(Duration::from_millis(100)).await;
        let next = test.cluster.leader().await;
        assert_ne!(next, leader);
        let left = test.cluster.node(leader).status().await;
        assert_eq!(left.role, Role::Follower);
        assert!(!left.membership.contains(leader), "the node knows about its removal");
        test.cluster.sleep(Duration::from_secs(30)).await;
        assert_eq!(test.cluster.leader().await, next, "the removed node starts no election");
        test.cluster.shutdown().await;
    });
}

#[test]
fn a_stopped_learner_becomes_a_voter_only_after_it_has_started() {
    simulate(7, async |simulator| {
        let mut test = TestCluster::running(&simulator).await;
        test.node(2).add_learner(NodeId(4), address(4)).await.expect("the learner is added");
        let error = test.node(2).promote_learner(NodeId(4)).await;
        assert_eq!(error, Err(ChangeError::Unresponsive { node: NodeId(4) }));
        assert_eq!(test.node(1).write(5).await, Ok(5), "the stopped node delays no writes");
        test.start(4).await;
        test.node(3).add_voter(NodeId(4), address(4)).await.expect("the node becomes a voter");
        assert!(test.node(4).membership().await.voters().contains(&NodeId(4)));
        assert_eq!(test.sum_on(4).await, 5);
        test.cluster.shutdown().await;
    });
}

/// A node is stopped while all other nodes are replaced. Later it receives messages from a leader that is
/// not in its log, and can answer them anyway.
#[test]
fn a_node_catches_up_after_all_other_members_were_replaced() {
    simulate(7, async |simulator| {
        let mut test = TestCluster::running(&simulator).await;
        let leader = test.cluster.leader().await;
        let stopped =
            [1, 2, 3].into_iter().find(|node| NodeId(*node) != leader).expect("there are followers");
        test.crash(stopped);
        for joining in [4, 5] {
            test.start(joining).await;
            test.cluster
                .node(leader)
                .add_voter(NodeId(joining), address(joining))
                .await
                .expect("the node joins");
        }
        let old: Vec<u64> = [1, 2, 3].into_iter().filter(|node| *node != stopped).collect();
        let change = old.iter().fold(MembershipChange::new(), |change, node| change.remove(NodeId(*node)));
        test.node(4).change_membership(change).await.expect("both members are removed");
        for node in old {
            test.crash(node);
        }
        test.cluster.leader().await;
        test.node(5).write(9).await.expect("nodes 4 and 5 are a majority");
        test.start(stopped).await;
        assert_eq!(test.sum_on(stopped).await, 9);
        let membership = test.node(stopped).membership().await;
        assert_eq!(membership.voters().len(), 3);
        test.crash(4);
        test.cluster.leader().await;
        test.node(5).write(1).await.expect("the node votes again");
        test.cluster.shutdown().await;
    });
}

/// The in-memory network rejects the address of a different node, so the address in the log cannot be used
/// here.
#[test]
fn a_member_with_a_wrong_address_in_the_log_can_still_be_reached() {
    simulate(7, async |simulator| {
        let test = TestCluster::running(&simulator).await;
        let leader = test.cluster.leader().await;
        let moved = [1, 2, 3].into_iter().find(|node| NodeId(*node) != leader).expect("there are followers");
        let wrong = Network::address(NodeId(99));
        test.cluster
            .node(leader)
            .set_address(NodeId(moved), wrong.clone())
            .await
            .expect("the address is changed");
        test.cluster.node(leader).write(3).await.expect("the write succeeds");
        test.cluster.sleep(Duration::from_secs(3)).await;
        assert_eq!(test.sum_on(moved).await, 3);
        let membership = test.node(moved).membership().await;
        assert_eq!(membership.address(NodeId(moved)), Some(&*wrong));
        let right = Network::address(NodeId(moved));
        test.node(moved).set_address(NodeId(moved), right.clone()).await.expect("the address is changed");
        let leader = test.cluster.leader().await;
        let membership = test.cluster.node(leader).membership().await;
        assert_eq!(membership.address(NodeId(moved)), Some(&*right));
        test.cluster.shutdown().await;
    });
}

#[test]
fn a_node_with_an_empty_disk_needs_members_or_join_mode() {
    simulate(7, async |simulator| {
        let runtime: SharedRuntime = Arc::new(simulator.node("alone"));
        let network = Network::new(runtime.clone(), 1);
        let builder = |node: u64| {
            Node::builder(NodeId(node), Sum::default())
                .storage(MemoryLog::new())
                .transport(network.transport(NodeId(node)))
                .runtime(simulator.node("alone"))
        };
        let error = builder(4).start().await.expect_err("a node without members can't start");
        assert!(
            matches!(error, StartError::NoMembers { .. }) && error.to_string().contains("join"),
            "{error}"
        );
        let error = builder(0).join().start().await.expect_err("a node with id 0 can't start");
        assert!(matches!(error, StartError::Membership(_)), "{error}");
        let node = builder(4).join().start().await.expect("the node starts");
        raft_actor::runtime::sleep(&*runtime, Duration::from_secs(10)).await;
        let status = node.status().await;
        assert_eq!((status.role, status.term.0, status.leader), (Role::Follower, 0, None));
        assert_eq!(node.remove_member(NodeId(1)).await, Err(ChangeError::NotLeader { leader: None }));
        node.shutdown().await;
        assert_eq!(node.remove_member(NodeId(1)).await, Err(ChangeError::Stopped));
    });
}

#[test]
fn a_removed_node_holds_no_request_and_serves_again_once_it_is_added() {
    for offset in 0..3 {
        simulate(offset, async |simulator| {
            let test = TestCluster::running(&simulator).await;
            let id = (test.cluster.leader().await.0 + offset) % 3 + 1;
            let (removed, other) = (test.node(id), test.node(id % 3 + 1));
            other.remove_member(NodeId(id)).await.unwrap();
            let mut sum = 0;
            for _ in 0..300 {
                match timeout(&*simulator, Duration::from_millis(500), removed.write(1)).await.unwrap() {
                    Ok(_) => sum += 1,
                    Err(error) => assert!(error.to_string().contains("no longer a member"), "{error}"),
                }
                let read = timeout(&*simulator, Duration::from_millis(500), removed.read(|_| ())).await;
                assert!(read.is_some());
                test.cluster.sleep(Duration::from_millis(10)).await;
            }
            assert!(removed.read(|_| ()).await.unwrap_err().to_string().contains("no longer a member"));
            other.add_voter(NodeId(id), address(id)).await.unwrap();
            removed.write(1).await.unwrap();
            assert_eq!(test.sum_on(id).await, sum + 1);
        });
    }
}
