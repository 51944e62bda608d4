//! Tests disks that are slow or do not respond: which node leads, and what the nodes report.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use raft_actor::{
    config::Config,
    events::EventKind,
    node::{Node, ShutdownOutcome},
    runtime::{Runtime, SharedRuntime, sleep, timeout},
    storage::StorageError,
    types::{NodeId, Role},
};
use raft_actor_testkit::{SimRuntime, internal::site::Site, seeds};

use crate::support::{HookedLog, Sum, simulate};

/// How long each write of a node takes. If the disk is stalled, this is longer than the test.
type WriteTime = Arc<Mutex<Duration>>;

const STALLED: Duration = Duration::from_secs(1 << 20);

/// Waits as long as a write currently takes. If that changes during the wait, the change also applies to this
/// write.
async fn delay_write(runtime: SharedRuntime, write_time: WriteTime) -> Result<(), StorageError> {
    let began = runtime.now();
    while runtime.now().since(began) < *write_time.lock().expect("no thread panics while it holds the lock") {
        sleep(&*runtime, Duration::from_millis(1)).await;
    }
    Ok(())
}

struct SlowDisks {
    cluster: Site,
    runtime: SharedRuntime,
    nodes: BTreeMap<NodeId, Node<Sum>>,
    write_times: BTreeMap<NodeId, WriteTime>,
}

impl SlowDisks {
    async fn start(simulator: &Arc<SimRuntime>, count: u64) -> SlowDisks {
        SlowDisks::start_on(simulator, count, |_| Duration::ZERO).await
    }

    async fn start_on(
        simulator: &Arc<SimRuntime>,
        count: u64,
        write_time: impl Fn(NodeId) -> Duration,
    ) -> SlowDisks {
        let cluster: Site = Site::new(simulator, count, Config::default());
        let runtime = cluster.runtime.clone();
        let mut test = SlowDisks { cluster, runtime, nodes: BTreeMap::new(), write_times: BTreeMap::new() };
        for id in (1..=count).map(NodeId) {
            let (cluster, write_time) = (&test.cluster, Arc::new(Mutex::new(write_time(id))));
            let (slow, clock) = (write_time.clone(), test.runtime.clone());
            let before_write = move || delay_write(clock.clone(), slow.clone());
            let log = HookedLog { log: cluster.volume(id.0).log(), before_write };
            let node =
                cluster.try_start(id.0, Sum::default(), |it| it.storage(log)).await.expect("the node starts");
            test.nodes.insert(id, node);
            test.write_times.insert(id, write_time);
        }
        test
    }

    fn write_time(&self, id: NodeId, write_time: Duration) {
        *self.write_times[&id].lock().expect("no thread panics while it holds the lock") = write_time;
    }

    async fn wait(&self, duration: Duration) {
        sleep(&*self.runtime, duration).await;
    }

    async fn leader(&self) -> NodeId {
        NodeId(self.cluster.await_leader().await)
    }

    /// Sends writes one after another for this long, with short pauses. Returns how many succeeded.
    async fn write_for(&self, node: NodeId, duration: Duration) -> u64 {
        let end = self.runtime.now().after(duration);
        let mut written = 0;
        while self.runtime.now() < end {
            let writing = timeout(&*self.runtime, end.since(self.runtime.now()), self.nodes[&node].write(1));
            written += u64::from(writing.await.is_some_and(|outcome| outcome.is_ok()));
            self.wait(Duration::from_millis(20)).await;
        }
        written
    }
}

