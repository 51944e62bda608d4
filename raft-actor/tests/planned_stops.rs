//! A planned stop or a leadership transfer fails no request on the other nodes.

use std::{cell::Cell, time::Duration};

use futures_util::future::{join, join_all};
use raft_actor::{Config, NodeId, ShutdownOutcome};
use raft_actor_testkit::Cluster;

use crate::support::{Sum, TestCluster, simulate, simulate_on_one_machine, three_nodes};

/// Runs `event` on the leader while both followers forward writes. The links between the leader and one
/// follower are slow, so that its requests and their replies are in flight during the transfer.
fn check(event: impl AsyncFn(&Cluster<Sum>, NodeId) + Copy) {
    simulate_on_one_machine(1, async move |runtime| {
        let cluster = three_nodes::<Sum>(&runtime).await;
        let leader = cluster.leader().await;
        let (near, far) = (NodeId(leader.0 % 3 + 1), NodeId((leader.0 + 1) % 3 + 1));
        cluster.network().slow(leader, far, Duration::from_millis(30));
        cluster.network().slow(far, leader, Duration::from_millis(30));
        let (is_over, acknowledged) = (Cell::new(false), Cell::new(0));
        let writers = (0..16).zip([near, far].into_iter().cycle()).map(async |(delay, id)| {
            cluster.sleep(Duration::from_millis(4 * delay)).await;
            while !is_over.get() {
                assert_eq!(cluster.node(id).write(1).await.err(), None, "node {id}");
                acknowledged.set(acknowledged.get() + 1);
                cluster.sleep(Duration::from_millis(10)).await;
            }
        });
        let event = async {
            cluster.sleep(Duration::from_millis(150)).await;
            event(&cluster, leader).await;
            cluster.sleep(Duration::from_millis(100)).await;
            is_over.set(true);
        };
        join(join_all(writers), event).await;
        assert_eq!(cluster.node(near).read(|sum| sum.0).await, Ok(acknowledged.get()));
        cluster.shutdown().await;
    });
}

#[test]
fn a_leader_that_stops_returns_the_writes_that_are_on_their_way_to_it() {
    check(async |cluster, leader| assert_eq!(cluster.node(leader).shutdown().await, ShutdownOutcome::Clean));
}

#[test]
fn a_follower_waits_for_the_replies_of_a_leader_that_has_transferred_leadership() {
    check(async |cluster, leader| cluster.node(leader).transfer_leadership(None).await.unwrap());
}

#[test]
fn a_leader_that_stops_chooses_no_successor_that_has_just_stopped() {
    simulate_on_one_machine(1, async move |runtime| {
        let cluster = Cluster::start(runtime, 5, Config::default(), Sum::default).await.unwrap();
        let leader = cluster.leader().await;
        cluster.node(leader).write(1).await.unwrap();
        cluster.sleep(Duration::from_secs(1)).await;
        let favourite = NodeId(if leader.0 == 1 { 2 } else { 1 });
        cluster.node(favourite).shutdown().await;
        cluster.network().detach(favourite);
        cluster.sleep(Duration::from_millis(10)).await;
        let term = cluster.node(leader).status().await.term;
        cluster.node(leader).shutdown().await;
        assert!(cluster.node(leader).status().await.term > term, "a successor has begun its term");
        cluster.shutdown().await;
    });
}

#[test]
fn a_leader_that_stops_finishes_a_forwarded_write_that_is_slow_to_apply() {
    simulate(1, async |simulator| {
        let test = TestCluster::running(&simulator).await;
        let leader = test.cluster.leader().await;
        test.cluster.sleep(Duration::from_secs(1)).await;
        let (machine, slow) = (test.machines.machine(leader), Duration::from_millis(1500));
        machine.set_work_time(slow..=slow);
        let stop = async {
            test.cluster.sleep(Duration::from_millis(100)).await;
            machine.set_work_time(Duration::ZERO..=Duration::ZERO);
            test.node(leader.0).shutdown().await
        };
        let outcomes = join(test.node(leader.0 % 3 + 1).write(7), stop).await;
        assert_eq!(outcomes, (Ok(7), ShutdownOutcome::Clean));
    });
}
