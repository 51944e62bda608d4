//! The rate of snapshot transfers, and the entries that the leader keeps for their receivers. All times are
//! virtual.

use std::{io, sync::Arc, time::Duration};

use raft_actor::{
    config::Config,
    entry::SnapshotView,
    state_machine::{Position, StateMachine, StateMachineError},
    status::Status,
    types::NodeId,
};
use raft_actor_testkit::SimRuntime;

use crate::support::{TestCluster, simulate};

const SECOND: Duration = Duration::from_secs(1);
const RATE: u64 = 50_000;
const SNAPSHOT_BYTES: u64 = 20 * RATE;

struct Large;

impl StateMachine for Large {
    type Command = ();
    type Output = ();

    fn apply(&mut self, _: Position, (): ()) {}

    fn snapshot(&self) -> Option<SnapshotView> {
        Some(Box::new(|writer| writer.write_all(&vec![0; SNAPSHOT_BYTES as usize])))
    }

    fn restore(&mut self, _: &mut dyn io::Read) -> Result<(), StateMachineError> {
        Ok(())
    }

    fn check_snapshot(_: &mut dyn io::Read) -> Result<(), StateMachineError> {
        Ok(())
    }
}

/// Returns a cluster whose learners have just begun to receive a snapshot.
async fn sending(simulator: &Arc<SimRuntime>, chunk_bytes: u64, learners: &[u64]) -> TestCluster<Large> {
    let mut config = Config::default();
    (config.snapshot_entries, config.trailing_entries) = (10, 2);
    (config.snapshot_bytes_per_second, config.snapshot_chunk_bytes) = (RATE, chunk_bytes);
    let mut test = TestCluster::with(simulator, config, || Large);
    test.cluster.network().delay(SECOND / 100..=SECOND / 100);
    test.start_all().await;
    write_for(&test, 5).await;
    for &id in learners {
        test.start(id).await;
        test.node(1).add_learner(NodeId(id), raft_actor_testkit::Network::address(NodeId(id))).await.unwrap();
    }
    test
}

async fn write_for(test: &TestCluster<Large>, seconds: u64) {
    for _ in 0..4 * seconds {
        test.node(1).write(()).await.unwrap();
        test.cluster.sleep(SECOND / 4).await;
    }
}

async fn leader_status(test: &TestCluster<Large>) -> Status {
    test.cluster.node(test.node(1).status().await.leader.unwrap()).status().await
}

async fn is_log_compacted(test: &TestCluster<Large>) -> bool {
    let status = leader_status(test).await;
    status.last_log_id.index.0 - status.first_index.0 < 15
}

#[test]
fn transfers_share_the_configured_rate_whatever_the_chunk_size() {
    for chunk_bytes in [100, 4096, RATE + 1, 1 << 20] {
        for learners in [&[4][..], &[4, 5, 6]] {
            simulate(1, async |simulator| {
                let test = sending(&simulator, chunk_bytes, learners).await;
                test.cluster.sleep(SECOND * 15).await;
                let expected = 15 * RATE / learners.len() as u64;
                for &id in learners {
                    let (bytes, _) = test.node(id).status().await.receiving.unwrap();
                    assert!(bytes.abs_diff(expected) < expected / 20, "{chunk_bytes}: {bytes} of {expected}");
                }
            });
        }
    }
}

#[test]
fn a_dead_receiver_leaves_its_share_of_the_rate_to_the_others() {
    simulate(1, async |simulator| {
        let mut test = sending(&simulator, 4096, &[4, 5]).await;
        test.cluster.sleep(SECOND * 2).await;
        test.crash(5);
        test.cluster.sleep(SECOND * 21).await;
        assert!(test.node(4).status().await.snapshot.is_some());
    });
}

#[test]
fn one_snapshot_is_enough_under_writes_even_if_the_restore_is_slow() {
    simulate(1, async |simulator| {
        let test = sending(&simulator, 4096, &[4]).await;
        test.machines.machine(NodeId(4)).set_work_time(SECOND * 90..=SECOND * 90);
        write_for(&test, 30).await;
        test.machines.machine(NodeId(4)).set_work_time(Duration::ZERO..=Duration::ZERO);
        write_for(&test, 90).await;
        assert_eq!(test.cluster.snapshots(NodeId(4)).received(), 1);
        assert_eq!(test.node(4).read(|_| ()).await, Ok(()));
        assert!(is_log_compacted(&test).await);
    });
}

#[test]
fn a_dead_receiver_does_not_pin_the_log_and_catches_up_when_it_returns() {
    simulate(1, async |simulator| {
        let mut test = sending(&simulator, 4096, &[4]).await;
        write_for(&test, 8).await;
        assert!(!is_log_compacted(&test).await);
        test.crash(4);
        write_for(&test, 12).await;
        assert!(is_log_compacted(&test).await);
        test.start(4).await;
        write_for(&test, 23).await;
        assert_eq!(leader_status(&test).await.peers[&NodeId(4)].lag, 0);
    });
}

#[test]
fn a_receiver_that_responds_but_never_restores_does_not_pin_the_log() {
    simulate(1, async |simulator| {
        let test = sending(&simulator, 4096, &[4]).await;
        test.machines.machine(NodeId(4)).set_work_time(SECOND * 3600..=SECOND * 3600);
        write_for(&test, 30).await;
        assert!(!is_log_compacted(&test).await);
        test.cluster.sleep(SECOND * 600).await;
        assert!(is_log_compacted(&test).await);
    });
}
