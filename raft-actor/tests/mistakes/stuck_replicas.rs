//! A node works in group 0, but not in a data group.

use std::time::Duration;

use futures_util::FutureExt;
use raft_actor::{GroupId, MembershipChange, NodeId, events::EventKind};

use super::site::{CounterSite, plain_and_sharded, sharded};

const ALL: [u64; 3] = [1, 2, 3];
const MAIN: GroupId = GroupId(0);

impl CounterSite {
    async fn restart_without(&self, id: u64, groups: &[u32]) {
        self.volume(id).set_unusable(groups);
        self.start(&[id]).await;
    }

    async fn set_priorities(&self, ids: &[u64]) {
        let change = ids.iter().fold(MembershipChange::new(), |it, id| it.set_priority(NodeId(*id), 1));
        let result = self.call(1, async |it| it.replicas()[&MAIN].change_membership(change).await).await;
        result.unwrap().unwrap();
    }

    async fn unfit_nodes(&self) -> Vec<u64> {
        self.health().await.groups[&MAIN].unfit_nodes.iter().map(|node| node.0).collect()
    }

    async fn successors(&self) -> Vec<(u64, u64)> {
        self.health().await.groups[&MAIN].successors.iter().map(|(old, new)| (old.0, new.0)).collect()
    }
}

#[test]
fn a_node_that_fails_only_in_a_data_group_gets_a_successor() {
    // The stuck node may lead group 0, and so decide about itself.
    for leader in [1, 3] {
        sharded(&ALL, async |site| {
            site.want_voters(3).await;
            site.ask_to_join(4, 1).await.unwrap();
            site.restart_without(3, &[2]).await;
            site.sleep(3000).await;
            site.move_leader_to(leader).await;
            let mut events = site.call(leader, async |it| it.replicas()[&MAIN].events(1000)).await.unwrap();
            site.sleep(12_000).await;
            assert_eq!((site.data().await, site.successors().await), (vec![ALL.to_vec(); 2], vec![]));
            site.await_data_on([1, 2, 4]).await;
            site.assert_serve(&[1, 2, 3, 4]).await;
            site.await_health().await;
            assert_eq!(site.voters().await, ALL);

            let mut actions = Vec::new();
            while let Some(Some(event)) = tokio::task::unconstrained(events.next()).now_or_never() {
                if let EventKind::SelfRepair { action } = event.change {
                    actions.push(action);
                }
            }
            let cause = "because it has made no progress in group 2 for 20 s";
            assert_eq!(actions[0], format!("gives the data groups of node 3 to node 4, {cause}"));
        });
    }
}

#[test]
fn a_stuck_successor_keeps_its_task_until_another_node_can_take_it() {
    sharded(&ALL, async |site| {
        site.want_voters(3).await;
        site.volume(4).set_unusable(&[1, 2]);
        site.ask_to_join(4, 1).await.unwrap();
        site.restart_without(3, &[1, 2]).await;
        site.sleep(60_000).await;
        let before = site.status(1, MAIN).await.unwrap().membership_log_id;
        site.sleep(60_000).await;
        assert_eq!(site.status(1, MAIN).await.unwrap().membership_log_id, before);
        assert_eq!(site.successors().await, [(3, 4)]);
        site.ask_to_join(5, 1).await.unwrap();
        site.sleep(30_000).await;
        site.await_data_on([1, 2, 5]).await;
    });
}

#[test]
fn nodes_that_are_stuck_in_different_groups_do_not_swap_their_data_forever() {
    sharded(&ALL, async |site| {
        site.want_voters(3).await;
        site.ask_to_join(4, 1).await.unwrap();
        site.restart_without(3, &[1]).await;
        site.restart_without(2, &[2]).await;
        site.sleep(120_000).await;
        let before = site.status(1, MAIN).await.unwrap().membership_log_id;
        site.sleep(120_000).await;
        assert_eq!(site.status(1, MAIN).await.unwrap().membership_log_id, before);
        assert!(site.can_lose_one().await, "{}", site.describe().await);
    });
}

#[test]
fn an_unfit_node_is_the_last_choice_until_the_operator_sets_its_priority() {
    sharded(&ALL, async |site| {
        site.want_voters(3).await;
        site.ask_to_join(4, 1).await.unwrap();
        site.ask_to_join(5, 1).await.unwrap();
        site.restart_without(3, &[1]).await;
        site.await_data_on([1, 2, 4]).await;
        site.volume(3).set_unusable(&[]);
        site.stop(&[4]);
        site.await_data_on([1, 2, 5]).await;
        site.stop(&[5]);
        site.await_data_on(ALL).await;
        site.sleep(60_000).await;
        // `raftctl shard drain` sets the priorities of all voters that stay.
        site.set_priorities(&ALL).await;
        assert_eq!(site.unfit_nodes().await, [3]);
        site.set_priorities(&[3]).await;
        assert_eq!(site.unfit_nodes().await, [0; 0]);
    });
}

#[test]
fn a_successor_inherits_every_priority_but_zero() {
    sharded(&ALL, async |site| {
        site.want_voters(3).await;
        site.ask_to_join(4, 1).await.unwrap();
        for (group, priority) in [(1, 0), (2, 5)] {
            let change = MembershipChange::new().set_priority(NodeId(3), priority);
            site.change(GroupId(group), change, |it| it.priority(NodeId(3)) == priority).await;
        }
        site.restart_without(3, &[1]).await;
        site.await_data_on([1, 2, 4]).await;
        let groups = site.health().await.groups;
        assert_eq!([1, 2].map(|group| groups[&GroupId(group)].members.priority(NodeId(4))), [1, 5]);
    });
}

#[test]
fn a_replica_that_has_recovered_keeps_its_data_when_a_spare_arrives() {
    sharded(&ALL, async |site| {
        site.want_voters(3).await;
        site.restart_without(3, &[1]).await;
        site.sleep(60_000).await;
        site.volume(3).set_unusable(&[]);
        site.sleep(10_000).await;
        site.ask_to_join(4, 1).await.unwrap();
        site.sleep(30_000).await;
        assert_eq!(site.data().await, [ALL, ALL]);
    });
}

#[test]
fn the_replica_that_recovers_last_from_a_common_fault_keeps_its_place() {
    plain_and_sharded(&ALL, async |site| {
        site.want_voters(3).await;
        site.ask_to_join(4, 1).await.unwrap();
        site.sleep(30_000).await;
        let leader = site.status(1, GroupId(site.is_sharded.into())).await.unwrap().leader.unwrap();
        // A slow leader of the other data group would not respond to the write.
        for group in site.groups().skip(2) {
            let old = site.status(1, group).await.unwrap().leader.unwrap();
            if old == leader {
                continue;
            }
            let transfer = site
                .call(old.0, async move |it| it.replicas()[&group].transfer_leadership(Some(leader)).await);
            transfer.await.unwrap().unwrap();
        }
        site.sleep(1000).await;
        let followers = ALL.into_iter().filter(|id| NodeId(*id) != leader);
        for (id, time) in followers.zip([50, 60].map(Duration::from_secs)) {
            site.tasks(id).set_work_time(time..=time);
        }
        assert!(site.write(leader.0, 0).await && site.write(leader.0, 1).await);
        site.sleep(1000).await;
        ALL.iter().for_each(|id| site.tasks(*id).set_work_time(Duration::ZERO..=Duration::ZERO));
        site.sleep(40_000).await;
        assert!(!site.health().await.is_healthy());
        site.sleep(60_000).await;
        assert!(site.data().await.iter().all(|members| *members == ALL));
        assert_eq!(site.voters().await, ALL);
        site.await_health().await;
    });
}
