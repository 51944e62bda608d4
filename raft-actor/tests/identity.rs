//! Tests clusters of real nodes that lose disks or have different memberships, in virtual time.

use std::{sync::Arc, time::Duration};

use raft_actor::{
    Config,
    events::EventKind,
    membership::MembershipChange,
    node::recovery::ClusterRecovery,
    types::{NodeId, Role},
};
use raft_actor_testkit::{MemoryLog, SimRuntime};

use crate::support::{Sum, TestCluster, simulate};

impl TestCluster {
    fn without_self_repair(simulator: &Arc<SimRuntime>) -> TestCluster {
        let mut config = Config::default();
        config.self_repair = false;
        TestCluster::with(simulator, config, Sum::default)
    }

    /// Starts three nodes, and waits until they have recorded the identity of each other's disks.
    async fn identified(simulator: &Arc<SimRuntime>) -> TestCluster {
        TestCluster::new(simulator).start_identified().await
    }

    async fn start_identified(mut self) -> TestCluster {
        self.start_all().await;
        self.cluster.sleep(Duration::from_secs(5)).await;
        let leader = self.cluster.leader().await;
        let membership = self.cluster.node(leader).membership().await;
        assert!((1..=3).all(|node| membership.incarnation(NodeId(node)) != 0), "{membership:?}");
        self
    }

    async fn start_with(&mut self, node: u64, members: &[u64]) {
        let machine = self.machines.boot(NodeId(node));
        let members = members.iter().map(|member| (NodeId(*member), format!("node {member}"))).collect();
        self.cluster.start_with(NodeId(node), machine, members).await.expect("the node starts");
    }

    fn lose_disk(&mut self, node: u64) {
        self.crash(node);
        self.cluster.lose_disk(NodeId(node));
    }

    async fn write(&self, node: u64, value: u64) {
        self.cluster.node(NodeId(node)).write(value).await.expect("the write succeeds");
    }

    async fn rejection_of(&self, node: u64) -> String {
        self.cluster.node(NodeId(node)).status().await.refusal.unwrap_or_default()
    }
}

/// Without this check, node 3 would vote for node 2, which missed all writes, and the writes would be lost.
#[test]
fn a_node_that_lost_its_disk_has_no_vote_and_reports_the_reason() {
    simulate(11, async |simulator| {
        let mut test = TestCluster::identified(&simulator).await;
        test.crash(2);
        test.cluster.leader().await;
        for value in 1..=10 {
            test.write(1, value).await;
        }
        test.crash(1);
        test.lose_disk(3);
        test.start(3).await;
        test.start(2).await;
        test.cluster.sleep(Duration::from_secs(20)).await;
        for node in [2, 3] {
            let status = test.cluster.node(NodeId(node)).status().await;
            assert_ne!(
                status.role,
                Role::Leader,
                "node {node} does not become leader without a valid majority"
            );
        }
        let rejection = test.rejection_of(3).await;
        assert!(
            rejection.contains("node 3 is not the one that the cluster has recorded")
                && rejection.contains("heals by itself"),
            "{rejection}"
        );
        let current = test.node(3).events(1).next().await.expect("the first event has the current state");
        let EventKind::Current { status, .. } = current.change else { panic!("{current:?}") };
        assert_eq!(status.refusal, Some(rejection), "the events contain the reason");
        assert_eq!(test.rejection_of(2).await, "");
        test.start(1).await;
        assert_eq!(test.sum_on(2).await, 55, "no write is lost");
        test.cluster.shutdown().await;
    });
}

#[test]
fn without_self_repair_a_node_that_lost_its_disk_is_rejected_until_it_is_added_again() {
    simulate(11, async |simulator| {
        let mut test = TestCluster::without_self_repair(&simulator).start_identified().await;
        test.write(1, 5).await;
        let leader = test.cluster.leader().await;
        let lost = [1, 2, 3].into_iter().find(|node| NodeId(*node) != leader).expect("there are followers");
        test.lose_disk(lost);
        test.start(lost).await;
        test.cluster.sleep(Duration::from_secs(20)).await;
        let id = NodeId(lost);
        test.write(leader.0, 0).await;
        test.cluster.sleep(Duration::from_secs(5)).await;
        let status = test.cluster.node(leader).status().await;
        assert_eq!(test.cluster.leader().await, leader, "the leader keeps its role");
        assert!(
            status.peers[&id].match_index < status.commit_index,
            "the rejected node acknowledges nothing"
        );
        let rejection = test.rejection_of(lost).await;
        assert!(rejection.contains(&format!("not the one that node {lost} had")), "{rejection}");
        assert!(rejection.contains("add it again"), "{rejection}");
        test.cluster.node(leader).remove_member(id).await.expect("the member is removed");
        test.lose_disk(lost);
        test.start_with(lost, &[]).await;
        test.cluster.node(leader).add_voter(id, format!("node {lost}")).await.expect("the new node is added");
        assert_eq!(test.sum_on(lost).await, 5);
        assert_eq!(test.rejection_of(lost).await, "");
        let membership = test.cluster.node(leader).membership().await;
        assert_eq!(membership.incarnation(id), test.cluster.log(id).state().incarnation);
        let other = [1, 2, 3].into_iter().find(|node| NodeId(*node) != leader && *node != lost);
        test.crash(other.expect("there are three nodes"));
        test.write(leader.0, 1).await;
        test.cluster.shutdown().await;
    });
}

