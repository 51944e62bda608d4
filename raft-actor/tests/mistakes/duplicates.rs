//! Two processes have one node id. The recorded disk keeps its connections and its address.

use std::{rc::Rc, sync::Arc};

use raft_actor::{
    GroupId, MembershipChange, NodeId, internal::host::HostBuilder, message::Envelope, transport::Inbox,
};

use super::site::{CounterSite, plain_and_sharded};

const ALL: [u64; 3] = [1, 2, 3];
const ID: NodeId = NodeId(3);
/// Further machines with that id.
const SECOND: u64 = 7;
const THIRD: u64 = 8;

async fn start_empty(site: &CounterSite, machine: u64, join: bool) {
    site.machine(machine).id = ID;
    site.reset(&[machine], &[1, 2, machine], None);
    site.machine(machine).join = join;
    site.start(&[machine]).await;
}

/// Replaces machine 3 while it is cut off, and keeps it running.
async fn replace(site: &CounterSite, self_repair: bool) {
    if self_repair {
        site.let_nodes_ask().await;
    }
    [1, 2].into_iter().for_each(|other| site.network.partition(ID, NodeId(other)));
    site.sleep(3000).await;
    if self_repair {
        return start_empty(site, SECOND, true).await;
    }
    site.remove(3).await;
    start_empty(site, SECOND, true).await;
    for group in site.groups() {
        let add = MembershipChange::new().add_learner(ID, site.address(SECOND)).promote_when_ready(ID);
        site.change(group, add, |it| it.is_voter(ID)).await;
    }
}

async fn assert_member(site: &CounterSite, machine: u64) {
    let health = site.health_of(&[1, 2, machine]).await;
    assert!(health.is_healthy() && health.can_lose_a_node(), "{}", site.describe().await);
    for group in site.groups() {
        assert_eq!(site.status(machine, group).await.unwrap().refusal, None, "group {group}");
        for peer in [1, 2] {
            let status = site.status(peer, group).await.unwrap();
            assert_eq!(status.addresses[&ID], site.address(machine), "group {group} of node {peer}");
            assert_eq!(status.membership.address(ID), Some(&*site.address(machine)), "group {group}");
        }
    }
    site.assert_serve(&[machine]).await;
}

/// Restarts the member, for longer than a repair waits, and some of its peers in the meantime.
async fn assert_stays_member(site: &CounterSite, machine: u64, restarted: &[u64]) {
    site.stop(&[machine]);
    site.start(restarted).await;
    site.sleep(10_000).await;
    site.start(&[machine]).await;
    site.sleep(5000).await;
    assert_member(site, machine).await;
}

/// An inbox that does not report its disk, like that of an older release.
struct Unreported(Arc<dyn Inbox>);

impl Inbox for Unreported {
    fn deliver(&self, batch: Vec<Envelope>) {
        self.0.deliver(batch);
    }
}

fn hide_disk(host: HostBuilder) -> HostBuilder {
    let listen = host.listen;
    HostBuilder { listen: Box::new(|inbox| listen(Arc::new(Unreported(inbox)))), ..host }
}

#[test]
fn a_replaced_machine_does_not_displace_its_successor() {
    for (self_repair, reports_disk) in [(true, true), (false, true), (true, false)] {
        plain_and_sharded(&ALL, async |site| {
            if !reports_disk {
                site.machine(3).adapt = Some(Rc::new(hide_disk));
            }
            replace(&site, self_repair).await;
            site.sleep(35_000).await;
            site.move_leader_to(1).await;
            site.network.heal();
            site.sleep(5000).await;
            assert_member(&site, SECOND).await;
            assert!(site.refusal(3).await.contains("only stop the rejected one"));
            assert_stays_member(&site, SECOND, &[]).await;
            // The settings of the peers still name the old machine.
            assert_stays_member(&site, SECOND, &[1, 2]).await;
            site.start(&[3]).await;
            site.sleep(5000).await;
            assert!(site.refusal(3).await.contains("only stop the rejected one"));
            site.stop(&[1]);
            site.assert_serve(&[2, SECOND]).await;
        });
    }
}

#[test]
fn a_replaced_machine_does_not_cost_its_successor_the_leadership() {
    plain_and_sharded(&ALL, async |site| {
        replace(&site, false).await;
        site.sleep(3000).await;
        site.move_leader_to(3).await;
        let term = site.status(SECOND, GroupId(0)).await.unwrap().term;
        site.network.heal();
        site.sleep(10_000).await;
        assert_eq!(site.status(SECOND, GroupId(0)).await.unwrap().term, term);
    });
}

