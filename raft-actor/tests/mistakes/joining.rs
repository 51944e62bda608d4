//! With `self_repair`, an empty node with evidence of its cluster asks to join, although `join` is off.

use std::time::Duration;

use raft_actor::{GroupId, NodeId, internal::host::Admission};
use raft_actor_testkit::internal::site::Process;

use super::site::{CounterSite, plain, plain_and_sharded};

const ALL: [u64; 3] = [1, 2, 3];
const MAIN: GroupId = GroupId(0);

impl CounterSite {
    pub(super) async fn let_nodes_ask(&self) {
        self.change_machines(|machine| machine.asks_to_join = true);
        self.turn_self_repair_on().await;
    }
}

#[test]
fn a_new_id_becomes_a_learner_whether_or_not_the_members_list_it() {
    plain_and_sharded(&ALL, async |site| {
        site.list(&[1, 2, 3, 4], &[1, 2, 3, 4]);
        site.list(&[5], &[1, 2, 3, 4, 5]);
        site.let_nodes_ask().await;
        site.start(&[4, 5]).await;
        site.assert_serve(&[4, 5]).await;
        assert_eq!(site.members(1, MAIN).await.learners(), [4, 5].map(NodeId).into());
    });
}

#[test]
fn an_old_id_heals_at_a_new_address_only_after_it_has_asked() {
    plain_and_sharded(&ALL, async |site| {
        site.turn_self_repair_on().await;
        let before = site.members(1, MAIN).await;
        site.unmount(&[3]);
        site.move_nodes(&[3], &ALL).await;
        site.sleep(20_000).await;
        assert_eq!(site.members(1, MAIN).await, before);

        site.unmount(&[3]);
        site.machine(3).asks_to_join = true;
        site.start(&[3]).await;
        site.await_health().await;
        assert!(site.can_lose_one().await);
        site.assert_serve(&ALL).await;
    });
}

#[test]
fn a_removed_node_stays_out_with_and_without_its_data() {
    plain_and_sharded(&[1, 2, 3, 4], async |site| {
        site.let_nodes_ask().await;
        site.remove(4).await;
        for _ in 0..2 {
            site.start(&[4]).await;
            site.sleep(15_000).await;
            assert!(!site.members(1, MAIN).await.contains(NodeId(4)));
            site.unmount(&[4]);
        }
    });
}

#[test]
fn a_witness_is_admitted_only_in_the_place_of_a_witness() {
    plain(&ALL, async |site| {
        site.turn_self_repair_on().await;
        let ask = |id| site.call(1, async move |it| it.host().admit(NodeId(id), "new", true).await);
        site.stop(&[3]);
        let witness = raft_actor::MembershipChange::new().add_witness(NodeId(5), "old");
        site.change(MAIN, witness, |it| it.contains(NodeId(5))).await;
        for id in [3, 4] {
            assert!(matches!(ask(id).await, Some(Admission::NotYet(cause)) if cause.contains("--witness")));
        }
        assert_eq!(ask(5).await, Some(Admission::Member));
    });
}

#[test]
fn a_wiped_founder_with_the_start_of_the_log_accepts_its_leader_and_never_leads_alone() {
    for restarts in [false, true] {
        plain(&[1], async |site| {
            // The first snapshot has only node 1, and no disk is recorded in it.
            site.reset(&[1], &[1], Some(&site.back_up(1).await));
            site.start(&[1]).await;
            site.assert_serve(&[1]).await;
            site.machine(1).restore = None;
            site.add(2).await;
            site.add(3).await;
            site.let_nodes_ask().await;
            site.unmount(&[1]);
            site.assert_serve(&[2, 3]).await;
            site.machine(1).join = true;
            site.network.delay(Duration::from_millis(10)..=Duration::from_millis(10));
            site.start(&[1]).await;
            let log = site.volume(1).log();
            while log.state().last().index.0 == 0 {
                site.sleep(1).await;
            }
            if restarts {
                site.stop(&ALL);
                site.machine(1).join = false;
                site.start(&[1]).await;
                site.sleep(4000).await;
                assert!(!site.write(1, 0).await);
                site.start(&[2, 3]).await;
            } else {
                let accepts_leader = async |process| {
                    let Process::Plain(node) = process else { unreachable!() };
                    let status = node.status().await;
                    assert_eq!(status.membership.nodes().count(), 1);
                    node.accepts_peer(status.leader.unwrap())
                };
                assert_eq!(site.call(1, accepts_leader).await, Some(true));
            }
            site.await_health().await;
            site.assert_serve(&ALL).await;
        });
    }
}
