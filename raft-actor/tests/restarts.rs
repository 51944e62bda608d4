//! What a restarted node has before it hears from a leader.

use std::time::Duration;

use raft_actor::{
    Config, Consistency, LogIndex, NodeId, ReadError,
    entry::LogWrite,
    error::SnapshotError,
    node::recovery::ClusterRecovery,
    runtime::timeout,
    storage::LogStorage,
    types::{LogId, Term},
};

use crate::support::{Sum, TestCluster, simulate};

const SECOND: Duration = Duration::from_secs(1);

impl TestCluster {
    /// Writes 1 through the leader until the sum is 100, with a snapshot of the leader at 10.
    async fn count_to_100(&self) -> u64 {
        let leader = self.cluster.leader().await.0;
        for sum in 1..=100 {
            self.node(leader).write(1).await.unwrap();
            if sum == 10 {
                self.node(leader).snapshot().await.unwrap();
            }
        }
        leader
    }

    async fn local_sum(&self, node: u64) -> Result<u64, ReadError> {
        self.node(node).read_with(Consistency::Local, |sum| sum.0).await
    }

    async fn seen_within_a_second(&self, node: u64) -> Option<Result<u64, ReadError>> {
        timeout(self.machines.machine(NodeId(node)), SECOND, self.node(node).wait_for(|sum| Some(sum.0)))
            .await
    }

    fn crash_all(&mut self) {
        (1..=3).for_each(|node| self.crash(node));
    }
}

#[test]
fn a_node_without_a_leader_has_what_it_had_applied_before_it_stopped() {
    for is_clean in [true, false] {
        simulate(1, async |simulator| {
            // The replay takes many steps.
            let mut config = Config::default();
            (config.append_entries_max, config.inflight_max) = (2, 1);
            let mut test = TestCluster::with(&simulator, config, Sum::default);
            test.start_all().await;
            let node = test.count_to_100().await;
            let applied = test.node(node).status().await.last_log_id;
            (1..=3).filter(|other| *other != node).for_each(|other| test.crash(other));
            match is_clean {
                true => drop(test.node(node).shutdown().await),
                false => test.cluster.sleep(SECOND / 20).await,
            }
            for first_call in 0..3 {
                test.crash(node);
                test.start(node).await;
                match first_call {
                    0 => assert_eq!(test.local_sum(node).await, Ok(100)),
                    1 => assert_eq!(test.node(node).wait_for(|sum| Some(sum.0)).await, Ok(100)),
                    _ => {
                        assert_eq!(test.node(node).backup(Consistency::Local).await.unwrap().last(), applied)
                    }
                }
            }
        });
    }
}

#[test]
fn a_shutdown_records_the_last_write_without_a_delay() {
    simulate(1, async |simulator| {
        let mut test = TestCluster::new(&simulator);
        let machine = test.machines.boot(NodeId(1));
        test.cluster.start_with(NodeId(1), machine, vec![(NodeId(1), "node 1".into())]).await.unwrap();
        let (written, _) = test.node(1).write_with_id(5).await.unwrap();
        test.node(1).shutdown().await;
        assert!(test.cluster.log(NodeId(1)).last_applied().await.unwrap() >= written);
    });
}

#[test]
fn a_restart_applies_no_entry_that_was_not_committed() {
    simulate(1, async |simulator| {
        let mut test = TestCluster::running(&simulator).await;
        let node = test.count_to_100().await;
        (1..=3).filter(|other| *other != node).for_each(|other| test.crash(other));
        assert_eq!(
            timeout(test.machines.machine(NodeId(node)), SECOND / 10, test.node(node).write(1)).await,
            None
        );
        test.crash(node);
        test.start(node).await;
        assert_eq!(test.local_sum(node).await, Ok(100));
        let status = test.node(node).status().await;
        assert_eq!(status.last_log_id.index, status.applied_index.next());
    });
}

#[test]
fn a_node_without_a_record_needs_a_leader_for_local_reads() {
    for has_quorum in [false, true] {
        simulate(1, async |simulator| {
            let mut test = TestCluster::running(&simulator).await;
            let node = test.count_to_100().await;
            test.crash_all();
            test.cluster.log(NodeId(node)).record_applied(LogId::ZERO).await;
            test.start(node).await;
            if !has_quorum {
                let error = test.local_sum(node).await.unwrap_err().to_string();
                assert!(error.contains("has no record") && error.contains("recover"), "{error}");
                let refusal = test.node(node).backup(Consistency::Local).await.err();
                assert_eq!(refusal, Some(SnapshotError::Outdated { reason: error }));
                assert_eq!(test.seen_within_a_second(node).await, None);
                // The node does not record its snapshot as what it has applied.
                test.node(node).shutdown().await;
                test.crash(node);
                test.start(node).await;
            }
            test.start(node % 3 + 1).await;
            assert_eq!(test.local_sum(node).await, Ok(100));
        });
    }
}

#[test]
fn a_follower_with_no_record_or_an_outdated_one_writes_a_new_one_without_a_new_entry() {
    for record in [LogId::ZERO, LogId::new(Term(1), LogIndex(1))] {
        simulate(1, async |simulator| {
            let mut config = Config::default();
            config.trailing_entries = 0;
            let mut test = TestCluster::with(&simulator, config, Sum::default);
            let node = test.start_all().await.0 % 3 + 1;
            test.node(node).write(1).await.unwrap();
            test.cluster.sleep(SECOND).await;
            test.node(node).snapshot().await.unwrap();
            test.node(node).write(1).await.unwrap();
            test.cluster.sleep(SECOND).await;
            test.crash(node);
            test.cluster.log(NodeId(node)).record_applied(record).await;
            test.start(node).await;
            assert_eq!(test.local_sum(node).await, Ok(2));
            test.cluster.sleep(SECOND).await;
            test.crash_all();
            test.start(node).await;
            assert_eq!(test.local_sum(node).await, Ok(2));
        });
    }
}

