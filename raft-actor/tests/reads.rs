//! Tests each read level on whole nodes when the network or a machine fails.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use raft_actor::{
    config::Config,
    error::ReadError,
    node::{Consistency, Node},
    runtime::{Affinity, Runtime, timeout},
    types::NodeId,
};
use raft_actor_testkit::{SimRuntime, seeds};

use crate::support::{Journal, TestCluster, simulate};

/// Starts a cluster with leases, and writes the value 1. Also returns the leader and a follower.
async fn start(simulator: &Arc<SimRuntime>) -> (TestCluster<Journal>, u64, u64) {
    let mut config = Config::default();
    config.lease_reads = true;
    let mut test = TestCluster::with(simulator, config, Journal::default);
    let leader = test.start_all().await.0;
    test.node(leader).write(1).await.expect("the write succeeds");
    (test, leader, if leader == 1 { 2 } else { 1 })
}

async fn quickly<T>(simulator: &SimRuntime, reading: impl Future<Output = T>) -> Option<T> {
    timeout(simulator, Duration::from_millis(20), reading).await
}

fn last_value(journal: &Journal) -> u64 {
    journal.values.last().copied().unwrap_or_default()
}

async fn by_lease(node: &Node<Journal>) -> Result<u64, ReadError> {
    node.read_with(Consistency::Lease, last_value).await
}

#[test]
fn a_leader_with_a_lease_answers_reads_alone() {
    simulate(1, async |simulator| {
        let (test, leader, _) = start(&simulator).await;
        let node = test.node(leader);
        assert_eq!(by_lease(node).await, Ok(1), "the first read starts the lease");
        test.isolate(leader);
        assert_eq!(quickly(&simulator, by_lease(node)).await, Some(Ok(1)));
        assert_eq!(quickly(&simulator, node.read(last_value)).await, None, "no node confirms the read");
        test.cluster.sleep(Duration::from_millis(300)).await;
        assert_eq!(quickly(&simulator, by_lease(node)).await, None, "the lease is over");
    });
}

#[test]
fn a_follower_sends_lease_reads_to_the_leader() {
    simulate(2, async |simulator| {
        let (test, _, follower) = start(&simulator).await;
        assert_eq!(by_lease(test.node(follower)).await, Ok(1));
    });
}

/// The leader's machine is paused for longer than its lease. Meanwhile another node becomes the leader and
/// accepts a write. When the machine resumes, a lease read is already waiting on it.
#[test]
fn a_leader_that_was_paused_answers_no_stale_lease_read() {
    for seed in 1..=seeds(5) {
        simulate(seed, async |simulator| {
            let (test, leader, follower) = start(&simulator).await;
            let node = test.node(leader).clone();
            assert_eq!(by_lease(&node).await, Ok(1));
            assert_eq!(by_lease(&node).await, Ok(1));
            test.machines.machine(NodeId(leader)).pause();
            test.cluster.sleep(Duration::from_millis(200 + 100 * (seed % 10))).await;
            // Writes that are forwarded to the paused leader get no answer, so this retries until another
            // node leads.
            while test.node(follower).write(2).await.is_err() {}
            let seen = Arc::new(Mutex::new(None));
            let reading = {
                let (node, seen) = (node.clone(), seen.clone());
                async move {
                    let answer = by_lease(&node).await;
                    *seen.lock().expect("no thread panics while it holds the lock") = Some(answer);
                }
            };
            simulator.spawn("reader", Affinity::Any, Box::pin(reading));
            test.cluster.sleep(Duration::from_millis(1)).await;
            test.machines.machine(NodeId(leader)).resume();
            test.cluster.sleep(Duration::from_secs(6)).await;
            let seen = seen.lock().expect("no thread panics while it holds the lock").take();
            assert_eq!(seen, Some(Ok(2)), "seed {seed}");
        });
    }
}

#[test]
fn lease_reads_are_never_stale_during_a_leadership_transfer() {
    for seed in 1..=seeds(5) {
        simulate(seed, async |simulator| {
            let (test, leader, follower) = start(&simulator).await;
            let old = test.node(leader).clone();
            test.cluster.network().delay(Duration::ZERO..=Duration::from_millis(40));
            by_lease(&old).await.expect("the read succeeds");
            let moving = old.clone();
            let transfer = async move {
                let _ = moving.transfer_leadership(None).await;
            };
            simulator.spawn("transfer", Affinity::Any, Box::pin(transfer));
            let mut compared = 0;
            for value in 2..30 {
                let writer = test.node(follower);
                if writer.write(value).await.is_ok() {
                    let seen = by_lease(&old).await.expect("the read succeeds");
                    assert_eq!(seen, value, "seed {seed}");
                    compared += 1;
                }
            }
            assert!(compared > 20, "seed {seed}: more than 20 writes succeed: {compared}");
            assert_ne!(test.cluster.leader().await.0, leader, "seed {seed}");
        });
    }
}

#[test]
fn a_read_with_a_staleness_limit_needs_no_other_node_until_the_limit() {
    simulate(4, async |simulator| {
        let (test, leader, follower) = start(&simulator).await;
        let node = test.node(follower).clone();
        let within = |milliseconds| {
            node.read_with(Consistency::Within(Duration::from_millis(milliseconds)), last_value)
        };
        assert_eq!(within(200).await, Ok(1), "the first read goes to the leader");
        test.node(leader).write(2).await.expect("the write succeeds");
        test.isolate(follower);
        let stale = quickly(&simulator, within(200)).await;
        assert!(matches!(stale, Some(Ok(1 | 2))), "{stale:?}");
        test.cluster.sleep(Duration::from_millis(200)).await;
        assert_eq!(quickly(&simulator, within(200)).await, None, "the leader cannot be reached");
        test.cluster.network().heal();
        assert_eq!(within(200).await, Ok(2));
    });
}
