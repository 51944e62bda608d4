//! A member that does not work ends the transfers for turns, and loses its vote to a spare.

use std::{sync::Arc, time::Duration};

use raft_actor::{Consistency, MembershipChange, NodeId, runtime::timeout};
use raft_actor_testkit::SimRuntime;

use super::{PAUSE, SECOND, Test, move_to_disk, on_disk};
use crate::support::simulate;

/// Starts three voters and a spare.
async fn with_spare(simulator: Arc<SimRuntime>, voter_timeout: Duration) -> (Test, NodeId) {
    let test = Test::start(simulator, 4, |config| {
        (config.self_repair, config.voters, config.voter_timeout) = (true, 3, voter_timeout);
    })
    .await;
    let spare = test.follower(2);
    test.cluster
        .node(test.first_leader)
        .change_membership(MembershipChange::new().demote(spare))
        .await
        .unwrap();
    (test, spare)
}

async fn votes(test: &Test, node: NodeId) -> bool {
    test.cluster.node(test.first_leader).membership().await.is_voter(node)
}

#[test]
fn a_backup_on_two_full_disks_keeps_the_leader_and_the_reads() {
    simulate(1, async |simulator| {
        let mut test = Test::start(simulator, 3, |_| ()).await;
        let disks = [on_disk(&mut test).await, on_disk(&mut test).await];
        let (leader, roomy) = (&disks[0].0, test.cluster.node(test.first_leader));
        roomy.transfer_leadership(Some(leader.id())).await.unwrap();
        test.cluster.sleep(SECOND * 2).await;
        disks.iter().for_each(|(_, free)| *free.lock().unwrap() = 0);
        leader.write(0).await.unwrap_err();
        for _ in 0..2 {
            leader.backup(Consistency::Linearizable).await.unwrap();
            test.cluster.sleep(SECOND * 5).await;
            assert_eq!(roomy.read(|tally| tally.count).await, Ok(1));
        }
    });
}

#[test]
fn leadership_stays_until_the_replicas_agree_again() {
    simulate(1, async |simulator| {
        let test = Test::start(simulator, 3, |_| ()).await;
        let leader = test.cluster.node(test.first_leader);
        for (is_flawed, transfers) in [(true, 0), (false, 2)] {
            let follower = test.cluster.node(test.follower(0));
            follower.read_with(Consistency::Local, move |tally| tally.flaw.set(is_flawed)).await.unwrap();
            leader.write(0).await.unwrap();
            let time = leader.status().await.last_log_time.after(SECOND);
            for node in test.cluster.nodes().values() {
                node.digest(time).await.unwrap();
            }
            timeout(&*test.simulator, PAUSE * 2, leader.snapshot()).await.unwrap().unwrap();
            test.cluster.sleep(SECOND * 2).await;
            assert_eq!(test.transfers().await, transfers);
        }
    });
}

#[test]
fn a_backup_does_not_wait_for_the_replacement_of_a_dead_voter() {
    simulate(1, async |simulator| {
        let (mut test, _) = with_spare(simulator, SECOND * 600).await;
        test.crash(test.follower(0));
        test.cluster.sleep(SECOND).await;
        let backup = test.cluster.node(test.first_leader).backup(Consistency::Linearizable);
        timeout(&*test.simulator, PAUSE * 2, backup).await.unwrap().unwrap();
        assert_eq!(test.transfers().await, 0);
    });
}

#[test]
fn a_spare_replaces_a_member_that_responds_but_makes_no_progress() {
    for (hangs, is_in_repair) in [(false, false), (false, true), (true, false)] {
        simulate(1, async |simulator| {
            let (mut test, spare) = with_spare(simulator, SECOND * 20).await;
            let stuck = test.follower(0);
            let (_node, free) = move_to_disk(&mut test, stuck).await;
            match hangs {
                true => test.machines.machine(stuck).set_work_time(SECOND * 3600..=SECOND * 3600),
                false => *free.lock().unwrap() = 0,
            }
            let leader = test.cluster.node(test.first_leader);
            leader.write(0).await.unwrap();
            if is_in_repair {
                let repair = MembershipChange::new().demote(stuck).promote_when_ready(stuck);
                leader.change_membership(repair).await.unwrap();
            }
            test.cluster.sleep(SECOND * 18).await;
            assert!(!votes(&test, spare).await);
            test.cluster.sleep(SECOND * 7).await;
            assert!(votes(&test, spare).await && !votes(&test, stuck).await);
        });
    }
}

#[test]
fn a_voter_keeps_its_vote_during_a_turn_that_outlasts_the_timeout() {
    simulate(1, async |simulator| {
        let (test, spare) = with_spare(simulator, PAUSE / 2).await;
        test.cluster.node(test.follower(0)).snapshot().await.unwrap();
        assert!(!votes(&test, spare).await);
    });
}

#[test]
fn the_voters_stay_while_a_quorum_of_them_has_full_disks() {
    simulate(1, async |simulator| {
        let (mut test, spare) = with_spare(simulator, SECOND * 20).await;
        let (first, second) = (test.follower(0), test.follower(1));
        let disks = [move_to_disk(&mut test, first).await, move_to_disk(&mut test, second).await];
        disks.iter().for_each(|(_, free)| *free.lock().unwrap() = 0);
        test.cluster.node(test.first_leader).write(0).await.unwrap_err();
        test.cluster.sleep(SECOND * 40).await;
        assert!(!votes(&test, spare).await);
    });
}

#[test]
fn a_dead_voter_stays_if_the_spare_returns_while_a_second_disk_is_full() {
    simulate(1, async |simulator| {
        let (mut test, spare) = with_spare(simulator, SECOND * 20).await;
        let (first, second) = (test.follower(0), test.follower(1));
        let disks = [move_to_disk(&mut test, first).await, move_to_disk(&mut test, second).await];
        test.crash(spare);
        for ((_, free), commits) in disks.iter().zip([true, false]) {
            *free.lock().unwrap() = 0;
            assert_eq!(test.cluster.node(test.first_leader).write(0).await.is_ok(), commits);
            test.cluster.sleep(SECOND * 40).await;
        }
        test.boot(spare).await;
        test.cluster.sleep(SECOND * 10).await;
        assert!(!votes(&test, spare).await);
    });
}

#[test]
fn a_replica_that_has_restarted_since_the_last_comparison_is_no_stand_in() {
    simulate(1, async |simulator| {
        let mut test = Test::start(simulator, 3, |_| ()).await;
        let leader = test.cluster.node(test.first_leader).clone();
        let time = leader.status().await.last_log_time.after(SECOND);
        for node in test.cluster.nodes().values() {
            node.digest(time).await.unwrap();
        }
        for node in [test.follower(0), test.follower(1)] {
            test.crash(node);
            test.boot(node).await;
            test.cluster.sleep(SECOND * 5).await;
        }
        let term = leader.status().await.term;
        timeout(&*test.simulator, PAUSE * 2, leader.snapshot()).await.unwrap().unwrap();
        assert_eq!(leader.status().await.term, term);
    });
}
