//! Empty nodes form no second cluster, and stray nodes stop no cluster that has data.

use std::time::Duration;

use raft_actor::{
    GroupId, MembershipChange, NodeId, entry::LogWrite, node::recovery::ClusterRecovery, storage::LogStorage,
    types::LogIndex,
};
use raft_actor_testkit::memory::{MemoryLog, MemorySnapshots};

use super::site::{CounterSite, plain, plain_and_sharded, sharded};

const ALL: &[u64] = &[1, 2, 3];

async fn grow(site: &CounterSite) {
    site.add(2).await;
    site.add(3).await;
    site.assert_serve(ALL).await;
}

#[test]
fn an_empty_quorum_forms_no_cluster_even_after_the_evidence_is_gone() {
    plain_and_sharded(ALL, async |site| {
        let volumes = site.unmount(&[2, 3]);
        site.start(&[2, 3]).await;
        site.assert_refuse(&[2, 3]).await;
        assert_eq!(site.refusal(1).await, "");
        site.stop(&[1]);
        site.start(&[2, 3]).await;
        site.assert_refuse(&[2, 3]).await;
        site.mount(volumes).await;
        site.assert_serve(&[2, 3]).await;
    });
}

#[test]
fn an_empty_quorum_waits_for_a_slow_survivor() {
    plain(ALL, async |site| {
        site.unmount(&[2, 3]);
        for id in [2, 3] {
            site.network.slow(NodeId(1), NodeId(id), Duration::from_millis(1200));
        }
        site.start(&[2, 3]).await;
        assert!(!site.write(2, 0).await);
        site.assert_refuse(&[2, 3]).await;
    });
}

#[test]
fn the_evidence_reaches_empty_nodes_at_new_addresses() {
    plain_and_sharded(ALL, async |site| {
        site.unmount(&[2, 3]);
        site.move_nodes(&[2, 3], ALL).await;
        site.assert_refuse(&[2, 3]).await;
    });
}

#[test]
fn a_second_cluster_without_writes_retires_when_the_survivor_returns() {
    plain(ALL, async |site| {
        site.stop(&[1]);
        site.unmount(&[2, 3]);
        site.start(&[2, 3]).await;
        site.sleep(5000).await;
        assert!(site.status(2, GroupId(0)).await.unwrap().leader.is_some(), "there is no evidence yet");
        site.start(&[1]).await;
        site.assert_refuse(&[2, 3]).await;
    });
}

#[test]
fn the_wiped_first_node_of_a_grown_cluster_does_not_serve() {
    plain_and_sharded(&[1], async |site| {
        grow(&site).await;
        site.unmount(&[1]);
        site.start(&[1]).await;
        assert!(!site.write(1, 0).await);
        site.assert_refuse(&[1]).await;
        site.stop(&[1]);
        let mut log = site.volume(1).log();
        assert!(ClusterRecovery::inspect(&mut log, None).await.is_err(), "there is nothing to recover");
        site.remove(1).await;
        site.add(1).await;
        site.assert_serve(ALL).await;
    });
}

#[test]
fn a_wiped_first_node_that_has_served_alone_retires_and_never_mixes_its_log() {
    plain_and_sharded(&[1], async |site| {
        grow(&site).await;
        // No leader of this group will contact node 1.
        for group in site.groups().filter(|group| group.0 == 1) {
            site.change(group, MembershipChange::new().remove(NodeId(1)), |it| !it.contains(NodeId(1))).await;
        }
        site.sleep(2000).await;
        site.stop(&[2, 3]);
        site.unmount(&[1]);
        site.start(&[1]).await;
        site.sleep(3000).await;
        assert_eq!(site.call(1, |it| it.write(0)).await, Some(Ok(1)), "there is no evidence yet");
        site.start(&[2, 3]).await;
        site.assert_refuse(&[1]).await;
        site.remove(1).await;
        site.start(&[1]).await;
        let add = MembershipChange::new().add_learner(NodeId(1), site.address(1));
        site.change(GroupId(0), add, |it| it.contains(NodeId(1))).await;
        site.assert_refuse(&[1]).await;
        site.assert_serve(&[2, 3]).await;
    });
}

