//! A store that logs rows: the leader runs each command, and each node writes its result.

mod chain;
mod outbox;
mod random;
mod retries;
mod site;
mod switch;

use std::time::Duration;

use futures_util::future::join;
use raft_actor::{Consistency, MembershipChange, NodeId, sessions::SessionCommand};

use self::{
    chain::{Command, DUE_IDS, End},
    site::{NEW, added, on_site},
};

fn slow(id: u64, millis: u64) -> Command {
    Command { millis, ..End::Keep.of(id) }
}

#[test]
fn a_run_is_repeated_if_a_membership_has_taken_its_place() {
    on_site(1, async |site| {
        let [leader, ..] = site.begin::<NEW>().await;
        let change = async {
            site.sleep(20).await;
            let change = MembershipChange::new().add_learner(NodeId(9), "nowhere");
            site.replica(leader).change_membership(change).await.unwrap()
        };
        let (written, membership) = join(site.keyed(leader, slow(1, 100)), change).await;
        assert!(added(written).at > membership);
        assert_eq!((site.ids().await, site.history.lock().unwrap().refused_runs), (vec![1], 1));
    });
}

#[test]
fn a_run_that_a_failed_transfer_has_refused_leaves_no_rows() {
    on_site(2, async |site| {
        let [leader, target, _] = site.begin::<NEW>().await;
        let transfer = async {
            site.sleep(20).await;
            site.network.partition(NodeId(leader), NodeId(target));
            site.replica(leader).transfer_leadership(Some(NodeId(target))).await.unwrap_err();
            site.network.heal();
        };
        added(join(site.server(leader).send(SessionCommand::WithoutSession(slow(1, 100))), transfer).await.0);
        assert_eq!((site.ids().await, site.history.lock().unwrap().refused_runs), (vec![1], 1));
    });
}

#[test]
fn a_new_leader_runs_commands_on_the_rows_of_its_whole_log() {
    on_site(3, async |site| {
        let [leader, ..] = site.begin::<NEW>().await;
        // Both followers store the entry, but never hear of its commit.
        site.network.delay(Duration::from_millis(40)..=Duration::from_millis(40));
        let (server, wait) = (site.server(leader), Box::pin(site.sleep(60)));
        drop(futures_util::future::select(server.send_keyed(1, End::Keep.of(1)), wait).await);
        site.crash(leader);
        while site.find_leader().await.is_none() {
            site.sleep(5).await;
        }
        site.add(site.leader().await, 2).await;
        assert_eq!(site.ids().await, [1, 2]);
    });
}

#[test]
fn the_rows_of_a_deposed_leader_reach_no_reader_and_no_later_run() {
    on_site(4, async |site| {
        let [leader, first, second] = site.begin::<NEW>().await;
        let server = &site.server(leader);
        [first, second].into_iter().for_each(|node| site.network.partition(NodeId(leader), NodeId(node)));
        let read = async {
            site.sleep(100).await;
            server.links(Consistency::Local, 9).await.unwrap().len()
        };
        let (written, links) = join(server.send(SessionCommand::WithoutSession(slow(1, 0))), read).await;
        assert_eq!((written.is_err(), links), (true, 1));
        site.add(first, 2).await;
        site.network.heal();
        site.sleep(2000).await;
        let other = site.leader().await;
        site.replica(other).transfer_leadership(Some(NodeId(leader))).await.unwrap();
        site.add(leader, 3).await;
        assert_eq!(site.ids().await, [2, 3]);
    });
}

#[test]
fn the_write_of_a_leader_task_enters_the_log_only_in_its_own_term() {
    on_site(5, async |site| {
        let [leader, other, _] = site.begin::<NEW>().await;
        site.server(leader).send_while_leading(slow(0, 250));
        site.sleep(5).await;
        for (from, to) in [(leader, other), (other, leader)] {
            site.replica(from).transfer_leadership(Some(NodeId(to))).await.unwrap();
            site.sleep(20).await;
        }
        let chain = site.chain().await;
        let [_, link] = chain[..] else { panic!("{chain:?}") };
        assert_eq!((link.id, site.history.lock().unwrap().refused_runs), (link.at.term.0, 1));
    });
}

