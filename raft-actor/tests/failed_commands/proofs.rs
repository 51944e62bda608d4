//! The leader skips a command by itself only if no node has applied it, and none does afterwards.

use std::{sync::Arc, time::Duration};

use futures_util::future::join;
use raft_actor::{
    LogIndex, NodeId,
    entry::LogWrite,
    membership::{ChangeError, MembershipChange},
    runtime::timeout,
    storage::LogStorage,
};
use raft_actor_testkit::SimRuntime;

use super::site::{Command, FIXED, FRAGILE, Site, is_skipped};
use crate::support::simulate;

/// Submits the poison, and returns after some milliseconds.
async fn poison(site: &Site, node: u64, milliseconds: u64) {
    let write = join(site.write(node, Command::Poison(1)), site.wait(milliseconds));
    timeout(&*site.cluster.runtime, Duration::from_millis(milliseconds), write).await;
}

/// Lets one follower apply the poison, on which the other nodes fail. Returns that follower.
async fn applied_by_one(site: &Site) -> u64 {
    let [leader, fixed, _] = site.roles().await;
    site.set_build(fixed, FIXED);
    poison(site, leader, 200).await;
    assert_eq!((site.poison_applied(), site.panics()), (1, 2));
    fixed
}

/// Checks that the cluster waits, and returns the index that its advice names.
async fn expect_halt(site: &Site) -> LogIndex {
    site.cluster.sleep(30).await;
    let status = site.status(site.leader().await).await;
    let (index, advice) = (status.applied_index.next(), status.replication_error.expect("the cluster waits"));
    assert!(advice.contains(&format!("`raftctl skip {index}`")), "{advice}");
    index
}

async fn site_with(simulator: &Arc<SimRuntime>, change: impl FnOnce(&mut Site)) -> Site {
    let mut site = Site::new(simulator, 3);
    change(&mut site);
    site.start_all(FRAGILE).await;
    site
}

#[test]
fn a_quorum_waits_for_a_member_that_may_have_applied_the_command() {
    simulate(1, async |simulator| {
        let mut site = Site::running(&simulator, FRAGILE).await;
        let fixed = applied_by_one(&site).await;
        site.crash(fixed);
        expect_halt(&site).await;
        site.start(fixed, FIXED).await;
        site.expect_sum(1000).await;
    });
}

#[test]
fn a_new_leader_cannot_know_what_a_missing_member_was_told() {
    simulate(1, async |simulator| {
        let mut site = Site::running(&simulator, FRAGILE).await;
        let leader = site.leader().await;
        site.set_build(leader, FIXED);
        assert_eq!(site.write(leader, Command::Poison(1)).await, Ok(1000));
        site.crash(leader);
        expect_halt(&site).await;
    });
}

#[test]
fn a_panic_in_a_replay_is_no_proof() {
    simulate(1, async |simulator| {
        let mut site = Site::running(&simulator, FRAGILE).await;
        let [leader, ..] = site.roles().await;
        site.set_build(leader, FIXED);
        assert_eq!(site.write(leader, Command::Poison(1)).await, Ok(1000));
        site.restart(leader, FRAGILE).await;
        expect_halt(&site).await;
        site.restart(leader, FIXED).await;
        site.expect_sum(1000).await;
    });
}

#[test]
fn a_node_that_has_lost_entries_has_no_proof() {
    simulate(1, async |simulator| {
        let mut site = Site::running(&simulator, FRAGILE).await;
        let [_, follower, _] = site.roles().await;
        let mut repaired = site.cluster.log(follower).copy();
        let fixed = applied_by_one(&site).await;
        let hard_state = site.cluster.log(fixed).state().hard_state.fenced();
        site.crash(fixed);
        repaired.write(&[LogWrite { hard_state, ..LogWrite::default() }]).await.unwrap();
        site.cluster.replace_disk(fixed, repaired);
        site.start(fixed, FRAGILE).await;
        expect_halt(&site).await;
        assert_eq!((site.panics(), site.status(fixed).await.fence), (3, None));
    });
}

