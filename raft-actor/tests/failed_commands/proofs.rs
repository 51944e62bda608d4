//! The leader skips a command by itself only if no node has applied it, and none does afterwards.

use std::{sync::Arc, time::Duration};

use raft_actor::{
    NodeId,
    entry::LogWrite,
    membership::{ChangeError, MembershipChange},
    storage::LogStorage,
};
use raft_actor_testkit::SimRuntime;

use super::site::{Command, FIXED, FRAGILE, FragileSite, is_skipped};
use crate::support::simulate;

/// Lets the leader acknowledge the poison, on which the other nodes fail. Returns that leader.
async fn applied_by_the_leader(site: &FragileSite) -> u64 {
    let leader = site.leader().await;
    site.set_build(leader, FIXED);
    assert_eq!(site.write(leader, Command::Poison(1)).await, Ok(1000));
    leader
}

/// Checks that the cluster waits, and returns the advice of its leader.
async fn expect_halt(site: &FragileSite) -> String {
    site.sleep(30_000).await;
    site.status(site.leader().await).await.replication_error.expect("the cluster waits")
}

async fn site_with(simulator: &Arc<SimRuntime>, change: impl FnOnce(&mut FragileSite)) -> FragileSite {
    let mut site = FragileSite::new(simulator, 3);
    change(&mut site);
    site.start_all(FRAGILE).await;
    site
}

#[test]
fn no_follower_applies_a_command_before_its_leader() {
    simulate(1, async |simulator| {
        let site = FragileSite::running(&simulator, FIXED).await;
        let leader = site.leader().await;
        site.set_build(leader, FRAGILE);
        site.set_work_time(leader, 300);
        assert!(is_skipped(&site.write(leader, Command::Poison(1)).await));
        site.expect_sum(0).await;
        assert_eq!(site.poison_applied(), 0);
    });
}

#[test]
fn a_leader_that_has_crashed_may_have_applied_the_command() {
    simulate(1, async |simulator| {
        let site = FragileSite::running(&simulator, FRAGILE).await;
        let leader = applied_by_the_leader(&site).await;
        site.crash(leader);
        assert!(expect_halt(&site).await.contains("`raftctl skip "));
        let change = MembershipChange::new().remove(NodeId(leader));
        let refused = site.node(site.leader().await).change_membership(change).await.unwrap_err();
        assert!(refused.to_string().contains("waits at the failed entry"), "{refused}");
        site.start(leader, FRAGILE).await;
        expect_halt(&site).await;
        site.restart(leader % 3 + 1, FIXED).await;
        site.expect_sum(1000).await;
    });
}

#[test]
fn a_former_leader_that_still_works_on_the_command_may_apply_it() {
    simulate(1, async |simulator| {
        let site = FragileSite::running(&simulator, FRAGILE).await;
        site.take_first_snapshots().await;
        let [leader, next, _] = site.roles().await;
        site.set_build(leader, FIXED);
        site.set_work_time(leader, 1000);
        site.submit(leader, &[Command::Poison(1)], 50).await;
        site.node(leader).transfer_leadership(Some(NodeId(next))).await.unwrap();
        site.set_work_time(leader, 0);
        site.sleep(5000).await;
        site.expect_sum(1000).await;
    });
}

#[test]
fn a_former_leader_applies_nothing_beyond_its_bound() {
    simulate(1, async |simulator| {
        let site = FragileSite::running(&simulator, FRAGILE).await;
        site.take_first_snapshots().await;
        let [leader, next, other] = site.roles().await;
        site.set_build(leader, FIXED);
        site.set_work_time(leader, 1000);
        site.set_work_time(next, 200);
        site.submit(leader, &[Command::Fatal, Command::Poison(1)], 1100).await;
        site.node(leader).transfer_leadership(Some(NodeId(next))).await.unwrap();
        site.sleep(50).await;
        [next, other].into_iter().for_each(|it| site.network.partition(NodeId(leader), NodeId(it)));
        site.set_work_time(leader, 0);
        site.sleep(5000).await;
        site.network.heal();
        site.expect_sum(0).await;
        assert_eq!(site.poison_applied(), 0);
    });
}

#[test]
fn a_panic_in_a_replay_asks_for_the_previous_build() {
    simulate(1, async |simulator| {
        let site = FragileSite::running(&simulator, FIXED).await;
        applied_by_the_leader(&site).await;
        site.sleep(3000).await;
        (1..=3).for_each(|node| site.crash(node));
        site.start_all(FRAGILE).await;
        let advice = expect_halt(&site).await;
        assert!(advice.contains("start the previous build") && !advice.contains("raftctl skip"), "{advice}");
        site.restart(2, FIXED).await;
        site.expect_sum(1000).await;
    });
}