#[test]
fn a_leader_with_a_stalled_disk_is_replaced_and_catches_up_later() {
    simulate(3, async |simulator| {
        let test = SlowDisks::start(&simulator, 3).await;
        let stalled = test.leader().await;
        let other = NodeId(stalled.0 % 3 + 1);
        test.nodes[&other].write(1).await.expect("the write succeeds");
        let mut events = test.nodes[&stalled].events(1000);
        test.write_time(stalled, STALLED);
        // The leader cannot answer writes that it has accepted itself, but the next leader serves clients
        // of the other nodes.
        let written = test.write_for(other, Duration::from_secs(8)).await;
        assert!(written > 10, "more than 10 writes succeed: {written}");
        let status = test.nodes[&stalled].status().await;
        assert_ne!((status.role, test.leader().await), (Role::Leader, stalled));
        assert!(status.disk_stalled_for > Some(Duration::from_secs(7)), "{:?}", status.disk_stalled_for);
        test.nodes[&stalled].start_election();
        test.wait(Duration::from_secs(1)).await;
        assert_ne!(
            test.nodes[&stalled].status().await.role,
            Role::Leader,
            "a node with a stalled disk does not become leader"
        );

        test.write_time(stalled, Duration::ZERO);
        test.wait(Duration::from_secs(1)).await;
        let sum = test.nodes[&other].read(|sum| sum.0).await.expect("the read succeeds");
        assert_eq!(test.nodes[&stalled].read(|sum| sum.0).await, Ok(sum), "the node has caught up");
        assert_eq!(test.nodes[&stalled].status().await.disk_stalled_for, None);
        let mut reported = Vec::new();
        while let Some(event) = events.try_next() {
            match event.change {
                EventKind::DiskStalled { silent_for } => {
                    reported.push(format!("stalled for {}", silent_for.as_millis() / 100))
                }
                EventKind::DiskRecovered => reported.push("recovered".to_owned()),
                EventKind::RoleChanged { role, .. } => reported.push(role.to_string()),
                _ => {}
            }
        }
        reported.dedup();
        assert_eq!(reported, ["stalled for 6", "follower", "recovered"]);
    });
}

#[test]
fn a_follower_with_a_stalled_disk_delays_no_writes() {
    simulate(3, async |simulator| {
        let test = SlowDisks::start(&simulator, 3).await;
        let leader = test.leader().await;
        let stalled = NodeId(leader.0 % 3 + 1);
        test.write_time(stalled, STALLED);
        assert!(test.write_for(leader, Duration::from_secs(3)).await > 10);
        assert_eq!(test.leader().await, leader);
        let (stalled, leader) = (test.nodes[&stalled].status().await, test.nodes[&leader].status().await);
        assert!(stalled.disk_stalled_for.is_some() && leader.disk_stalled_for.is_none());
        assert!(
            leader.peers[&stalled.id].match_index < leader.commit_index,
            "the follower has acknowledged nothing"
        );
    });
}

#[test]
fn a_leader_with_a_slow_disk_keeps_its_role() {
    let slow = Duration::from_millis(500);
    for (count, write_times) in [
        (3, [slow, Duration::ZERO]),
        (3, [slow, slow]),
        (3, [slow * 3, slow * 3]),
        (3, [STALLED, STALLED]),
        (1, [STALLED, STALLED]),
    ] {
        simulate(3, async |simulator| {
            let test = SlowDisks::start(&simulator, count).await;
            let leader = test.leader().await;
            test.nodes[&leader].write(1).await.expect("the write succeeds");
            let term = test.nodes[&leader].status().await.term;
            for id in test.nodes.keys() {
                test.write_time(*id, if *id == leader { write_times[0] } else { write_times[1] });
            }
            test.write_for(leader, Duration::from_secs(10)).await;
            let status = test.nodes[&leader].status().await;
            assert_eq!(
                (status.role, status.term),
                (Role::Leader, term),
                "the leader stays: {count} nodes with {write_times:?}"
            );
        });
    }
}

#[test]
fn nodes_with_disks_slower_than_an_election_timeout_elect_a_leader() {
    let (fast, slow, slower) = (Duration::ZERO, Duration::from_millis(900), Duration::from_secs(3));
    for (count, write_times) in
        [(1, [slow, slow]), (3, [slow, slow]), (3, [fast, slow]), (3, [slower, slower]), (5, [slow, slow])]
    {
        for seed in 0..seeds(1) {
            simulate(seed, async |simulator| {
                let test =
                    SlowDisks::start_on(&simulator, count, |id| write_times[usize::from(id.0 > 1)]).await;
                // A new leader may immediately lose its role to a node that started an election in a later
                // term.
                let written = timeout(&*test.runtime, Duration::from_secs(60), async {
                    while test.nodes[&test.leader().await].write(1).await.is_err() {}
                });
                assert!(
                    written.await.is_some(),
                    "a write succeeds: {count} nodes with {write_times:?}, seed {seed}"
                );
            });
        }
    }
}