#[test]
fn a_repaired_node_returns_although_its_log_ends_before_the_cluster_grew() {
    plain_and_sharded(&[1], async |site| {
        grow(&site).await;
        site.machine(2).join = false;
        for (id, lost_from) in [(1, 3), (1, 1), (1, 2), (1, 4), (1, 5), (2, 5)] {
            site.stop(&[id]);
            for group in site.groups() {
                let (mut log, snapshots) = site.volume(id).replica(group);
                let state = log.state();
                let (hard_state, truncate_from) = (state.hard_state.fenced(), Some(LogIndex(lost_from)));
                // A log that has lost its start has also lost the record of its compaction.
                if state.purged().index >= LogIndex(lost_from) {
                    log = MemoryLog::new().with_incarnation(state.incarnation);
                    site.volume(id).insert(group, log.clone(), snapshots);
                }
                log.write(&[LogWrite { hard_state, truncate_from, ..LogWrite::default() }]).await.unwrap();
            }
            site.start(&[id]).await;
            site.sleep(5000).await;
            assert!(
                site.can_lose_one().await,
                "node {id} from entry {lost_from}: {}",
                site.refusal(id).await
            );
        }
        site.assert_serve(ALL).await;
    });
}

#[test]
fn a_repaired_node_whose_log_ends_before_its_first_command_is_not_mistaken_for_an_empty_one() {
    plain(ALL, async |site| {
        site.sleep(1000).await;
        site.stop(ALL);
        let mut log = site.volume(1).log();
        let (hard_state, truncate_from) = (log.state().hard_state.fenced(), Some(LogIndex(3)));
        log.write(&[LogWrite { hard_state, truncate_from, ..LogWrite::default() }]).await.unwrap();
        site.start(&[1]).await;
        site.sleep(1000).await;
        assert_eq!(site.refusal(1).await, "");
    });
}

#[test]
fn a_restored_node_whose_log_a_repair_has_emptied_starts_with_its_usual_settings() {
    plain(ALL, async |site| {
        site.reset(ALL, ALL, Some(&site.back_up(1).await));
        site.start(ALL).await;
        site.assert_serve(ALL).await;
        site.stop(&[3]);
        let state = site.volume(3).log().state();
        let mut log = MemoryLog::new().with_incarnation(state.incarnation);
        log.write(&[LogWrite { hard_state: state.hard_state.fenced(), ..LogWrite::default() }])
            .await
            .unwrap();
        site.volume(3).insert(GroupId(0), log, MemorySnapshots::new());
        site.start(&[3]).await;
        site.assert_serve(ALL).await;
    });
}

#[test]
fn a_longer_member_list_forms_no_second_cluster() {
    for (old, new) in [(&[1][..], &[2, 3][..]), (ALL, &[4, 5, 6, 7])] {
        for restarts_old in [false, true] {
            plain_and_sharded(old, async |site| {
                let all = [old, new].concat();
                site.list(&all, &all);
                site.start(if restarts_old { &all } else { new }).await;
                assert!(!site.write(new[0], 0).await);
                site.assert_refuse(new).await;
                site.assert_serve(old).await;
                assert_eq!(site.refusal(1).await, "");
            });
        }
    }
}

#[test]
fn with_join_no_cluster_forms_even_without_evidence() {
    plain_and_sharded(ALL, async |site| {
        for id in [2, 3] {
            site.machine(id).join = true;
        }
        let volumes = site.unmount(ALL);
        site.start(ALL).await;
        site.sleep(5000).await;
        assert!(!site.write(1, 0).await);
        site.machine(1).join = true;
        site.mount(volumes).await;
        site.assert_serve(ALL).await;
    });
}

#[test]
fn empty_replicas_do_not_create_a_data_group_again() {
    for emptied in [&[2, 3], ALL] {
        sharded(ALL, async |site| {
            let volumes = site.unmount(emptied);
            let mut incomplete = volumes.clone();
            incomplete.values_mut().for_each(|volume| drop(volume.remove(&GroupId(1))));
            site.mount(incomplete).await;
            site.sleep(5000).await;
            assert!(!site.write(2, 0).await && site.write(2, 1).await);
            site.mount(volumes).await;
            site.assert_serve(ALL).await;
        });
    }
}