#[test]
fn the_followers_know_what_their_lost_leader_has_applied() {
    simulate(1, async |simulator| {
        let site = FragileSite::running(&simulator, FRAGILE).await;
        let leader = applied_by_the_leader(&site).await;
        // No snapshot reaches the followers.
        site.set_work_time(leader, 1000);
        site.sleep(200).await;
        site.crash(leader);
        assert!(expect_halt(&site).await.contains("a node has applied it before"));
    });
}

#[test]
fn an_operator_cannot_skip_a_command_that_a_running_member_has_applied() {
    simulate(1, async |simulator| {
        let site = site_with(&simulator, |site| site.set_priority(3, 0)).await;
        (1..=3).for_each(|node| site.set_build(node, FIXED));
        applied_by_the_leader(&site).await;
        site.sleep(3000).await;
        (1..=2).for_each(|node| site.crash(node));
        site.start(1, FRAGILE).await;
        let (advice, index) = (expect_halt(&site).await, site.status(1).await.applied_index.next());
        let refused = site.node(1).skip_command(index).await.unwrap_err().to_string();
        assert!(refused.contains("node 3 has applied") && advice.ends_with(&refused), "{refused}");
    });
}

#[test]
fn the_first_command_of_a_cluster_is_skipped() {
    for (seed, size) in (0..6).zip([1, 3].into_iter().cycle()) {
        simulate(seed, async |simulator| {
            let site = FragileSite::new(&simulator, size);
            for node in site.ids() {
                site.start(node, FRAGILE).await;
            }
            assert!(is_skipped(&site.write(1, Command::Poison(1)).await));
        });
    }
}

#[test]
fn a_member_that_was_down_before_the_command_delays_no_skip_and_never_applies_it() {
    for was_leader in [false, true] {
        simulate(1, async |simulator| {
            // The decision reaches that member a round trip or more after the command.
            let site = site_with(&simulator, |site| {
                site.configure(|config| (config.append_entries_max, config.inflight_max) = (1, 1));
            })
            .await;
            site.network.delay(Duration::from_millis(5)..=Duration::from_millis(5));
            let [leader, follower, other] = site.roles().await;
            let down = if was_leader { leader } else { follower };
            site.crash(down);
            site.sleep(3000).await;
            let commands = (0..20).map(|it| if it == 1 { Command::Poison(1) } else { Command::Add(1) });
            let results = futures_util::future::join_all(commands.map(|it| site.write(other, it))).await;
            assert!(is_skipped(&results[1]), "{:?}", results[1]);
            site.start(down, FIXED).await;
            site.expect_sum(19).await;
            assert_eq!(site.poison_applied(), 0);
        });
    }
}

#[test]
fn an_operator_skips_online_and_a_node_that_has_applied_the_command_replaces_its_state() {
    for form in 0..4 {
        simulate(form, async |simulator| {
            let site = site_with(&simulator, |site| site.has_databases = form & 1 != 0).await;
            let [fixed, ..] = site.roles().await;
            applied_by_the_leader(&site).await;
            site.node(fixed).snapshot().await.unwrap();
            let others = [fixed % 3 + 1, (fixed + 1) % 3 + 1];
            others.into_iter().for_each(|other| site.network.partition(NodeId(fixed), NodeId(other)));
            site.sleep(5000).await;
            let leader = site.status(others[0]).await.leader.unwrap().0;
            let (follower, index) = (6 - fixed - leader, site.status(leader).await.applied_index.next());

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
                let entries =
                    site.volume(leader).log().read(index.next(), decision.index, u64::MAX).await.unwrap();
                let hard_state = Some(site.volume(leader).log().state().hard_state);
                // Its own receipt for the command has reached no other node.
                let truncate_from = Some(index.next());
                site.volume(fixed)
                    .log()
                    .write(&[LogWrite { hard_state, truncate_from, entries, ..LogWrite::default() }])
                    .await
                    .unwrap();
                site.start(fixed, FIXED).await;
            }
            site.network.heal();
            site.expect_sum(1).await;
        });
    }
}

#[test]
fn a_state_between_a_skipped_command_and_its_decision_survives_a_restart_of_all_nodes() {
    for has_databases in [false, true] {
        simulate(1, async |simulator| {
            let site = site_with(&simulator, |site| site.has_databases = has_databases).await;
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