#[test]
fn a_leader_is_elected_after_the_disk_of_a_voter_was_stalled() {
    for seed in 0..seeds(1) {
        simulate(seed, async |simulator| {
            let test = SlowDisks::start(&simulator, 3).await;
            let leader = test.leader().await;
            let (stalled, other) = (NodeId(leader.0 % 3 + 1), NodeId((leader.0 + 1) % 3 + 1));
            test.write_time(stalled, STALLED);
            test.nodes[&leader].shutdown().await;
            test.nodes[&stalled].start_election();
            // Only one of the two remaining nodes has a working disk, so no node can be elected.
            test.wait(Duration::from_secs(30)).await;
            assert_ne!(test.nodes[&stalled].status().await.role, Role::Leader);
            assert_ne!(test.nodes[&other].status().await.role, Role::Leader);
            test.write_time(stalled, Duration::ZERO);
            let written = timeout(&*test.runtime, Duration::from_secs(30), async {
                while test.nodes[&other].write(1).await.is_err() {
                    test.wait(Duration::from_millis(10)).await;
                }
            });
            assert!(written.await.is_some(), "a leader is elected after the disk has recovered");
        });
    }
}

#[test]
fn a_shutdown_waits_at_most_ten_seconds_for_a_stalled_disk() {
    simulate(3, async |simulator| {
        let test = SlowDisks::start(&simulator, 3).await;
        let leader = test.leader().await;
        test.nodes[&leader].write(1).await.expect("the write succeeds");
        test.write_time(leader, STALLED);
        let lost = timeout(&*test.runtime, Duration::from_millis(100), test.nodes[&leader].write(2)).await;
        assert!(lost.is_none(), "the write is not on disk: {lost:?}");
        let began = test.runtime.now();
        let (node, again) = (&test.nodes[&leader], test.nodes[&leader].clone());
        let (end, same) = futures_util::future::join(node.shutdown(), again.shutdown()).await;
        let ShutdownOutcome::TimedOut { reason } = &end else { panic!("{end:?}") };
        assert!(reason.contains("log store") && !reason.contains("applier"), "{reason}");
        assert!(
            test.runtime.now() <= began.after(Duration::from_millis(11_201)),
            "the shutdown takes 10 s and two timeouts"
        );
        assert_eq!((&end, node.stopped().await), (&same, Some(reason.clone())));
        assert_eq!(node.status().await.failure.as_ref(), Some(reason));
        // The other nodes continue with all acknowledged writes, and shut down cleanly.
        let other = test.leader().await;
        assert!(test.nodes[&other].write(4).await.expect("the write succeeds") >= 5);
        assert_eq!(test.nodes[&other].shutdown().await, ShutdownOutcome::Clean);
        assert_eq!(test.nodes[&other].stopped().await, None);
    });
}

#[test]
fn a_slow_election_does_not_delay_the_failover_after_the_disks_have_recovered() {
    let longest = Config::default().election_timeout_max;
    for seed in 0..seeds(4) {
        simulate(seed, async |simulator| {
            let test = SlowDisks::start_on(&simulator, 5, |_| longest * 3).await;
            test.leader().await;
            test.wait(longest * 60).await;
            test.nodes.keys().for_each(|id| test.write_time(*id, Duration::ZERO));
            // Either a fast write or a long idle time ends the longer timeouts.
            if seed % 2 == 0 {
                test.write_for(test.leader().await, longest).await;
            } else {
                test.wait(longest * 60).await;
            }
            let leader = test.leader().await;
            // The next node in turn would not wait for the random part of its timeout. After a crash, which
            // closes connections, no node would.
            for node in [NodeId(leader.0 % 5 + 1), leader] {
                test.nodes.keys().for_each(|other| test.cluster.network.partition(node, *other));
            }
            let survivor = NodeId((leader.0 + 1) % 5 + 1);
            assert!(test.write_for(survivor, longest * 2).await > 0, "seed {seed}");
        });
    }
}
