//! Slow commands and long replays, with the settings of a `Service`. All times are virtual.

use std::{io, sync::Arc, time::Duration};

use futures_util::future::{join, join_all};
use raft_actor::{
    Config, NodeId,
    entry::SnapshotView,
    runtime::{Runtime, timeout},
    state_machine::{Position, StateMachine, StateMachineError},
    status::{Cause, Health},
    types::GroupId,
};
use raft_actor_testkit::{SimRuntime, seeds, simulator::take_time};

use crate::support::{TestCluster, simulate};

const SECOND: Duration = Duration::from_secs(1);

/// A command is its duration in milliseconds.
struct Timed;

impl StateMachine for Timed {
    type Command = u64;
    type Output = ();

    fn apply(&mut self, _: Position, millis: u64) {
        take_time(Duration::from_millis(millis));
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        Some(Box::new(|_| Ok(())))
    }

    fn restore(&mut self, _: &mut dyn io::Read) -> Result<(), StateMachineError> {
        Ok(())
    }

    fn check_snapshot(_: &mut dyn io::Read) -> Result<(), StateMachineError> {
        Ok(())
    }
}

type Test = TestCluster<Timed>;

/// Also returns the leader, and the followers in an order that depends on the seed.
async fn start(simulator: &Arc<SimRuntime>, applies_first: bool) -> (Test, [u64; 3]) {
    let mut config = Config::default();
    config.skip_panics = Some(applies_first);
    // The simulator shows progress only between two batches.
    (config.append_entries_max, config.inflight_max) = (16, 4);
    let mut test = TestCluster::with(simulator, config, || Timed);
    let (leader, turn) = (test.start_all().await.0, simulator.seed() % 2);
    test.cluster.sleep(SECOND).await;
    (test, [leader, (leader + turn) % 3 + 1, (leader + 1 - turn) % 3 + 1])
}

/// Writes commands that take 20 s in all.
async fn fill_log(test: &Test, leader: u64) {
    for _ in 0..2000 {
        test.node(leader).write(10).await.unwrap();
    }
    test.cluster.sleep(SECOND).await;
}

/// Returns a cluster whose first follower has just begun its replay.
async fn replaying(simulator: &Arc<SimRuntime>) -> (Test, [u64; 3]) {
    let (mut test, roles) = start(simulator, true).await;
    fill_log(&test, roles[0]).await;
    test.crash(roles[1]);
    test.start(roles[1]).await;
    test.cluster.sleep(SECOND / 2).await;
    (test, roles)
}

async fn problem_of(test: &Test, node: u64) -> Option<Cause> {
    let statuses = test.cluster.nodes().iter().map(async |(id, node)| (*id, node.status().await.into()));
    let health = Health::of(&join_all(statuses).await.into_iter().collect());
    health.groups[&GroupId(0)].problems.get(&NodeId(node)).copied()
}

async fn term(test: &Test, node: u64) -> u64 {
    test.node(node).status().await.term.0
}

async fn leader_of(test: &Test, node: u64) -> Option<u64> {
    test.node(node).status().await.leader.map(|it| it.0)
}

#[test]
fn a_command_below_the_request_timeout_fails_no_request() {
    for (millis, applies_first) in [(900, true), (4200, true), (4900, true), (4900, false)] {
        simulate(millis, async |simulator| {
            let (test, [leader, ..]) = start(&simulator, applies_first).await;
            let before = term(&test, leader).await;
            let requests = (0..120).map(async |number| {
                test.cluster.sleep(SECOND * number / 10).await;
                let node = test.node(u64::from(number) % 3 + 1);
                let write = node.write(if number == 0 { millis } else { 0 });
                assert_eq!(join(write, node.read(|_| ())).await, (Ok(()), Ok(())), "{millis}, {number}");
            });
            let probes = async {
                for number in 0..120 {
                    test.cluster.sleep(SECOND / 10).await;
                    let node = number % 3 + 1;
                    assert_eq!(problem_of(&test, node).await, None, "{millis}, {number}");
                    let ago = test.node(node).status().await.read_confirmed_ago;
                    assert!(number < 3 || ago.is_some_and(|it| it < SECOND), "`/readyz` needs this");
                }
            };
            join(join_all(requests), probes).await;
            assert_eq!(term(&test, leader).await, before);
        });
    }
}

#[test]
fn a_leader_task_with_a_longer_command_does_not_keep_the_leadership_circling() {
    for (millis, elections_max) in [(5500, 2), (8000, 2), (30_000, 8)] {
        simulate(millis, async |simulator| {
            let (test, [leader, ..]) = start(&simulator, true).await;
            let first = term(&test, leader).await;
            // The task restarts with each leader, once that one serves.
            let mut written_in = 0;
            for _ in 0..500 {
                let node = test.node(test.cluster.leader().await.0);
                let status = node.status().await;
                if status.term.0 > written_in && status.applied_index == status.last_log_id.index {
                    written_in = status.term.0;
                    let _ = node.write(millis).await;
                }
                test.cluster.sleep(SECOND).await;
            }
            let elections = term(&test, leader).await - first;
            assert!(elections <= elections_max, "{millis}: {elections}");
            assert_eq!(test.node(leader).write(0).await, Ok(()));
        });
    }
}

