//! Planned changes: nodes stop cleanly, machines replace each other, and groups change their size.

use std::{collections::BTreeSet, time::Duration};

use futures_util::future::{join, join_all};
use raft_actor::{
    Config, GroupId, MembershipChange, NodeId, ShutdownOutcome,
    membership::{ChangeError, MembershipError},
    node::recovery::ClusterRecovery,
};
use raft_actor_testkit::internal::site::Site;

use super::site::{CounterSite, plain, plain_and_sharded, sharded};

const ALL: [u64; 3] = [1, 2, 3];
const MAIN: GroupId = GroupId(0);

impl CounterSite {
    /// With the default timeout, no silence in these tests replaces a node.
    async fn start_spares(&self, spares: &[u64]) {
        self.configure(|config| config.voter_timeout = Duration::from_secs(600));
        self.want_voters(3).await;
        for id in spares {
            self.ask_to_join(*id, 1).await.unwrap();
        }
    }

    /// Stops a node cleanly, and returns how long that has taken.
    async fn shut_down(&self, id: u64) -> Duration {
        let began = self.runtime.now();
        assert_eq!(Site::stop(self, id).await, ShutdownOutcome::Clean);
        self.runtime.now().since(began)
    }

    /// Returns the members of each data group.
    pub(super) async fn data(&self) -> Vec<Vec<u64>> {
        let groups = self.health().await.groups.into_values().skip(1);
        groups.map(|group| group.members.nodes().map(|node| node.0).collect()).collect()
    }

    /// Also checks that no data group loses a voter, and that one at a time has an additional replica.
    pub(super) async fn await_data_on(&self, nodes: [u64; 3]) {
        for _ in 0..3000 {
            let (health, data) = (self.health().await, self.data().await);
            assert!(health.groups.values().all(|group| group.missing_voters == 0), "{health:?}");
            assert!(data.iter().filter(|members| members.len() > 3).count() <= 1, "{data:?}");
            if data.iter().all(|members| *members == nodes) && health.groups[&MAIN].successors.is_empty() {
                return;
            }
            self.sleep(20).await;
        }
        panic!("the data is on {:?}:{}", self.data().await, self.describe().await);
    }
}

#[test]
fn machines_replace_each_other_without_an_operator_or_a_timeout() {
    plain_and_sharded(&ALL, async |site| {
        site.start_spares(&[]).await;
        for old in 1..=4 {
            site.ask_to_join(old + 3, old + 1).await.unwrap();
            assert!(site.shut_down(old).await < Duration::from_secs(5));
            assert_eq!(site.voters().await, [old + 1, old + 2, old + 3]);
            site.assert_serve(&[old + 1, old + 2, old + 3]).await;
        }
        assert_eq!(site.health().await.is_healthy(), !site.is_sharded);
        site.sleep(599_000).await;
        site.await_data_on([5, 6, 7]).await;
        site.await_health().await;
    });
}

#[test]
fn a_rolling_restart_ends_with_the_same_voters_and_copies_no_shards() {
    for pause in [0, 3000] {
        plain_and_sharded(&ALL, async |site| {
            site.start_spares(&[4]).await;
            for id in [1, 2, 3, 4, 3, 1] {
                site.shut_down(id).await;
                assert!(!site.voters().await.contains(&id));
                site.sleep(pause).await;
                site.start(&[id]).await;
                site.assert_serve(&[id]).await;
                site.await_health().await;
            }
            site.sleep(2000).await;
            assert_eq!(site.voters().await, ALL);
            assert_eq!(site.volume(4).groups().len(), 1);
        });
    }
}

/// Returns the permutation of the nodes with this number.
fn order(nodes: u64, mut number: usize) -> Vec<u64> {
    let mut left = Vec::from_iter(1..=nodes);
    Vec::from_iter((1..=left.len()).rev().map(|count| {
        let place = number % count;
        number /= count;
        left.remove(place)
    }))
}

