//! A clean restart, a rolling deployment, a dead follower or a new leader never makes a skip manual.

use std::sync::Arc;

use raft_actor::NodeId;
use raft_actor_testkit::{MemoryLog, SimRuntime};

use super::site::{Command, FIXED, FRAGILE, FragileSite, is_skipped};
use crate::support::simulate;

/// Commits five commands that panic, and an addition of 1. The leader needs several seconds for them.
async fn queue_panics(site: &FragileSite, milliseconds: u64) {
    let leader = site.leader().await;
    site.set_work_time(leader, 400);
    let commands = Vec::from_iter((1..=5).map(Command::Poison).chain([Command::Add(1)]));
    site.submit(leader, &commands, milliseconds).await;
}

async fn with_spare(simulator: &Arc<SimRuntime>) -> FragileSite {
    let site = FragileSite::new(simulator, 3);
    site.configure(|config| (config.self_repair, config.voters) = (true, 3));
    site.start_all(FRAGILE).await;
    site.volume(4).replace_log(MemoryLog::new().with_incarnation(4));
    site.start(4, FRAGILE).await;
    site.node(1).add_learner(NodeId(4), raft_actor_testkit::Network::address(NodeId(4))).await.unwrap();
    site.sleep(3000).await;
    site
}

#[test]
fn any_nodes_restart_cleanly_while_panics_are_queued() {
    for seed in 0..40 {
        simulate(seed, async |simulator| {
            let mut site = FragileSite::new(&simulator, if seed % 5 == 4 { 1 } else { 3 });
            site.has_databases = seed % 2 == 1;
            site.start_all(FRAGILE).await;
            let roles = site.roles().await;
            let nodes = [&roles[..1], &roles[1..2], &roles[1..], &roles, &[1]][seed as usize % 5];
            queue_panics(&site, 50 + seed * 53).await;
            for _ in 0..2 {
                site.stop(nodes).await;
                for node in nodes {
                    site.start(*node, FRAGILE).await;
                    site.set_work_time(*node, 100);
                }
                site.sleep(seed * 31).await;
            }
            site.sleep(20_000).await;
            site.expect_sum(1).await;
        });
    }
}

#[test]
fn a_leader_leaves_for_good_while_panics_are_queued() {
    for seed in 0..10 {
        simulate(seed, async |simulator| {
            let site = with_spare(&simulator).await;
            queue_panics(&site, 50 + seed * 170).await;
            site.stop(&[site.leader().await]).await;
            site.expect_sum(1).await;
        });
    }
}

#[test]
fn a_follower_and_a_spare_die_while_panics_are_queued() {
    simulate(1, async |simulator| {
        let site = with_spare(&simulator).await;
        let [leader, dead, other] = site.roles().await;
        queue_panics(&site, 100).await;
        site.crash(dead);
        site.crash(4);
        site.stop(&[leader, other]).await;
        site.start(leader, FRAGILE).await;
        site.start(other, FRAGILE).await;
        site.sleep(5000).await;
        site.expect_sum(1).await;
    });
}

#[test]
fn a_leader_that_hangs_before_its_panic_delays_the_skip_only_until_then() {
    simulate(1, async |simulator| {
        let site = FragileSite::running(&simulator, FRAGILE).await;
        let leader = site.leader().await;
        let term = site.status(leader).await.term;
        site.set_work_time(leader, 15_000);
        site.submit(leader, &[Command::Poison(1), Command::Add(1)], 14_000).await;
        assert!(site.status(leader).await.term > term);
        site.set_work_time(leader, 0);
        site.expect_sum(1).await;
    });
}

#[test]
fn a_leader_stops_cleanly_during_a_slow_command_before_a_panic() {
    for (seed, size) in (0..6).zip([1, 3].into_iter().cycle()) {
        simulate(seed, async |simulator| {
            let site = FragileSite::new(&simulator, size);
            site.start_all(FRAGILE).await;
            let leader = site.leader().await;
            site.set_work_time(leader, 9000);
            site.submit(leader, &[Command::Add(1), Command::Poison(1)], 100).await;
            site.set_work_time(leader, 0);
            site.stop(&[leader]).await;
            site.start(leader, FRAGILE).await;
            site.expect_sum(1).await;
        });
    }
}

#[test]
fn a_witness_that_leads_lets_a_failed_node_continue() {
    for seed in 0..10 {
        simulate(seed, async |simulator| {
            let site = FragileSite::new(&simulator, 3);
            site.set_witness(3);
            let _witness = site.start_witness(3, |it| it).await.unwrap();
            site.start_all(FRAGILE).await;
            let leader = site.leader().await;
            site.crash(3 - leader);
            queue_panics(&site, 50 + seed * 170).await;
            site.network.partition(NodeId(leader), NodeId(3));
            site.sleep(3000).await;
            site.set_work_time(leader, 0);
            site.start(3 - leader, FRAGILE).await;
            site.sleep(5000).await;
            site.network.heal();
            site.sleep(3000).await;
            site.expect_sum(1).await;
        });
    }
}

#[test]
fn the_fix_is_deployed_in_every_order_beside_a_spare() {
    for order in 0..24 {
        simulate(order as u64, async |simulator| {
            let site = with_spare(&simulator).await;
            let (mut nodes, mut numbers, mut sum) = (vec![1, 2, 3, 4], 0.., 0);
            for place in [order / 6, order / 2 % 3, order % 2, 0] {
                let node = nodes.remove(place);
                site.stop(&[node]).await;
                site.start(node, FIXED).await;
                for number in numbers.by_ref().take(8) {
                    let result = site.write(node, Command::Poison(number)).await;
                    assert!(result.is_ok() || is_skipped(&result), "{result:?}");
                    sum += result.map_or(0, |_| 1000);
                    site.sleep(300).await;
                }
            }
            site.expect_sum(sum).await;
        });
    }
}

#[test]
fn a_spare_gets_a_vote_if_only_its_build_can_apply_the_log() {
    simulate(1, async |simulator| {
        let site = with_spare(&simulator).await;
        (1..=4).for_each(|node| site.set_build(node, FIXED));
        site.write(1, Command::Poison(1)).await.unwrap();
        site.sleep(1000).await;
        (1..=3).for_each(|node| site.crash(node));
        site.start_all(FRAGILE).await;
        site.sleep(5000).await;
        site.expect_sum(1000).await;
        assert_eq!(site.status(1).await.membership.learners(), [NodeId(4)].into());
    });
}
