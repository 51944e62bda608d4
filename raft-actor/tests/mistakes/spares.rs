//! With `self_repair`, new nodes join by themselves. With `voters`, they replace dead voters.

use std::time::Duration;

use futures_util::FutureExt;
use raft_actor::{
    GroupId, MembershipChange, NodeId,
    events::EventKind,
    membership::{ChangeError, MembershipError},
};
use raft_actor_testkit::internal::site::Process;

use super::{
    counters::Counters,
    site::{CounterSite, plain, plain_and_sharded},
};

const ALL: [u64; 3] = [1, 2, 3];
const MAIN: GroupId = GroupId(0);

impl CounterSite {
    pub(super) async fn want_voters(&self, voters: u64) {
        self.configure(|config| config.voters = voters);
        self.turn_self_repair_on().await;
    }

    /// Starts an empty node, and passes its request on through another node, as the HTTP server does.
    pub(super) async fn ask_to_join(&self, id: u64, through: u64) -> Result<(), ChangeError> {
        self.unmount(&[id]);
        self.machine(id).join = true;
        self.list(&[id], &[id, through]);
        self.start(&[id]).await;
        let change = MembershipChange::join(NodeId(id), &self.address(id));
        let ask = self.call(through, async |it| it.replicas()[&MAIN].change_membership(change).await);
        let result = ask.await.unwrap().map(drop);
        self.sleep(3000).await;
        result
    }

    pub(super) async fn voters(&self) -> Vec<u64> {
        self.members(self.leader().await, MAIN).await.voters().iter().map(|node| node.0).collect()
    }

    pub(super) async fn move_leader_to(&self, id: u64) {
        while self.leader().await != id {
            let transfer = async move |it: Process<Counters>| {
                it.replicas()[&MAIN].transfer_leadership(Some(NodeId(id))).await
            };
            self.call(self.leader().await, transfer).await;
            self.sleep(500).await;
        }
    }
}

#[test]
fn a_spare_replaces_a_dead_voter_in_one_change() {
    plain_and_sharded(&ALL, async |site| {
        site.want_voters(3).await;
        site.move_leader_to(1).await;
        site.ask_to_join(4, 2).await.unwrap();
        assert_eq!(site.health().await.groups[&MAIN].spares, [NodeId(4)].into());
        let mut events = site.call(1, async |it| it.replicas()[&MAIN].events(1000)).await.unwrap();
        site.stop(&[3]);
        site.sleep(19_000).await;
        assert_eq!(site.voters().await, ALL);
        site.sleep(2000).await;
        assert_eq!(site.voters().await, [1, 2, 4]);

        let (mut sizes, mut actions) = (Vec::new(), Vec::new());
        while let Some(Some(event)) = tokio::task::unconstrained(events.next()).now_or_never() {
            match event.change {
                EventKind::MembershipChanged { membership, .. } => sizes.push(membership.voters().len()),
                EventKind::SelfRepair { action } => actions.push(action),
                _ => {}
            }
        }
        assert!(sizes.len() >= 2 && sizes.iter().all(|size| *size == 3), "{sizes:?}");
        assert_eq!(actions[0], "replaces node 3 with node 4, because it has been silent for 20 s");
        site.await_data_on([1, 2, 4]).await;
        site.assert_serve(&[1, 2, 4]).await;
    });
}

#[test]
fn a_replaced_voter_gets_its_vote_and_its_data_back() {
    plain_and_sharded(&ALL, async |site| {
        site.want_voters(3).await;
        site.ask_to_join(4, 2).await.unwrap();
        for has_lost_disk in [false, true] {
            site.stop(&[3]);
            site.sleep(25_000).await;
            assert_eq!(site.voters().await, [1, 2, 4]);
            site.await_data_on([1, 2, 4]).await;
            // The claim outlasts the leader, and nobody waits for it.
            site.start(&[1, 2, 4]).await;
            site.await_health().await;
            let main = site.health().await.groups.remove(&MAIN).unwrap();
            assert!(main.stand_ins.is_empty() && main.lent_data.is_empty(), "{main:?}");
            if has_lost_disk {
                site.unmount(&[3]);
            }
            site.start(&[3]).await;
            site.sleep(15_000).await;
            assert_eq!(site.voters().await, ALL);
            site.await_data_on(ALL).await;
            site.assert_serve(&[1, 2, 3, 4]).await;
        }
    });
}

#[test]
fn a_dead_voter_keeps_its_vote_until_there_is_a_spare_that_works() {
    plain(&ALL, async |site| {
        site.want_voters(3).await;
        site.ask_to_join(4, 1).await.unwrap();
        site.ask_to_join(5, 1).await.unwrap();
        let reads_only = MembershipChange::new().set_priority(NodeId(4), 0);
        site.change(MAIN, reads_only, |it| it.priority(NodeId(4)) == 0).await;
        site.sleep(1000).await;
        site.stop(&[3, 5]);
        site.sleep(60_000).await;
        assert_eq!(site.voters().await, ALL);
        site.start(&[5]).await;
        site.sleep(2000).await;
        assert_eq!(site.voters().await, [1, 2, 5]);
        assert!(site.can_lose_one().await);
    });
}