#[test]
fn a_cluster_that_stops_and_starts_in_any_order_returns_to_its_placement() {
    for (nodes, orders) in [(4, (0..24).step_by(1)), (5, (0..120).step_by(11))] {
        sharded(&ALL, async |site| {
            site.start_spares(&Vec::from_iter(4..=nodes)).await;
            for number in orders.clone() {
                let (stops, starts) = (order(nodes, number), order(nodes, number * 7 + 3));
                println!("stopping {stops:?}, and starting {starts:?}");
                for id in stops {
                    site.shut_down(id).await;
                }
                for id in starts {
                    site.start(&[id]).await;
                    site.sleep(number as u64 % 3 * 1000).await;
                }
                site.sleep(5000).await;
                site.await_data_on(ALL).await;
                site.await_health().await;
                site.assert_serve(&ALL).await;
                assert_eq!(site.voters().await, ALL);
            }
        });
    }
}

#[test]
fn a_node_that_returns_after_the_timeout_gets_its_vote_and_its_data_back() {
    sharded(&ALL, async |site| {
        site.start_spares(&[4]).await;
        site.shut_down(1).await;
        site.shut_down(2).await;
        site.start(&[2]).await;
        site.assert_serve(&[2]).await;
        assert_eq!(site.health().await.groups[&MAIN].lent_data, [(NodeId(1), NodeId(4))].into());
        site.sleep(610_000).await;
        assert_eq!((site.voters().await, site.data().await), (vec![2, 3, 4], vec![vec![2, 3, 4]; 2]));
        site.start(&[1]).await;
        site.sleep(10_000).await;
        assert_eq!((site.voters().await, site.data().await), (ALL.to_vec(), vec![ALL.to_vec(); 2]));
    });
}

#[test]
fn a_vote_returns_through_a_second_stand_in_and_after_the_timeout() {
    plain(&ALL, async |site| {
        site.start_spares(&[4, 5]).await;
        site.shut_down(1).await;
        site.shut_down(4).await;
        assert_eq!(site.voters().await, [2, 3, 5]);
        site.start(&[1, 4]).await;
        site.sleep(3000).await;
        assert_eq!(site.voters().await, ALL);

        site.shut_down(1).await;
        site.sleep(605_000).await;
        assert_eq!(site.voters().await, [2, 3, 4]);
        site.start(&[1]).await;
        site.sleep(3000).await;
        assert_eq!(site.voters().await, ALL);
    });
}

#[test]
fn a_vote_returns_from_a_dead_stand_in_even_to_a_node_with_priority_zero() {
    plain(&ALL, async |site| {
        site.start_spares(&[4]).await;
        let change = MembershipChange::new().set_priority(NodeId(3), 0);
        site.change(MAIN, change, |it| it.priority(NodeId(3)) == 0).await;
        site.shut_down(3).await;
        site.stop(&[4]);
        site.start(&[3]).await;
        site.sleep(5000).await;
        assert_eq!(site.voters().await, ALL);
    });
}

#[test]
fn a_spare_that_has_just_frozen_gets_no_vote() {
    plain(&[1], async |site| {
        site.machine(1).join = true;
        site.want_voters(1).await;
        site.ask_to_join(2, 1).await.unwrap();
        site.tasks(2).pause();
        site.sleep(100).await;
        site.shut_down(1).await;
        site.stop(&[2]);
        site.start(&[1]).await;
        site.assert_serve(&[1]).await;
    });
}

#[test]
fn a_stop_beside_a_dead_voter_keeps_the_quorum() {
    plain(&ALL, async |site| {
        site.start_spares(&[4]).await;
        site.stop(&[3]);
        site.assert_serve(&[1, 2]).await;
        site.shut_down(site.leader().await).await;
        site.assert_serve(&[4]).await;
    });
}

#[test]
fn the_only_voter_hands_over_to_a_spare() {
    plain(&[1], async |site| {
        site.machine(1).join = true;
        site.want_voters(1).await;
        site.ask_to_join(2, 1).await.unwrap();
        site.shut_down(1).await;
        site.assert_serve(&[2]).await;
    });
}

