//! Tests the numbers that a node reports for monitoring.

use std::time::Duration;

use raft_actor::{config::Config, error::WriteError, meters::Meters, types::NodeId};

use crate::support::{Sum, TestCluster, simulate};

async fn meters_of(test: &TestCluster, node: NodeId) -> Meters {
    test.cluster.node(node).meters().await.expect("the node runs")
}

#[test]
fn a_node_counts_and_measures_its_work() {
    simulate(1, async |simulator| {
        let mut test = TestCluster::running(&simulator).await;
        let leader = test.cluster.leader().await;
        let before = meters_of(&test, leader).await;
        for _ in 0..10 {
            test.cluster.node(leader).write(1).await.expect("the cluster has a leader");
        }
        test.cluster.node(leader).read(|_| ()).await.expect("the cluster has a leader");
        test.cluster.node(leader).snapshot().await.expect("the state machine has snapshots");
        let after = meters_of(&test, leader).await;
        assert_eq!(after.entries_committed - before.entries_committed, 10);
        let measured = after.write_apply.count();
        assert!((1..=10).contains(&measured), "{measured}");
        assert_eq!([after.write_flush.count(), after.write_commit.count()], [measured; 2]);
        assert!(after.write_commit.sum() <= after.write_apply.sum());
        assert!(after.write_commit.sum() > Duration::ZERO, "the network of the simulator takes time");
        assert_eq!(after.read_index.count() - before.read_index.count(), 1);
        assert_eq!(after.snapshot.count(), 2, "the first snapshot, and the requested one");
        assert!(after.disk_flush.count() > 0);
        assert_eq!((after.writes_in_flight, after.reads_in_flight), (0, 0));

        let other = NodeId(leader.0 % 3 + 1);
        let follower = meters_of(&test, other).await;
        assert_eq!((follower.write_flush.count(), follower.leader_changes), (0, 1));
        assert!(follower.disk_flush.count() > 0);

        test.crash(leader.0);
        test.cluster.leader().await;
        let mut started = 0;
        for node in (1..=3).map(NodeId).filter(|node| *node != leader) {
            let meters = meters_of(&test, node).await;
            assert_eq!(meters.leader_changes, 2);
            started += meters.elections_started;
        }
        assert!(started > 0, "one of the other nodes has started an election");
        test.cluster.node(other).shutdown().await;
        assert_eq!(test.cluster.node(other).meters().await, None, "the node has stopped");
    });
}

#[test]
fn rejected_writes_are_counted() {
    simulate(1, async |simulator| {
        let mut config = Config::default();
        config.pending_writes_max = 1;
        let mut test = TestCluster::with(&simulator, config, Sum::default);
        let leader = test.start_all().await;
        let node = test.cluster.node(leader);
        let (first, second) = futures_util::future::join(node.write(1), node.write(1)).await;
        assert_eq!((first, second), (Ok(1), Err(WriteError::Overloaded)));
        assert_eq!(meters_of(&test, leader).await.writes_refused, 1);
    });
}