#[test]
fn a_node_that_never_had_a_command_serves_local_reads_without_a_leader() {
    simulate(1, async |simulator| {
        let mut test = TestCluster::new(&simulator);
        for _ in 0..2 {
            test.start(1).await;
            assert_eq!(test.local_sum(1).await, Ok(0));
            test.crash(1);
        }
    });
}

#[test]
fn a_node_whose_log_has_lost_applied_entries_says_so_until_it_has_caught_up_or_is_recovered() {
    for is_recovered in [false, true] {
        simulate(1, async |simulator| {
            let mut test = TestCluster::running(&simulator).await;
            let node = test.count_to_100().await;
            test.cluster.sleep(SECOND).await;
            let applied = test.node(node).status().await.last_log_id;
            test.crash_all();
            let mut log = test.cluster.log(NodeId(node));
            let truncate_from = Some(LogIndex(applied.index.0 - 4));
            let hard_state = log.state().hard_state.fenced();
            log.write(&[LogWrite { hard_state, truncate_from, ..LogWrite::default() }]).await.unwrap();

            test.start(node).await;
            let error = test.local_sum(node).await.unwrap_err().to_string();
            assert!(error.contains("its log has lost that entry") && error.contains("recover"), "{error}");
            let refusal = test.node(node).backup(Consistency::Local).await.err();
            assert_eq!(refusal, Some(SnapshotError::Outdated { reason: error }));
            assert_eq!(test.seen_within_a_second(node).await, None);

            if is_recovered {
                test.crash(node);
                let snapshots = test.cluster.snapshots(NodeId(node));
                let recovery = ClusterRecovery::inspect(&mut log, Some(&snapshots)).await.unwrap();
                assert_eq!(recovery.lost_entry(), Some(applied));
                recovery.force_new_cluster(NodeId(node)).await.unwrap();
                test.start(node).await;
            } else {
                for other in (1..=3).filter(|other| *other != node) {
                    test.start(other).await;
                }
            }
            test.cluster.sleep(5 * SECOND).await;
            assert_eq!(test.local_sum(node).await, Ok(if is_recovered { 95 } else { 100 }));
        });
    }
}

#[test]
fn a_node_fences_itself_if_its_log_ends_before_the_entry_that_it_had_applied() {
    simulate(1, async |simulator| {
        let mut test = TestCluster::running(&simulator).await;
        let node = test.count_to_100().await;
        test.cluster.sleep(SECOND).await;
        test.crash_all();
        let mut log = test.cluster.log(NodeId(node));
        let truncate_from = Some(log.state().last().index);
        log.write(&[LogWrite { truncate_from, ..LogWrite::default() }]).await.unwrap();
        test.start(node).await;
        assert!(log.state().hard_state.fence.is_some());
        for other in (1..=3).filter(|other| *other != node) {
            test.start(other).await;
        }
        assert_eq!(test.sum_on(node).await, 100);
    });
}

#[test]
fn the_last_node_with_a_committed_entry_stops_before_it_drops_the_entry() {
    for (is_compacted, is_old_compacted) in [(false, false), (true, false), (false, true)] {
        simulate(1, async |simulator| {
            let mut config = Config::default();
            config.trailing_entries = 0;
            let mut test = TestCluster::with(&simulator, config, Sum::default);
            let old = test.start_all().await.0;
            let (reverted, behind) = (old % 3 + 1, (old + 1) % 3 + 1);
            test.node(old).write(1).await.unwrap();
            test.cluster.sleep(2 * SECOND).await;
            test.crash(behind);
            let mut log = test.cluster.log(NodeId(reverted));
            let image = log.state().last();
            for _ in 0..5 {
                test.node(old).write(10).await.unwrap();
            }
            if is_old_compacted {
                test.node(old).snapshot().await.unwrap();
            }
            test.cluster.sleep(SECOND).await;
            [old, reverted].into_iter().for_each(|node| test.crash(node));
            log.write(&[LogWrite { truncate_from: Some(image.index.next()), ..LogWrite::default() }])
                .await
                .unwrap();
            log.record_applied(image).await;

            test.start(reverted).await;
            test.start(behind).await;
            let leader = test.cluster.leader().await.0;
            assert_eq!(test.node(leader).write(1).await, Ok(2));
            if is_compacted {
                test.node(leader).snapshot().await.unwrap();
            }
            test.start(old).await;
            test.cluster.sleep(5 * SECOND).await;
            let reason = test.node(old).status().await.failure.expect("the node has stopped");
            assert!(reason.starts_with("the cluster has lost committed entries"), "{reason}");
            assert_eq!(test.cluster.log(NodeId(old)).state().last().index.0, image.index.0 + 5);

            test.crash(old);
            test.start(old).await;
            if is_old_compacted {
                // The snapshot contains the lost entries, so the node must be replaced.
                test.cluster.sleep(5 * SECOND).await;
                assert!(test.node(old).status().await.failure.is_some());
            } else {
                assert_eq!(test.sum_on(old).await, 2);
            }
        });
    }
}