#[test]
fn a_disk_that_was_not_recorded_at_the_command_has_no_proof() {
    simulate(1, async |simulator| {
        let mut site = Site::new(&simulator, 3);
        site.start(1, FRAGILE).await;
        site.start(2, FRAGILE).await;
        site.cluster.sleep(5).await;
        let leader = site.leader().await;
        poison(&site, leader, 200).await;
        site.cluster.network.partition(NodeId(1), NodeId(2));
        site.cluster.sleep(3).await;
        site.cluster.network.heal();
        site.cluster.sleep(3).await;
        // The next leader can't tell this disk from a successor of one that has applied the command.
        site.start(3, FRAGILE).await;
        expect_halt(&site).await;
        assert_eq!(site.panics(), 3);
    });
}

#[test]
fn the_first_command_of_a_cluster_is_skipped_although_no_disk_is_recorded() {
    for (seed, size) in (0..6).zip([1, 3].into_iter().cycle()) {
        simulate(seed, async |simulator| {
            let mut site = Site::new(&simulator, size);
            for node in site.ids() {
                site.start(node, FRAGILE).await;
            }
            assert!(is_skipped(&site.write(1, Command::Poison(1)).await));
        });
    }
}

#[test]
fn a_member_that_was_removed_after_the_command_may_have_applied_it() {
    simulate(1, async |simulator| {
        let mut site = Site::running(&simulator, FRAGILE).await;
        let [leader, fixed, _] = site.roles().await;
        site.set_build(fixed, FIXED);
        let (node, change) = (site.node(leader), MembershipChange::new().remove(NodeId(fixed)));
        site.cluster.network.delay(Duration::from_millis(10)..=Duration::from_millis(10));
        let remove = async {
            site.wait(5).await;
            node.change_membership(change).await.unwrap()
        };
        join(poison(&site, leader, 200), remove).await;
        assert_eq!(site.poison_applied(), 1);
        site.crash(fixed);
        expect_halt(&site).await;
    });
}

#[test]
fn a_node_that_was_removed_before_the_command_does_not_apply_it() {
    simulate(1, async |simulator| {
        let site = Site::running(&simulator, FRAGILE).await;
        let [leader, removed, _] = site.roles().await;
        site.set_build(removed, FIXED);
        site.node(leader).change_membership(MembershipChange::new().remove(NodeId(removed))).await.unwrap();
        assert!(is_skipped(&site.write(leader, Command::Poison(1)).await));
        site.cluster.sleep(2).await;
        assert_eq!(site.poison_applied(), 0);
    });
}

#[test]
fn a_node_with_a_hold_does_not_apply_the_command_after_a_restart_and_the_leader_releases_it() {
    simulate(1, async |simulator| {
        let mut site = Site::running(&simulator, FRAGILE).await;
        let [leader, restarted, slow] = site.roles().await;
        let hold = site.status(leader).await.last_log_id.index.next().next();
        site.cluster.network.slow(NodeId(slow), NodeId(leader), Duration::from_millis(400));
        poison(&site, leader, 550).await;
        assert_eq!(site.status(restarted).await.flushed_index, hold);
        site.crash(restarted);
        site.start(restarted, FIXED).await;
        site.wait(500).await;
        assert_eq!((site.status(restarted).await.commit_index, site.poison_applied()), (hold, 0));
        site.cluster.network.heal();
        site.cluster.sleep(3).await;
        site.expect_sum(1000).await;
    });
}

#[test]
fn a_member_that_was_down_before_the_command_delays_no_skip_and_never_applies_it() {
    for was_leader in [false, true] {
        simulate(1, async |simulator| {
            let mut site = site_with(&simulator, |site| site.cluster.config.append_entries_max = 1).await;
            site.cluster.network.delay(Duration::from_millis(5)..=Duration::from_millis(5));
            site.cluster.config.inflight_max = 1;
            let [leader, follower, other] = site.roles().await;
            let down = if was_leader { leader } else { follower };
            site.crash(down);
            site.cluster.sleep(3).await;
            let commands = (0..600).map(|it| if it == 1 { Command::Poison(1) } else { Command::Add(1) });
            let results = futures_util::future::join_all(commands.map(|it| site.write(other, it))).await;
            assert!(is_skipped(&results[1]), "{:?}", results[1]);
            site.start(down, FIXED).await;
            site.expect_sum(599).await;
            assert_eq!(site.poison_applied(), 0);
        });
    }
}