#[test]
fn a_restore_on_one_node_keeps_the_others_from_serving_an_empty_store() {
    plain(ALL, async |site| {
        let backup = site.back_up(1).await;
        site.reset(&[1], ALL, Some(&backup));
        site.reset(&[2, 3], ALL, None);
        site.start(ALL).await;
        site.assert_refuse(&[2, 3]).await;
        assert!(site.refusal(2).await.contains("the same backup"));
        site.reset(&[2, 3], ALL, Some(&backup));
        site.start(&[2, 3]).await;
        site.assert_serve(ALL).await;
    });
}

#[test]
fn a_restored_cluster_ignores_an_old_node_and_is_not_restored_twice() {
    plain(ALL, async |site| {
        let backup = site.back_up(1).await;
        site.reset(&[1, 2], ALL, Some(&backup));
        site.start(&[1, 2]).await;
        site.assert_serve(&[1, 2]).await;
        site.sleep(3000).await;
        assert_eq!(site.refusal(1).await + &site.refusal(2).await, "");
        site.reset(&[3], ALL, Some(&backup));
        site.start(&[3]).await;
        site.assert_serve(ALL).await;
        site.sleep(1000).await;
        site.unmount(&[2, 3]);
        site.start(&[2, 3]).await;
        site.assert_refuse(&[2, 3]).await;
    });
}

#[test]
fn a_recovered_cluster_ignores_the_old_quorum_and_stops_an_empty_one() {
    plain(ALL, async |site| {
        site.stop(&[1]);
        let (mut log, snapshots) = site.volume(1).replica(GroupId(0));
        let survivor = ClusterRecovery::inspect(&mut log, Some(&snapshots)).await.unwrap();
        survivor.with_unix_time(site.runtime.unix_time()).force_new_cluster(NodeId(1)).await.unwrap();
        site.start(&[1]).await;
        site.sleep(5000).await;
        site.assert_serve(&[1]).await;
        assert_eq!(site.refusal(1).await, "");
        site.unmount(&[2, 3]);
        site.start(&[2, 3]).await;
        site.assert_refuse(&[2, 3]).await;
    });
}

#[test]
fn a_node_of_an_earlier_cluster_does_not_stop_one_with_data() {
    for members in [ALL, &[1]] {
        plain_and_sharded(ALL, async |site| {
            let (old, running) = (site.unmount(&[3]), &members[..members.len().min(2)]);
            site.reset(&[1, 2], members, None);
            site.acknowledged.take();
            site.start(running).await;
            site.assert_serve(running).await;
            site.mount(old).await;
            site.sleep(5000).await;
            site.start(running).await;
            site.assert_serve(running).await;
            assert_eq!(site.refusal(1).await, "");
        });
    }
}

#[test]
fn a_second_cluster_without_writes_hears_a_survivor_that_has_joined_later() {
    plain(ALL, async |site| {
        site.add(4).await;
        site.remove(3).await;
        site.stop(&[3, 4]);
        site.unmount(&[1, 2]);
        site.start(&[1, 2]).await;
        site.sleep(5000).await;
        site.start(&[4]).await;
        site.assert_refuse(&[1, 2]).await;
    });
}

#[test]
fn with_join_a_cluster_without_writes_ignores_a_stray_node() {
    plain(ALL, async |site| {
        site.add(4).await;
        site.stop(&[4]);
        site.reset(ALL, ALL, None);
        site.acknowledged.take();
        site.start(ALL).await;
        site.sleep(3000).await;
        ALL.iter().for_each(|id| site.machine(*id).join = true);
        site.start(&[1, 2, 3, 4]).await;
        site.sleep(3000).await;
        site.assert_serve(ALL).await;
    });
}

#[test]
fn a_restore_survives_one_wrong_member_list_and_a_later_join() {
    plain(ALL, async |site| {
        site.reset(ALL, ALL, Some(&site.back_up(1).await));
        site.list(&[3], &[1, 2, 3, 4]);
        site.start(ALL).await;
        site.assert_serve(&[1, 2]).await;
        site.assert_refuse(&[3]).await;
        site.machine(1).join = true;
        site.start(&[1]).await;
        site.assert_serve(&[1, 2]).await;
    });
}

#[test]
fn removed_initial_members_do_not_form_the_cluster_again() {
    plain_and_sharded(ALL, async |site| {
        site.remove(2).await;
        site.remove(3).await;
        site.sleep(2000).await;
        site.unmount(&[2, 3]);
        site.start(&[2, 3]).await;
        site.assert_refuse(&[2, 3]).await;
        site.assert_serve(&[1]).await;
    });
}
