//! Tests `Node::wait_for`, which waits until the state of a node meets a condition.

use std::{panic::AssertUnwindSafe, sync::Arc, time::Duration};

use futures_util::{FutureExt, future::join};
use raft_actor::{
    config::Config,
    error::ReadError,
    node::Node,
    runtime::{SharedRuntime, timeout},
    types::NodeId,
};
use raft_actor_testkit::Cluster;

use crate::support::{Sum, TestCluster, simulate, simulate_on_one_machine};

/// Waits until the sum is at least `goal`, and returns it.
async fn at_least(node: &Node<Sum>, goal: u64) -> Result<u64, ReadError> {
    node.wait_for(move |sum| (sum.0 >= goal).then_some(sum.0)).await
}

/// Starts a cluster of one node, which has written 1.
async fn alone(runtime: &SharedRuntime, is_inline: bool) -> Cluster<Sum> {
    let mut config = Config::default();
    config.apply_inline = is_inline;
    config.pending_reads_max = 3;
    let cluster = Cluster::start(runtime.clone(), 1, config, Sum::default).await.expect("the node starts");
    cluster.leader().await;
    assert_eq!(cluster.node(NodeId(1)).write(1).await, Ok(1));
    cluster
}

#[test]
fn a_condition_is_checked_now_and_after_each_write() {
    for is_inline in [true, false] {
        simulate_on_one_machine(1, async |runtime| {
            let cluster = alone(&runtime, is_inline).await;
            let node = cluster.node(NodeId(1));
            assert_eq!(at_least(node, 1).await, Ok(1), "the condition is already met");
            let writes = async {
                for sum in 2..=5 {
                    cluster.sleep(Duration::from_millis(10)).await;
                    assert_eq!(node.write(1).await, Ok(sum));
                }
            };
            assert_eq!(join(at_least(node, 4), writes).await.0, Ok(4));
            cluster.shutdown().await;
        });
    }
}

#[test]
fn a_condition_is_checked_after_a_restored_snapshot() {
    simulate(1, async |simulator| {
        let mut config = Config::default();
        (config.snapshot_entries, config.trailing_entries) = (10, 0);
        let mut test = TestCluster::with(&simulator, config, Sum::default);
        test.start(1).await;
        test.start(2).await;
        let leader = test.cluster.leader().await;
        for sum in 1..=30 {
            assert_eq!(test.cluster.node(leader).write(1).await, Ok(sum));
        }
        test.cluster.node(leader).snapshot().await.expect("the snapshot succeeds");
        let id = NodeId(3);
        test.start(id.0).await;
        assert_eq!(at_least(test.cluster.node(id), 1).await, Ok(30), "the snapshot contains all writes");
        test.cluster.sleep(Duration::from_millis(100)).await;
        assert_eq!(test.cluster.snapshots(id).received(), 1, "the writes came in a snapshot");
        test.cluster.shutdown().await;
    });
}

#[test]
fn a_caller_that_no_longer_waits_leaves_nothing_behind() {
    simulate_on_one_machine(1, async |runtime| {
        let cluster = alone(&runtime, false).await;
        let node = cluster.node(NodeId(1));
        let data = Arc::new(());
        for _ in 0..10 {
            let held = data.clone();
            let call = node.wait_for(move |_| (Arc::strong_count(&held) == 0).then_some(()));
            assert_eq!(timeout(&*runtime, Duration::from_millis(10), call).await, None);
        }
        cluster.sleep(Duration::from_millis(10)).await;
        assert_eq!(Arc::strong_count(&data), 1, "the node drops the functions although no client writes");
        cluster.shutdown().await;
    });
}

#[test]
fn the_number_of_callers_is_limited() {
    simulate_on_one_machine(1, async |runtime| {
        let cluster = alone(&runtime, false).await;
        let node = cluster.node(NodeId(1));
        let mut waiting: Vec<_> = (0..3).map(|_| Box::pin(at_least(node, 2))).collect();
        for call in &mut waiting {
            assert_eq!(timeout(&*runtime, Duration::from_millis(10), call).await, None);
        }
        assert_eq!(at_least(node, 1).await, Err(ReadError::Overloaded));
        assert_eq!(node.read(|sum| sum.0).await, Ok(1), "reads have a limit of their own");
        drop(waiting.pop());
        cluster.sleep(Duration::from_millis(10)).await;
        assert_eq!(at_least(node, 1).await, Ok(1));
        assert_eq!(node.write(1).await, Ok(2));
        for call in waiting {
            assert_eq!(call.await, Ok(2));
        }
        cluster.shutdown().await;
    });
}

#[test]
fn a_panic_in_a_condition_reaches_only_its_caller() {
    simulate_on_one_machine(1, async |runtime| {
        let cluster = alone(&runtime, false).await;
        let node = cluster.node(NodeId(1));
        let call = node.wait_for(|_| -> Option<()> { panic!("this panic is part of the test") });
        assert!(AssertUnwindSafe(call).catch_unwind().await.is_err());
        assert_eq!(node.write(1).await, Ok(2), "the node keeps running");
        cluster.shutdown().await;
    });
}

#[test]
fn a_node_that_stops_ends_the_wait() {
    simulate_on_one_machine(1, async |runtime| {
        let cluster = alone(&runtime, false).await;
        let node = cluster.node(NodeId(1)).clone();
        assert_eq!(join(at_least(&node, 2), node.shutdown()).await.0, Err(ReadError::Stopped));
        assert_eq!(at_least(&node, 1).await, Err(ReadError::Stopped));
    });
}
