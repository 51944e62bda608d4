//! Nodes restart at new addresses.

use raft_actor::NodeId;

use super::site::{CounterSite, plain_and_sharded};

const ALL: &[u64] = &[1, 2, 3];

async fn assert_found(site: &CounterSite) {
    site.assert_serve(ALL).await;
    site.sleep(2000).await;
    for (id, group) in ALL.iter().flat_map(|id| site.groups().map(|group| (*id, group))) {
        let addresses = site.status(id, group).await.unwrap().addresses;
        for peer in ALL.iter().filter(|peer| **peer != id) {
            assert_eq!(addresses[&NodeId(*peer)], site.address(*peer), "group {group} of node {id}");
        }
    }
}

#[test]
fn recording_one_new_address_keeps_the_others_in_use() {
    plain_and_sharded(ALL, async |site| {
        site.move_nodes(ALL, ALL).await;
        assert_found(&site).await;
        site.record_address(2).await;
        assert_found(&site).await;
        site.start(ALL).await;
        assert_found(&site).await;
    });
}

#[test]
fn any_nodes_of_a_grown_cluster_can_move() {
    plain_and_sharded(&[1], async |site| {
        site.add(2).await;
        site.add(3).await;
        for moved in [&[3][..], &[1], &[1, 2], ALL] {
            site.move_nodes(moved, ALL).await;
            assert_found(&site).await;
        }
    });
}

#[test]
fn a_recorded_address_works_although_all_settings_are_outdated() {
    plain_and_sharded(ALL, async |site| {
        site.stop(&[3]);
        site.machine(3).address.push('x');
        site.record_address(3).await;
        site.start(ALL).await;
        assert_found(&site).await;
    });
}

#[test]
fn a_node_that_has_only_the_log_finds_members_that_have_moved() {
    plain_and_sharded(&[1, 2], async |site| {
        site.move_nodes(&[1, 2], &[1, 2]).await;
        site.add(3).await;
        assert_found(&site).await;
    });
}