#[test]
fn a_stop_waits_neither_for_a_dead_spare_nor_for_a_cluster_that_stops() {
    plain_and_sharded(&ALL, async |site| {
        site.start_spares(&[4]).await;
        let times = join_all([1, 2, 3, 4].map(|id| site.shut_down(id))).await;
        assert!(times.iter().all(|time| *time < Duration::from_secs(5)), "{times:?}");
        site.start(&[1, 2, 3, 4]).await;
        site.assert_serve(&ALL).await;
        site.sleep(3000).await;
        site.stop(&[4]);
        site.sleep(1000).await;
        for id in ALL {
            assert!(site.shut_down(id).await < Duration::from_secs(2));
        }
        site.start(&ALL).await;
        site.assert_serve(&ALL).await;
    });
}

#[test]
fn nodes_do_not_wait_long_for_a_spare_that_stops_after_them() {
    sharded(&ALL, async |site| {
        site.start_spares(&[4]).await;
        let stop = async |id: u64| {
            site.sleep(100 * id).await;
            site.shut_down(id).await
        };
        // With the timeouts for several zones, systemd kills a node after twenty of them.
        let limit = Config::default().election_timeout_max * 17;
        let times = join_all([1, 2, 3, 4].map(stop)).await;
        assert!(times.iter().all(|time| *time < limit), "{times:?}");
        site.start(&[1, 2, 3, 4]).await;
        site.assert_serve(&ALL).await;
    });
}

#[test]
fn nodes_that_wait_to_stop_leave_one_after_the_other() {
    sharded(&ALL, async |site| {
        site.start_spares(&[4, 5, 6]).await;
        site.shut_down(1).await;
        join(site.shut_down(2), site.shut_down(3)).await;
        site.assert_serve(&[4, 5, 6]).await;
    });
}

#[test]
fn of_nodes_that_stop_together_only_one_leaves_at_once() {
    for stopping in [&[1, 2][..], &[3, 2], &ALL] {
        sharded(&ALL, async |site| {
            site.start_spares(&[4, 5, 6]).await;
            join_all(stopping.iter().map(|id| site.shut_down(*id))).await;
            site.assert_serve(&[4, 5, 6]).await;
        });
    }
}

#[test]
fn a_node_that_waits_to_stop_gets_another_successor_if_the_first_one_dies() {
    sharded(&ALL, async |site| {
        site.start_spares(&[4, 5]).await;
        site.shut_down(1).await;
        let kill = async {
            while !site.data().await[0].contains(&4) {
                site.sleep(5).await;
            }
            site.stop(&[4]);
        };
        join(site.shut_down(2), kill).await;
        site.assert_serve(&[3, 5]).await;
    });
}

#[test]
fn a_node_keeps_waiting_while_the_successor_or_another_voter_restarts() {
    for restarts in [4, 3] {
        sharded(&ALL, async |site| {
            site.start_spares(&[4]).await;
            site.shut_down(1).await;
            let restart = async {
                while !site.data().await[0].contains(&4) {
                    site.sleep(5).await;
                }
                site.stop(&[restarts]);
                site.sleep(3000).await;
                site.start(&[restarts]).await;
            };
            join(site.shut_down(2), restart).await;
            site.assert_serve(&[3, 4]).await;
        });
    }
}

#[test]
fn a_successor_that_dies_passes_its_task_on() {
    sharded(&ALL, async |site| {
        site.want_voters(3).await;
        site.ask_to_join(4, 1).await.unwrap();
        site.stop(&[3]);
        while site.data().await[0] != [1, 2, 4] {
            site.sleep(5).await;
        }
        site.stop(&[4]);
        site.sleep(30_000).await;
        site.assert_serve(&[1, 2]).await;
        site.ask_to_join(5, 1).await.unwrap();
        site.await_data_on([1, 2, 5]).await;
    });
}

#[test]
fn a_predecessor_that_has_returned_takes_its_groups_back_from_a_dead_successor() {
    sharded(&ALL, async |site| {
        site.want_voters(3).await;
        site.ask_to_join(4, 1).await.unwrap();
        site.stop(&[3]);
        while site.data().await[0] != [1, 2, 4] {
            site.sleep(5).await;
        }
        site.stop(&[4]);
        site.start(&[3]).await;
        site.sleep(30_000).await;
        site.await_data_on(ALL).await;
    });
}

