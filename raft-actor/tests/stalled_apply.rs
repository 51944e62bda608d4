//! State machines that hang: another node leads, and every request ends.

use std::{
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};

use futures_util::future::{join, join_all};
use raft_actor::{
    config::Config,
    error::{ReadError, SnapshotError, WriteError},
    membership::TransferError,
    node::Consistency,
    runtime::{TokioRuntime, timeout},
    state_machine::{Position, StateMachine},
    types::{NodeId, Term},
};
use raft_actor_testkit::{Cluster, SimRuntime, seeds};

use crate::support::{Sum, TestCluster, simulate};

const SECOND: Duration = Duration::from_secs(1);

/// Starts a cluster with the settings of a `Service`.
async fn running(simulator: &Arc<SimRuntime>) -> TestCluster {
    let mut config = Config::default();
    config.skip_panics = Some(true);
    let mut test = TestCluster::with(simulator, config, Sum::default);
    test.start_all().await;
    test
}

fn set_work_time(test: &TestCluster, node: NodeId, seconds: u32) {
    test.machines.machine(node).set_work_time(SECOND * seconds..=SECOND * seconds);
}

/// Returns the leader and both followers, once all of them are idle.
async fn roles(test: &TestCluster) -> [NodeId; 3] {
    let leader = test.cluster.leader().await;
    test.cluster.sleep(SECOND).await;
    [leader, NodeId(leader.0 % 3 + 1), NodeId((leader.0 + 1) % 3 + 1)]
}

#[test]
fn another_node_takes_over_whichever_request_makes_the_leader_hang() {
    for request in 0..4 {
        simulate(request, async |simulator| {
            let test = running(&simulator).await;
            let [leader, follower, _] = roles(&test).await;
            let node = test.node(leader.0);
            set_work_time(&test, leader, 3600);
            match request {
                0 => assert_eq!(node.write(0).await, Err(WriteError::Unknown)),
                1 => assert_eq!(test.node(follower.0).write(0).await, Err(WriteError::Unknown)),
                2 => assert_eq!(node.read(|_| ()).await, Err(ReadError::TimedOut)),
                _ => assert_eq!(node.snapshot().await, Err(SnapshotError::Busy)),
            }
            assert_eq!(test.node(follower.0).write(1).await, Ok(1));
            assert_eq!(node.write(1).await, Ok(2), "the former leader forwards writes");
            assert!(node.status().await.apply_stalled_for.is_some());
        });
    }
}

#[test]
fn a_hanging_node_leads_only_after_it_has_recovered_despite_its_priority() {
    for seed in 0..seeds(8) {
        simulate(seed, async |simulator| {
            let mut test = running(&simulator).await;
            let [leader, hanging, other] = roles(&test).await;
            test.node(leader.0).set_priority(hanging, 255).await.unwrap();
            set_work_time(&test, hanging, 60);
            assert_eq!(test.node(leader.0).write(1).await, Ok(1));
            test.cluster.sleep(SECOND * 6).await;
            set_work_time(&test, hanging, 0);
            let status = test.node(hanging.0).status().await;
            assert!(status.apply_stalled_for.is_some());
            let transfer = test.node(leader.0).transfer_leadership(Some(hanging)).await;
            assert_eq!(transfer, Err(TransferError::NotReady(hanging)));

            test.crash(leader.0);
            test.cluster.sleep(SECOND * 10).await;
            let after = test.node(other.0).status().await;
            assert_eq!((after.leader, after.term), (Some(other), Term(status.term.0 + 1)), "seed {seed}");

            test.cluster.sleep(SECOND * 60).await;
            assert_eq!(test.node(hanging.0).status().await.apply_stalled_for, None);
            assert_eq!(test.node(other.0).transfer_leadership(Some(hanging)).await, Ok(()));
            assert_eq!(test.sum_on(hanging.0).await, 1);
        });
    }
}

#[test]
fn a_hanging_node_with_the_only_complete_log_passes_it_on() {
    simulate(1, async |simulator| {
        let mut test = running(&simulator).await;
        let [leader, hanging, behind] = roles(&test).await;
        test.crash(behind.0);
        set_work_time(&test, hanging, 3600);
        assert_eq!(test.node(leader.0).write(1).await, Ok(1));
        test.cluster.sleep(SECOND * 5).await;
        test.crash(leader.0);
        test.start(behind.0).await;
        test.cluster.sleep(SECOND * 10).await;
        assert_eq!(test.node(behind.0).write(1).await, Ok(2));
    });
}