#[test]
fn a_write_is_answered_before_it_is_applied_but_every_later_read_sees_it() {
    on_site(8, async |site| {
        let [leader, follower, _] = site.begin::<NEW>().await;
        site.network.delay(Duration::from_micros(100)..=Duration::from_micros(100));
        let (within, mut ids) = (Consistency::Within(Duration::from_secs(60)), 1..);
        site.server(leader).links(within, 1).await.unwrap();
        let on_leader = [Consistency::Local, within, Consistency::Lease, Consistency::Linearizable];
        for (node, level) in on_leader.map(|it| (leader, it)).into_iter().chain([(follower, on_leader[3])]) {
            site.add(leader, ids.next().unwrap()).await;
            let link = site.add(leader, ids.next().unwrap()).await;
            assert!(site.replica(leader).status().await.applied_index < link.at.index);
            let began = site.runtime.now();
            assert_eq!(site.server(node).links(level, 1).await.unwrap(), [link], "{level} on node {node}");
            assert!(site.runtime.now().since(began) < Duration::from_millis(3), "{level} on node {node}");
        }
    });
}

#[test]
fn answered_writes_are_applied_without_a_further_request() {
    on_site(9, async |site| {
        let [leader, ..] = site.begin::<NEW>().await;
        site.network.delay(Duration::from_micros(100)..=Duration::from_micros(100));
        site.add(leader, 1).await;
        let link = site.add(leader, 2).await;
        site.sleep(15).await;
        assert!(site.statuses().await.iter().all(|it| it.applied_index == link.at.index));
    });
}

#[test]
fn a_command_that_keeps_no_changes_leaves_none_for_the_next_one() {
    on_site(6, async |site| {
        let [leader, ..] = site.begin::<NEW>().await;
        let ends = [End::Keep, End::Refuse, End::Retry, End::Duplicate, End::Panic, End::Keep];
        futures_util::future::join_all((1..).zip(ends).map(|(id, end)| site.keyed(leader, end.of(id)))).await;
        assert_eq!(site.ids().await, [1, 6]);
    });
}

#[test]
fn a_deadline_fires_once_although_its_leader_has_crashed() {
    on_site(7, async |site| {
        let [leader, ..] = site.begin::<NEW>().await;
        added(site.keyed(leader, End::Schedule.of(1)).await);
        site.restart::<NEW>(leader).await;
        assert_eq!(site.ids().await, [1, 0]);
    });
}

#[test]
fn a_key_follows_the_steps_of_the_clock() {
    on_site(10, async |site| {
        let [leader, ..] = site.begin::<NEW>().await;
        added(site.keyed(leader, End::Later.of(1)).await);
        site.set_skew(leader, -3_600_000);
        assert_eq!(site.ids().await, [1]);
        site.set_skew(leader, 0);
        assert_eq!(site.ids().await, [1, DUE_IDS + 1]);
    });
}

#[test]
fn a_key_runs_after_an_outage_and_its_alarm_ends_with_its_failure() {
    on_site(11, async |site| {
        let [leader, ..] = site.begin::<NEW>().await;
        added(site.keyed(leader, End::Later.of(5)).await);
        site.sleep(700).await;
        assert!(site.replica(leader).status().await.store_problem.unwrap().contains("`keys` fail"));
        (1..=3).for_each(|node| site.crash(node));
        site.sleep(5000).await;
        for node in 1..=3 {
            site.start::<NEW>(node).await;
        }
        assert_eq!(site.ids().await, [5, DUE_IDS + 5]);
        assert!(site.statuses().await.iter().all(|it| it.store_problem.is_none()));
    });
}