/// The log still has the old address, and the data groups still have the old disk.
#[test]
fn a_repair_ends_although_the_old_machine_returns_in_the_middle() {
    plain_and_sharded(&ALL, async |site| {
        replace(&site, true).await;
        let new = site.status(SECOND, GroupId(0)).await.unwrap().incarnation;
        while site.members(1, GroupId(0)).await.incarnation(ID) != new {
            site.sleep(10).await;
        }
        site.network.heal();
        site.sleep(40_000).await;
        assert_member(&site, SECOND).await;
    });
}

#[test]
fn an_empty_process_does_not_replace_a_member_that_restarts() {
    for (self_repair, join) in [(true, true), (true, false), (false, false)] {
        plain_and_sharded(&ALL, async |site| {
            if self_repair {
                site.let_nodes_ask().await;
            }
            start_empty(&site, SECOND, join).await;
            site.sleep(5000).await;
            assert_member(&site, 3).await;
            assert_stays_member(&site, 3, &[1]).await;
            assert!(!site.write(SECOND, 0).await);
        });
    }
}

#[test]
fn an_emptied_machine_is_not_repaired_at_the_address_that_the_member_has_left() {
    plain_and_sharded(&ALL, async |site| {
        replace(&site, true).await;
        site.sleep(35_000).await;
        site.unmount(&[3]);
        site.network.heal();
        site.start(&[1, 2]).await;
        site.await_health().await;
        start_empty(&site, 3, false).await;
        site.sleep(5000).await;
        assert_stays_member(&site, SECOND, &[]).await;
    });
}

#[test]
fn a_replaced_machine_does_not_block_the_next_repair() {
    plain_and_sharded(&ALL, async |site| {
        replace(&site, true).await;
        site.sleep(35_000).await;
        site.network.heal();
        site.stop(&[SECOND]);
        site.start(&[1, 2]).await;
        site.sleep(5000).await;
        start_empty(&site, THIRD, false).await;
        site.sleep(45_000).await;
        assert_member(&site, THIRD).await;
    });
}

#[test]
fn an_empty_node_reaches_its_leader_although_its_settings_name_the_replaced_machine() {
    plain_and_sharded(&ALL, async |site| {
        replace(&site, true).await;
        site.sleep(35_000).await;
        site.move_leader_to(3).await;
        site.network.heal();
        site.unmount(&[2]);
        site.start(&[2]).await;
        site.sleep(35_000).await;
        site.assert_serve(&[2]).await;
    });
}

#[test]
fn a_successor_heals_even_if_it_asks_just_before_the_member_fails() {
    plain_and_sharded(&ALL, async |site| {
        site.let_nodes_ask().await;
        site.move_leader_to(1).await;
        start_empty(&site, SECOND, true).await;
        site.sleep(500).await;
        site.stop(&[3]);
        site.sleep(35_000).await;
        assert_member(&site, SECOND).await;
    });
}

#[test]
fn two_successors_find_each_other_although_they_know_only_the_old_addresses() {
    const OTHER: NodeId = NodeId(4);
    for old_ones_continue in [false, true] {
        plain_and_sharded(&[1, 2, 3, 4, 5], async |site| {
            site.let_nodes_ask().await;
            site.stop(&[3, 4]);
            (site.machine(SECOND).id, site.machine(THIRD).id) = (ID, OTHER);
            for (machine, members) in [(SECOND, [1, 2, SECOND, 4, 5]), (THIRD, [1, 2, 3, THIRD, 5])] {
                site.reset(&[machine], &members, None);
                site.machine(machine).join = true;
            }
            site.start(&[SECOND, THIRD]).await;
            site.assert_serve(&[SECOND, THIRD]).await;
            site.sleep(2000).await;
            if old_ones_continue {
                site.start(&[3, 4]).await;
            }
            site.sleep(40_000).await;
            for group in site.groups() {
                let members = site.members(1, group).await;
                assert_eq!(members.address(ID), Some(&*site.address(SECOND)), "group {group}");
                assert_eq!(members.address(OTHER), Some(&*site.address(THIRD)), "group {group}");
            }
            site.stop(&[1, 2]);
            site.assert_serve(&[SECOND, THIRD, 5]).await;
        });
    }
}

/// The settings of the follower name the first old machine, and its log names the second one.
#[test]
fn two_old_machines_with_the_id_of_the_leader_do_not_cut_a_follower_off() {
    plain_and_sharded(&ALL, async |site| {
        replace(&site, true).await;
        site.sleep(35_000).await;
        site.stop(&[3, SECOND]);
        start_empty(&site, THIRD, true).await;
        site.assert_serve(&[THIRD]).await;
        site.await_health().await;
        site.move_leader_to(3).await;
        assert_eq!(site.members(1, GroupId(0)).await.address(ID), Some(&*site.address(SECOND)));
        site.network.heal();
        site.start(&[3, SECOND, 1]).await;
        site.assert_serve(&[1]).await;
    });
}