#[test]
fn the_next_leader_knows_the_release_of_a_member_that_is_down() {
    for seed in 0..6 {
        simulate(seed, async |simulator| {
            let mut site = Site::running(&simulator, FRAGILE).await;
            let [leader, down, other] = site.roles().await;
            site.crash(down);
            match seed % 2 {
                0 => site.node(leader).transfer_leadership(Some(NodeId(other))).await.unwrap(),
                _ => site.restart(leader, FRAGILE).await,
            }
            site.cluster.sleep(2).await;
            assert!(is_skipped(&site.write(other, Command::Poison(1)).await));
        });
    }
}

#[test]
fn a_voter_whose_release_is_unknown_prevents_the_first_skip() {
    simulate(1, async |simulator| {
        let mut site = Site::running(&simulator, FRAGILE).await;
        site.crash(3);
        site.crash(2);
        site.restart(1, FRAGILE).await;
        site.start(2, FRAGILE).await;
        site.cluster.sleep(3).await;
        poison(&site, 1, 200).await;
        let index = expect_halt(&site).await;
        let leader = site.node(site.leader().await);
        assert!(leader.status().await.replication_error.unwrap().contains("node 3 is not known to run"));
        let refused = leader.change_membership(MembershipChange::new().remove(NodeId(3))).await.unwrap_err();
        assert!(refused.to_string().contains(&format!("waits at the failed entry {index}")), "{refused}");
        site.start(3, FRAGILE).await;
        site.expect_sum(0).await;
    });
}

#[test]
fn an_operator_skips_online_and_a_node_that_has_applied_the_command_replaces_its_state() {
    for form in 0..4 {
        simulate(form, async |simulator| {
            let mut site = site_with(&simulator, |site| site.has_databases = form & 1 != 0).await;
            let [leader, _, follower] = site.roles().await;
            let fixed = applied_by_one(&site).await;
            let index = site.status(leader).await.applied_index.next();
            let refused = site.node(leader).skip_command(index).await.unwrap_err();
            assert!(refused.to_string().contains(&format!("node {fixed} has applied")), "{refused}");
            assert!(site.status(leader).await.replication_error.unwrap().ends_with(&refused.to_string()));
            site.node(fixed).snapshot().await.unwrap();
            let others = [NodeId(leader), NodeId(follower)];
            others.into_iter().for_each(|other| site.cluster.network.partition(NodeId(fixed), other));
            site.cluster.sleep(5).await;

            let not_leader = ChangeError::NotLeader { leader: Some(NodeId(leader)) };
            assert_eq!(site.node(follower).skip_command(index).await, Err(not_leader));
            let other_index = site.node(leader).skip_command(index.next()).await;
            assert!(matches!(other_index, Err(ChangeError::FailedCommand { .. })));
            let decision = site.node(leader).skip_command(index).await.unwrap();
            assert_eq!(site.node(leader).skip_command(index).await, Ok(decision));
            assert_eq!(site.write(follower, Command::Add(1)).await, Ok(1));

            if form & 2 != 0 {
                // The node restarts with the wrong state, and with the decision in its log.
                site.crash(fixed);
                let entries = site.cluster.log(leader).read(decision.index, decision.index, 0).await.unwrap();
                site.cluster.log(fixed).write(&[LogWrite { entries, ..LogWrite::default() }]).await.unwrap();
                site.start(fixed, FIXED).await;
            }
            site.cluster.network.heal();
            site.expect_sum(1).await;
        });
    }
}

#[test]
fn a_state_between_a_skipped_command_and_its_decision_survives_a_restart_of_all_nodes() {
    for has_databases in [false, true] {
        simulate(1, async |simulator| {
            let mut site = site_with(&simulator, |site| site.has_databases = has_databases).await;
            let leader = site.leader().await;
            let commands = [Command::Poison(1), Command::Add(1), Command::Schedule, Command::Add(1)];
            futures_util::future::join_all(commands.map(|command| site.write(leader, command))).await;
            for node in 1..=3 {
                site.node(node).snapshot().await.unwrap();
                site.crash(node);
            }
            site.start_all(FIXED).await;
            site.expect_sum(102).await;
        });
    }
}