#[test]
fn without_skip_panics_the_leader_stays_if_commands_are_slow_on_every_node() {
    for seed in 0..seeds(4) {
        simulate(seed, async |simulator| {
            let test = TestCluster::running(&simulator).await;
            let nodes = roles(&test).await;
            let leader = test.node(nodes[0].0);
            let term = leader.status().await.term;
            nodes.iter().for_each(|node| set_work_time(&test, *node, 30));
            let mut accepted = 0;
            for _ in 0..20 {
                match leader.write(1).await {
                    Err(WriteError::Unknown) => accepted += 1,
                    refused => assert!(matches!(refused, Err(WriteError::NotLeader { .. })), "{refused:?}"),
                }
            }
            nodes.iter().for_each(|node| set_work_time(&test, *node, 0));
            test.cluster.sleep(SECOND * 30).await;
            assert_eq!(leader.write(0).await, Ok(accepted), "no refused write was applied");
            assert_eq!(leader.status().await.term, term, "seed {seed}");
        });
    }
}

#[test]
fn requests_to_a_hanging_node_end_and_leave_nothing_behind() {
    simulate(1, async |simulator| {
        let test = running(&simulator).await;
        let ([leader, ..], clock) = (roles(&test).await, simulator.node("client"));
        let (node, captured) = (test.node(leader.0), Arc::new(()));
        set_work_time(&test, leader, 3600);
        let writes = join_all((0..20).map(async |number| {
            test.cluster.sleep(SECOND * number / 10).await;
            node.write(1).await
        }));
        assert_eq!(writes.await, vec![Err(WriteError::Unknown); 20]);
        for kind in
            [Consistency::Local, Consistency::Lease, Consistency::Within(SECOND), Consistency::Linearizable]
        {
            let (by_read, by_condition) = (captured.clone(), captured.clone());
            let waiting = node.wait_for(move |_| Some(by_condition.clone()));
            assert_eq!(timeout(&clock, SECOND, waiting).await, None);
            assert_eq!(node.read_with(kind, |_| by_read).await, Err(ReadError::TimedOut));
            assert_eq!(node.backup(kind).await.err(), Some(SnapshotError::Busy));
        }
        let meters = node.meters().await.unwrap();
        assert_eq!((meters.writes_in_flight, meters.reads_in_flight), (0, 0));
        assert_eq!(Arc::strong_count(&captured), 1);
    });
}

#[test]
fn a_backup_ends_if_its_own_snapshot_hangs() {
    simulate(1, async |simulator| {
        let test = running(&simulator).await;
        let [leader, ..] = roles(&test).await;
        set_work_time(&test, leader, 1);
        let hang_after_the_read = async {
            test.cluster.sleep(SECOND / 2).await;
            set_work_time(&test, leader, 3600);
        };
        let (backup, ()) = join(test.node(leader.0).backup(Consistency::Local), hang_after_the_read).await;
        assert_eq!(backup.err(), Some(SnapshotError::Busy));
    });
}

#[tokio::test]
async fn a_read_times_out_while_its_own_closure_hangs() {
    let runtime = Arc::new(TokioRuntime::current());
    let cluster = Cluster::start(runtime, 1, Config::default(), Sum::default).await.unwrap();
    let node = cluster.node(cluster.leader().await);
    let (release, released) = mpsc::channel::<()>();
    let reads = join(node.read(move |_| released.recv()), node.read(|_| ())).await;
    assert_eq!(reads, (Err(ReadError::TimedOut), Err(ReadError::TimedOut)));
    drop(release);
    assert_eq!(node.write(1).await, Ok(1));
    cluster.shutdown().await;
}

/// Counts its commands, and takes 50 ms for each.
struct Slow(u64);

impl StateMachine for Slow {
    type Command = ();
    type Output = ();

    fn apply(&mut self, _: Position, (): ()) {
        thread::sleep(Duration::from_millis(50));
        self.0 += 1;
    }
}

#[tokio::test]
async fn a_long_batch_that_progresses_does_not_count_as_hanging() {
    let runtime = Arc::new(TokioRuntime::current());
    let cluster = Cluster::start(runtime, 1, Config::default(), || Slow(0)).await.unwrap();
    let node = cluster.node(cluster.leader().await);
    // The writes of clients would be refused before they could form such a backlog.
    let (sender, mut results) = tokio::sync::mpsc::unbounded_channel();
    node.while_leading("backlog", move |leading| {
        let sender = sender.clone();
        async move { sender.send(join_all((0..140).map(|_| leading.write(()))).await).unwrap() }
    });
    let writes = results.recv().await.unwrap();
    assert!(writes.iter().all(|write| matches!(write, Ok(()) | Err(WriteError::Unknown))));
    assert_eq!(node.status().await.apply_stalled_for, None);
    assert_eq!(node.wait_for(|slow| (slow.0 == 140).then_some(())).await, Ok(()));
    cluster.shutdown().await;
}