#[test]
fn a_new_leader_measures_the_silence_again() {
    plain(&ALL, async |site| {
        site.want_voters(3).await;
        site.move_leader_to(1).await;
        site.ask_to_join(4, 1).await.unwrap();
        site.stop(&[3]);
        site.sleep(15_000).await;
        site.move_leader_to(2).await;
        site.sleep(15_000).await;
        assert_eq!(site.voters().await, ALL);
        site.sleep(10_000).await;
        assert_eq!(site.voters().await, [1, 2, 4]);
    });
}

#[test]
fn a_cluster_grows_by_two_voters_and_never_beside_a_silent_one() {
    plain(&[1], async |site| {
        site.machine(1).join = true;
        site.want_voters(1).await;
        site.configure(|config| config.voters = 5);
        site.start(&[1]).await;
        site.assert_serve(&[1]).await;
        site.ask_to_join(2, 1).await.unwrap();
        assert_eq!(site.voters().await, [1]);
        site.ask_to_join(3, 2).await.unwrap();
        assert_eq!(site.voters().await, ALL);
        site.stop(&[3]);
        for id in [4, 5, 6] {
            site.ask_to_join(id, 1).await.unwrap();
        }
        assert_eq!(site.voters().await, ALL);
        site.start(&[3]).await;
        site.sleep(2000).await;
        assert_eq!(site.voters().await, [1, 2, 3, 4, 5]);
        site.assert_serve(&[1, 2, 3, 4, 5, 6]).await;
    });
}

#[test]
fn a_voter_in_repair_keeps_its_place_unless_it_dies() {
    plain(&ALL, async |site| {
        (1..=4).for_each(|id| site.machine(id).config.voter_timeout = Duration::from_secs(2));
        site.want_voters(3).await;
        site.move_leader_to(1).await;
        site.ask_to_join(4, 1).await.unwrap();
        site.unmount(&[3]);
        site.start(&[3]).await;
        site.await_health().await;
        assert_eq!(site.voters().await, ALL);

        site.unmount(&[3]);
        site.start(&[3]).await;
        let mut events = site.call(1, async |it| it.replicas()[&MAIN].events(1000)).await.unwrap();
        while !matches!(events.next().await.unwrap().change, EventKind::SelfRepair { .. }) {}
        site.stop(&[3]);
        site.await_health().await;
        site.start(&[3]).await;
        site.assert_serve(&[3]).await;
        assert_eq!(site.voters().await, [1, 2, 4]);
    });
}

#[test]
fn a_removed_node_cannot_join_with_an_empty_disk_until_an_operator_adds_it() {
    plain_and_sharded(&[1, 2, 3, 4], async |site| {
        site.turn_self_repair_on().await;
        site.remove(4).await;
        site.start(&ALL).await;
        site.await_health().await;
        assert_eq!(site.ask_to_join(4, 1).await, Err(MembershipError::Removed(NodeId(4)).into()));
        let recovered = site.members(1, MAIN).await.only(NodeId(1)).unwrap();
        assert_eq!(*recovered.removed(), [NodeId(4)].into());
        site.add(4).await;
        assert_eq!(site.members(4, MAIN).await.removed().len(), 0);
    });
}

#[test]
fn a_request_to_join_needs_self_repair_and_changes_no_member() {
    plain(&ALL, async |site| {
        assert_eq!(site.ask_to_join(4, 1).await, Err(MembershipError::NotAMember(NodeId(4)).into()));
        site.stop(&[4]);
        site.turn_self_repair_on().await;
        let add =
            MembershipChange::new().add_learner(NodeId(4), site.address(4)).promote_when_ready(NodeId(4));
        site.change(MAIN, add, |it| it.contains(NodeId(4))).await;
        site.ask_to_join(4, 1).await.unwrap();
        assert_eq!(site.voters().await, [1, 2, 3, 4]);
        site.ask_to_join(5, 1).await.unwrap();
        site.assert_serve(&[5]).await;
        assert_eq!(site.voters().await, [1, 2, 3, 4], "without `voters`, a new node stays a learner");
    });
}

/// Node 1 has lost its disk, and starts before the others.
#[test]
fn a_second_cluster_admits_nobody_and_so_still_yields() {
    plain(&[1], async |site| {
        site.add(2).await;
        site.add(3).await;
        site.want_voters(3).await;
        site.stop(&ALL);
        site.unmount(&[1]);
        site.start(&[1]).await;
        site.sleep(3000).await;
        assert_eq!(site.ask_to_join(4, 1).await, Err(MembershipError::NotAMember(NodeId(4)).into()));
        site.start(&[2, 3]).await;
        site.assert_serve(&[2, 3]).await;
        site.sleep(3000).await;
        assert!(site.refusal(1).await.contains("has formed a second cluster"));
    });
}

#[test]
fn a_spare_replaces_an_empty_voter_that_keeps_crashing_before_its_repair() {
    plain(&ALL, async |site| {
        (1..=4).for_each(|id| site.machine(id).config.voter_timeout = Duration::from_secs(10));
        site.want_voters(3).await;
        site.move_leader_to(1).await;
        site.ask_to_join(4, 1).await.unwrap();
        site.unmount(&[3]);
        for _ in 0..4 {
            site.start(&[3]).await;
            site.sleep(2000).await;
            site.stop(&[3]);
            site.sleep(6000).await;
        }
        assert_eq!(site.voters().await, [1, 2, 4]);
    });
}