#[test]
fn a_group_without_a_quorum_does_not_keep_the_others_from_their_successor() {
    sharded(&[1, 2, 3, 4, 5], async |site| {
        site.want_voters(5).await;
        let small = MembershipChange::new().remove(NodeId(1)).remove(NodeId(2)).remove(NodeId(3));
        site.change(GroupId(1), small, |it| !it.contains(NodeId(1))).await;
        site.ask_to_join(6, 1).await.unwrap();
        site.stop(&[5]);
        site.sleep(40_000).await;
        assert_eq!(site.data().await, [vec![4, 5], vec![1, 2, 3, 4, 6]]);
    });
}

#[test]
fn a_data_group_remembers_its_size_as_far_as_the_cluster_has_nodes() {
    sharded(&ALL, async |site| {
        let sizes = async || {
            site.sleep(1000).await;
            let health = site.health().await;
            let sizes = health.groups.values().map(|it| (it.wanted_voters, it.missing_voters));
            (Vec::from_iter(sizes), health.is_healthy())
        };
        site.add(4).await;
        assert_eq!(sizes().await, (vec![(4, 0), (3, 0), (3, 0)], true));
        site.add(5).await;
        site.change(GroupId(1), MembershipChange::new().remove(NodeId(5)), |it| !it.contains(NodeId(5)))
            .await;
        site.start(&[1, 2, 3, 4, 5]).await;
        site.assert_serve(&ALL).await;
        assert_eq!(sizes().await, (vec![(5, 0), (5, 1), (5, 0)], false));
        site.remove(5).await;
        site.stop(&[5]);
        assert_eq!(sizes().await, (vec![(4, 0), (5, 0), (5, 0)], true));
    });
}

#[test]
fn a_data_group_keeps_its_size_in_a_recovery_and_the_main_group_does_not() {
    plain_and_sharded(&ALL, async |site| {
        site.sleep(1000).await;
        site.stop(&ALL);
        // An operator may repeat the command.
        for group in site.groups().chain(site.groups()) {
            let (mut log, snapshots) = site.volume(1).replica(group);
            let survivor = ClusterRecovery::inspect(&mut log, Some(&snapshots)).await.unwrap();
            survivor.with_unix_time(site.runtime.unix_time()).force_new_cluster(NodeId(1)).await.unwrap();
        }
        site.start(&[1]).await;
        site.sleep(5000).await;
        site.assert_serve(&[1]).await;
        for (id, group) in site.health().await.groups {
            assert_eq!(group.wanted_voters, if id == MAIN { 1 } else { 3 }, "the size of group {id}");
        }
        site.turn_self_repair_on().await;
        for id in [4, 5] {
            site.ask_to_join(id, 1).await.unwrap();
        }
        for (id, group) in site.health().await.groups {
            assert_eq!(group.missing_voters, if id == MAIN { 0 } else { 2 }, "the voters of group {id}");
        }
    });
}

#[test]
fn a_recorded_size_replaces_the_setting_for_spares_and_health() {
    plain(&ALL, async |site| {
        site.start_spares(&[4]).await;
        let want = async |count| {
            let change = MembershipChange::want_voters(count);
            let result = site.call(2, async |it| it.replicas()[&MAIN].change_membership(change).await).await;
            site.sleep(1000).await;
            result.unwrap().map(drop)
        };
        assert_eq!(want(0).await, Err(ChangeError::Invalid(MembershipError::NoVoters)));
        want(5).await.unwrap();
        site.start(&ALL).await;
        site.assert_serve(&ALL).await;
        let health = site.health().await;
        assert_eq!((health.groups[&MAIN].missing_voters, health.is_working()), (2, false));
        site.ask_to_join(5, 1).await.unwrap();
        assert_eq!(site.voters().await, [1, 2, 3, 4, 5]);

        let recovered = serde_json::json!(site.members(1, MAIN).await.only(NodeId(1)).unwrap());
        assert_eq!(recovered["plan"]["size"], 5);

        want(1).await.unwrap();
        let demote = (2..=5).map(NodeId).fold(MembershipChange::new(), MembershipChange::demote);
        site.change(MAIN, demote, |it| it.voters() == BTreeSet::from([NodeId(1)]) && !it.is_joint()).await;
        site.sleep(5000).await;
        assert_eq!(site.voters().await, [1]);
        site.await_health().await;
    });
}