#[test]
fn a_member_catches_up_although_it_has_missed_the_replacement_of_the_leaders_disk() {
    simulate(11, async |simulator| {
        let mut test = TestCluster::identified(&simulator).await;
        test.start_with(4, &[]).await;
        test.node(1).add_learner(NodeId(4), "node 4".to_owned()).await.expect("the learner is added");
        assert_eq!(test.sum_on(4).await, 0);
        test.cluster.sleep(Duration::from_secs(5)).await;
        test.crash(4);

        test.node(1).remove_member(NodeId(3)).await.expect("the member is removed");
        test.lose_disk(3);
        test.start_with(3, &[]).await;
        test.cluster.sleep(Duration::from_secs(5)).await;
        test.node(1).add_voter(NodeId(3), "node 3".to_owned()).await.expect("the new node is added");
        test.write(1, 5).await;
        let leader = test.cluster.leader().await;
        test.node(leader.0).transfer_leadership(Some(NodeId(3))).await.expect("the new node leads");
        test.cluster.sleep(Duration::from_secs(5)).await;
        assert_eq!(test.cluster.leader().await, NodeId(3));

        test.start_with(4, &[]).await;
        test.cluster.sleep(Duration::from_secs(10)).await;
        assert_eq!(test.sum_on(4).await, 5);
        let term = test.node(4).status().await.term;
        test.cluster.sleep(Duration::from_secs(30)).await;
        assert_eq!(test.node(4).status().await.term, term, "the successor stays");
        test.cluster.shutdown().await;
    });
}

#[test]
fn late_messages_from_a_lost_disk_do_not_affect_the_new_node() {
    for is_overtaken in [false, true] {
        replace_while_messages_are_late(is_overtaken);
    }
}

/// Replaces a node while messages from before are still in flight. The old messages arrive before those of
/// the new node or, if `is_overtaken` is true, after the first of them.
fn replace_while_messages_are_late(is_overtaken: bool) {
    simulate(11, async |simulator| {
        let mut test = TestCluster::identified(&simulator).await;
        let leader = test.cluster.leader().await;
        let lost = [1, 2, 3].into_iter().find(|node| NodeId(*node) != leader).expect("there are followers");
        let id = NodeId(lost);
        test.cluster.network().slow(id, leader, Duration::from_millis(800));
        test.cluster.sleep(Duration::from_millis(700)).await;
        test.lose_disk(lost);
        if is_overtaken {
            test.cluster.network().heal();
        }
        test.cluster.node(leader).remove_member(id).await.expect("the member is removed");
        test.start_with(lost, &[]).await;
        test.cluster
            .node(leader)
            .add_learner(id, format!("node {lost}"))
            .await
            .expect("the new node is added");
        test.cluster.sleep(Duration::from_secs(10)).await;
        let status = test.cluster.node(leader).status().await;
        assert_eq!(status.membership.incarnation(id), test.cluster.log(id).state().incarnation);
        assert_eq!(status.peers[&id].match_index, status.commit_index);
        assert_eq!(test.rejection_of(lost).await, "", "the new node is not rejected");
        test.cluster.shutdown().await;
    });
}

#[test]
fn identities_are_recorded_in_one_entry_and_restarts_add_none() {
    simulate(11, async |simulator| {
        let mut test = TestCluster::identified(&simulator).await;
        let records = |log: &MemoryLog| log.state().memberships.len();
        for node in 1..=3 {
            assert_eq!(
                records(&test.cluster.log(NodeId(node))),
                3,
                "the log contains the initial members, the origin and the identities"
            );
        }
        for node in 1..=3 {
            test.crash(node);
        }
        for node in 1..=3 {
            test.start(node).await;
        }
        test.cluster.leader().await;
        test.cluster.sleep(Duration::from_secs(20)).await;
        for node in 1..=3 {
            assert_eq!(records(&test.cluster.log(NodeId(node))), 3);
            assert_eq!(test.rejection_of(node).await, "");
        }
        test.cluster.shutdown().await;
    });
}

