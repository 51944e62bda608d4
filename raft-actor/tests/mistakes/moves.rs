//! With `self_repair`, the cluster records new addresses, but no route that only one node may have.

use raft_actor::{GroupId, MembershipChange, NodeId, membership::MembershipError};

use super::site::{CounterSite, plain_and_sharded};

const ALL: [u64; 3] = [1, 2, 3];

async fn assert_logged(site: &CounterSite, id: u64, address: &str) {
    for group in site.groups() {
        assert_eq!(site.members(1, group).await.address(NodeId(id)), Some(address), "group {group}");
    }
}

#[test]
fn the_log_follows_each_node_and_all_nodes_at_once() {
    plain_and_sharded(&ALL, async |site| {
        site.turn_self_repair_on().await;
        for moved in [&[3][..], &[1], &[2], &ALL] {
            site.move_nodes(moved, &ALL).await;
            site.sleep(30_000).await;
            for id in ALL {
                assert_logged(&site, id, &site.address(id)).await;
            }
            site.assert_serve(&ALL).await;
        }
    });
}

#[test]
fn two_nodes_that_move_at_once_find_each_other() {
    plain_and_sharded(&ALL, async |site| {
        site.turn_self_repair_on().await;
        for id in [2, 3] {
            let mut machine = site.machine(id);
            machine.address.push('x');
            machine.members.insert(NodeId(id), format!("host{id}x"));
        }
        site.start(&[2, 3]).await;
        site.sleep(30_000).await;
        assert_logged(&site, 2, "host2x").await;
        assert_logged(&site, 3, "host3x").await;
        site.stop(&[1]);
        site.assert_serve(&[2, 3]).await;
    });
}

#[test]
fn a_node_that_loses_its_disk_right_after_a_move_heals_without_delay() {
    const FIVE: [u64; 5] = [1, 2, 3, 4, 5];
    // The fault needs a relay between the loss and the repair.
    for pause in [2000, 5000, 8000] {
        plain_and_sharded(&FIVE, async |site| {
            site.let_nodes_ask().await;
            site.move_leader_to(1).await;
            site.move_nodes(&[3], &FIVE).await;
            site.sleep(pause).await;
            site.unmount(&[3]);
            site.start(&[3]).await;
            site.sleep(7000).await;
            let disk = site.status(3, GroupId(0)).await.unwrap().incarnation;
            assert_eq!(site.members(1, GroupId(0)).await.incarnation(NodeId(3)), disk);
        });
    }
}

#[test]
fn a_member_that_has_lost_its_disk_and_its_address_heals() {
    plain_and_sharded(&ALL, async |site| {
        site.turn_self_repair_on().await;
        site.stop(&[3]);
        site.assert_any_serves().await;
        // The writes do not wait for an election in group 0, and unlike a node, this test asks only once.
        site.sleep(2000).await;
        site.machine(3).address.push('x');
        site.ask_to_join(3, 1).await.unwrap();
        site.await_health().await;
        site.sleep(30_000).await;
        assert_logged(&site, 3, "host3x").await;
        assert!(site.can_lose_one().await);
    });
}

/// After a restart of the node, a peer can reach it at either address.
#[test]
fn a_logged_address_stays_while_it_works() {
    plain_and_sharded(&ALL, async |site| {
        site.turn_self_repair_on().await;
        let (node, alias) = (NodeId(3), "host3 via name");
        for group in site.groups() {
            let change = MembershipChange::new().set_address(node, alias);
            site.change(group, change, |it| it.address(node) == Some(alias)).await;
        }
        let mut uses_other = false;
        for pause in 0..8 {
            site.start(&ALL[..2]).await;
            site.stop(&[3]);
            site.sleep(1000 + 37 * pause).await;
            site.start(&[3]).await;
            site.sleep(15_000).await;
            let leader = site.status(site.leader().await, GroupId(0)).await.unwrap();
            uses_other |= leader.id != node && leader.addresses[&node] != alias;
            assert_logged(&site, 3, alias).await;
        }
        assert!(uses_other, "the leader has never used another address");
    });
}

#[test]
fn a_route_from_the_settings_of_another_node_is_not_recorded() {
    plain_and_sharded(&ALL, async |site| {
        site.turn_self_repair_on().await;
        site.stop(&ALL);
        site.machine(3).address.push('x');
        for id in [1, 2] {
            site.machine(id).members.insert(NodeId(3), "host3x via proxy".to_owned());
        }
        site.start(&ALL).await;
        site.sleep(30_000).await;
        site.assert_serve(&ALL).await;
        assert_logged(&site, 3, "host3").await;
    });
}

#[test]
fn a_logged_address_stays_while_one_member_needs_it() {
    plain_and_sharded(&ALL, async |site| {
        let (node, outer) = (NodeId(3), "host3 via gateway");
        site.machine(1).blocked = vec![outer.to_owned()];
        site.machine(2).blocked = vec!["host3".to_owned()];
        for group in site.groups() {
            let change = MembershipChange::new().set_address(node, outer);
            site.change(group, change, |it| it.address(node) == Some(outer)).await;
        }
        site.turn_self_repair_on().await;
        let before = site.status(1, GroupId(0)).await.unwrap().membership_log_id;
        for leader in ALL {
            site.move_leader_to(leader).await;
            site.sleep(25_000).await;
        }
        assert_logged(&site, 3, outer).await;
        assert_eq!(site.status(1, GroupId(0)).await.unwrap().membership_log_id, before);
    });
}

#[test]
fn a_node_with_the_id_of_a_working_member_is_refused_and_forgotten() {
    plain_and_sharded(&ALL, async |site| {
        site.turn_self_repair_on().await;
        let leader = site.leader().await;
        for id in ALL.map(NodeId) {
            let join = MembershipChange::join(id, "elsewhere");
            let ask = site.call(leader, async |it| it.replicas()[&GroupId(0)].change_membership(join).await);
            assert_eq!(ask.await.unwrap(), Err(MembershipError::AlreadyAMember(id).into()));
        }
        let other = leader % 3 + 1;
        site.unmount(&[other]);
        site.machine(other).address = "elsewhere".to_owned();
        site.machine(other).join = true;
        site.start(&[other]).await;
        site.sleep(10_000).await;
        assert_eq!(site.status(other, GroupId(0)).await.unwrap().leader, None);
    });
}