#[test]
fn one_long_hang_only_doubles_the_wait_at_the_next_one() {
    simulate(1, async |simulator| {
        let (test, [leader, ..]) = start(&simulator, true).await;
        let _ = test.node(leader).write(60_000).await;
        test.cluster.sleep(SECOND * 120).await;
        let leader = test.cluster.leader().await;
        test.machines.machine(leader).set_work_time(SECOND * 3600..=SECOND * 3600);
        let _ = test.node(leader.0).write(0).await;
        test.cluster.sleep(SECOND * 7).await;
        assert_ne!(leader_of(&test, leader.0).await, Some(leader.0));
        assert_eq!(test.node(leader.0).write(0).await, Ok(()));
    });
}

#[test]
fn health_waits_until_a_restarted_node_has_applied_what_it_had_and_what_it_has_missed() {
    for has_missed in [false, true] {
        simulate(1, async |simulator| {
            let (mut test, [leader, restarted, _]) = start(&simulator, true).await;
            if !has_missed {
                fill_log(&test, leader).await;
            }
            test.crash(restarted);
            if has_missed {
                fill_log(&test, leader).await;
            }
            test.start(restarted).await;
            while problem_of(&test, restarted).await.is_some() {
                test.cluster.sleep(SECOND / 100).await;
            }
            assert!(test.node(restarted).status().await.applied_index.0 > 2000, "{has_missed}");
        });
    }
}

#[test]
fn health_fails_while_a_node_falls_behind_by_the_request_timeout() {
    simulate(1, async |simulator| {
        let (test, [leader, slow, _]) = start(&simulator, true).await;
        // This node applies about 60 entries per second, as if its store had a slow disk.
        test.machines.machine(NodeId(slow)).set_work_time(SECOND..=SECOND);
        for (per_second, problem) in [(10, None), (150, Some(Cause::CatchingUp))] {
            for _ in 0..per_second * 30 {
                test.node(leader).write(0).await.unwrap();
                test.cluster.sleep(SECOND / per_second).await;
            }
            for _ in 0..10 {
                assert_eq!(problem_of(&test, slow).await, problem);
                test.cluster.sleep(SECOND).await;
            }
        }
    });
}

#[test]
fn health_waits_for_the_entries_that_have_arrived_during_a_replay() {
    simulate(1, async |simulator| {
        let (test, [leader, restarted, _]) = replaying(&simulator).await;
        // These take 20 s again, but each batch passes the state machine in less than a second.
        fill_log(&test, leader).await;
        while problem_of(&test, restarted).await.is_some() {
            test.cluster.sleep(SECOND / 10).await;
        }
        assert!(test.node(restarted).status().await.applied_index.0 > 3500);
    });
}

#[test]
fn the_node_that_can_serve_succeeds_a_leader_that_stops_or_crashes() {
    for seed in 0..seeds(4) {
        simulate(seed, async |simulator| {
            let (mut test, [leader, _, current]) = replaying(&simulator).await;
            let before = term(&test, current).await;
            if seed % 4 < 2 {
                test.node(leader).shutdown().await;
            }
            test.crash(leader);
            test.cluster.sleep(SECOND / 100).await;
            let write = timeout(&simulator.node("client"), SECOND, test.node(current).write(0)).await;
            assert_eq!(write, Some(Ok(())), "seed {seed}");
            assert_eq!(term(&test, current).await, before + 1, "seed {seed}");
        });
    }
}

#[test]
fn a_replaying_node_with_the_only_complete_log_passes_it_on() {
    simulate(1, async |simulator| {
        let (mut test, [leader, _, current]) = replaying(&simulator).await;
        test.cluster.network().partition(NodeId(leader), NodeId(current));
        test.node(leader).write(0).await.unwrap();
        test.crash(leader);
        let began = simulator.now();
        test.cluster.sleep(SECOND * 3).await;
        assert_eq!(test.node(current).write(0).await, Ok(()));
        assert!(simulator.now().since(began) < SECOND * 4);
    });
}

#[test]
fn a_replaying_node_leads_if_the_operator_wants_that() {
    simulate(1, async |simulator| {
        let (test, [leader, restarted, _]) = replaying(&simulator).await;
        assert_eq!(test.node(leader).transfer_leadership(Some(NodeId(restarted))).await, Ok(()));
        test.cluster.sleep(SECOND * 30).await;
        assert_eq!(leader_of(&test, leader).await, Some(restarted));
    });
}

#[test]
fn a_replaying_node_takes_over_if_no_other_can() {
    simulate(1, async |simulator| {
        let (mut test, [leader, restarted, current]) = replaying(&simulator).await;
        test.crash(current);
        test.cluster.sleep(SECOND).await;
        assert_eq!(test.node(leader).transfer_leadership(None).await, Ok(()));
        test.cluster.sleep(SECOND).await;
        assert_eq!(leader_of(&test, leader).await, Some(restarted));
    });
}