#[test]
fn without_self_repair_a_node_with_different_initial_members_is_rejected() {
    simulate(11, async |simulator| {
        let mut test = TestCluster::without_self_repair(&simulator);
        test.start_with(1, &[1, 2, 3]).await;
        test.start_with(2, &[1, 2, 3]).await;
        test.start_with(3, &[2, 3]).await;
        test.cluster.sleep(Duration::from_secs(10)).await;
        test.write(1, 7).await;
        test.cluster.sleep(Duration::from_secs(10)).await;
        let rejection = test.rejection_of(3).await;
        let expected = "node 3 was started with different initial members than node";
        assert!(rejection.contains(expected), "{rejection}");
        let status = test.cluster.node(NodeId(3)).status().await;
        assert_eq!((status.leader, status.last_log_id.index.0), (None, 1));
        test.crash(2);
        test.cluster.sleep(Duration::from_secs(10)).await;
        let status = test.cluster.node(NodeId(1)).status().await;
        assert_ne!(status.role, Role::Leader, "node 3 does not vote");
        test.cluster.shutdown().await;
    });
}

#[test]
fn a_survivor_becomes_a_new_cluster_that_rejects_the_old_members() {
    simulate(11, async |simulator| {
        let mut test = TestCluster::identified(&simulator).await;
        for value in 1..=10 {
            test.write(2, value).await;
        }
        test.cluster.sleep(Duration::from_secs(1)).await;
        for node in 1..=3 {
            test.crash(node);
        }
        let mut log = test.cluster.log(NodeId(1));
        let snapshots = test.cluster.snapshots(NodeId(1));
        let survivor = ClusterRecovery::inspect(&mut log, Some(&snapshots)).await.expect("the data is valid");
        survivor.force_new_cluster(NodeId(1)).await.expect("node 1 is a member");
        test.start(1).await;
        assert_eq!(test.sum_on(1).await, 55);
        test.write(1, 1).await;
        // Their data directories are unchanged, and according to these, nodes 2 and 3 are a majority.
        test.start(2).await;
        test.cluster.sleep(Duration::from_secs(10)).await;
        assert!(test.rejection_of(2).await.contains("recovered"), "{}", test.rejection_of(2).await);
        test.crash(2);
        // With empty data directories they can join again, although the log contains memberships in which
        // their IDs voted.
        for node in [2, 3] {
            test.cluster.lose_disk(NodeId(node));
            test.start_with(node, &[]).await;
            let id = NodeId(node);
            test.cluster.node(NodeId(1)).add_voter(id, format!("node {node}")).await.expect("the node joins");
            assert_eq!(test.sum_on(node).await, 56);
        }
        test.crash(1);
        test.cluster.leader().await;
        test.write(3, 4).await;
        assert_eq!(test.sum_on(2).await, 60);
        test.cluster.shutdown().await;
    });
}

/// A node asks to join only while its log is empty.
#[test]
fn a_survivor_sends_nothing_to_an_emptied_node_that_has_not_joined() {
    simulate(11, async |simulator| {
        let mut test = TestCluster::identified(&simulator).await;
        test.write(1, 7).await;
        test.cluster.sleep(Duration::from_secs(1)).await;
        test.crash(1);
        test.crash(3);
        test.lose_disk(2);
        test.start_with(2, &[]).await;
        let (mut log, snapshots) = (test.cluster.log(NodeId(1)), test.cluster.snapshots(NodeId(1)));
        let survivor = ClusterRecovery::inspect(&mut log, Some(&snapshots)).await.unwrap();
        survivor.force_new_cluster(NodeId(1)).await.unwrap();
        test.start(1).await;
        test.cluster.sleep(Duration::from_secs(5)).await;
        assert_eq!(test.sum_on(1).await, 7);
        assert_eq!(test.cluster.node(NodeId(2)).status().await.last_log_id.index.0, 0);
        test.cluster.shutdown().await;
    });
}

/// The new nodes have only the beginning of the log, in which their IDs were a majority. The node with the
/// rest of the log is stopped.
#[test]
fn new_nodes_with_old_ids_start_no_election_before_they_have_the_log() {
    simulate(11, async |simulator| {
        let mut test = TestCluster::identified(&simulator).await;
        for value in 1..=10 {
            test.write(2, value).await;
        }
        let leader = test.cluster.leader().await;
        let others: Vec<u64> = [1, 2, 3].into_iter().filter(|node| NodeId(*node) != leader).collect();
        let change = others.iter().fold(MembershipChange::new(), |change, node| change.remove(NodeId(*node)));
        test.cluster.node(leader).change_membership(change).await.expect("the members are removed");
        for node in &others {
            test.lose_disk(*node);
            test.start_with(*node, &[]).await;
        }
        for node in &others {
            let added = test.cluster.node(leader).add_learner(NodeId(*node), format!("node {node}")).await;
            added.expect("the learner is added");
        }
        test.crash(leader.0);
        test.cluster.sleep(Duration::from_secs(20)).await;
        for node in &others {
            let status = test.cluster.node(NodeId(*node)).status().await;
            assert_eq!(status.role, Role::Follower);
        }
        test.start(leader.0).await;
        assert_eq!(test.sum_on(leader.0).await, 55);
        test.cluster.shutdown().await;
    });
}
