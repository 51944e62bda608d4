//! With `self_repair`, a node that has lost its volume gets its roles back, and nothing else does.

use futures_util::FutureExt;
use raft_actor::{GroupId, Membership, MembershipChange, NodeId, events::EventKind};

use super::site::{CounterSite, plain, plain_and_sharded, sharded};

const ALL: [u64; 3] = [1, 2, 3];

impl CounterSite {
    pub(super) async fn turn_self_repair_on(&self) {
        self.configure(|config| config.self_repair = true);
        self.start(&self.running()).await;
        self.await_health().await;
    }

    pub(super) async fn await_health(&self) {
        for _ in 0..600 {
            if self.health().await.is_healthy() {
                return self.sleep(1000).await;
            }
            self.sleep(100).await;
        }
        panic!("the cluster does not heal:{}", self.describe().await);
    }

    pub(super) async fn members(&self, id: u64, group: GroupId) -> Membership {
        self.status(id, group).await.unwrap().membership
    }

    pub(super) async fn leader(&self) -> u64 {
        self.health().await.groups[&GroupId(0)].leader.unwrap().0
    }
}

/// In the second round, the old entries of the log name disks that no node has any more.
#[test]
fn each_node_in_turn_gets_its_roles_back_with_and_without_join() {
    plain_and_sharded(&ALL, async |site| {
        site.turn_self_repair_on().await;
        let priority = MembershipChange::new().set_priority(NodeId(2), 5);
        site.change(GroupId(0), priority, |it| it.priority(NodeId(2)) == 5).await;
        for (id, join) in [(1, true), (2, false), (3, true), (1, false), (2, true), (3, false)] {
            site.unmount(&[id]);
            site.machine(id).join = join;
            site.start(&[id]).await;
            site.assert_any_serves().await;
            site.await_health().await;
            for group in site.groups() {
                assert_eq!(site.members(id, group).await.voters(), ALL.map(NodeId).into(), "group {group}");
            }
            assert!(site.can_lose_one().await);
            site.assert_serve(&ALL).await;
        }
        assert_eq!(site.members(2, GroupId(0)).await.priority(NodeId(2)), 5);
    });
}

#[test]
fn the_disk_of_a_member_changes_only_while_it_is_a_learner() {
    plain(&ALL, async |site| {
        site.turn_self_repair_on().await;
        let leader = site.leader().await;
        let lost = NodeId(leader % 3 + 1);
        let old = site.members(leader, GroupId(0)).await.incarnation(lost);
        let mut events = site.call(leader, async |it| it.replicas()[&GroupId(0)].events(1000)).await.unwrap();
        site.unmount(&[lost.0]);
        site.start(&[lost.0]).await;
        site.await_health().await;

        let new = site.status(lost.0, GroupId(0)).await.unwrap().incarnation;
        let (mut steps, mut actions) = (Vec::new(), Vec::new());
        while let Some(Some(event)) = tokio::task::unconstrained(events.next()).now_or_never() {
            match event.change {
                EventKind::MembershipChanged { membership, .. } => {
                    steps.push((membership.is_voter(lost), membership.incarnation(lost)));
                }
                EventKind::SelfRepair { action } => actions.push(action),
                _ => {}
            }
        }
        assert_eq!(steps, [(true, old), (false, old), (false, 0), (false, new), (true, new), (true, new)]);
        actions.retain(|action| !action.starts_with("completes"));
        let verbs = actions.iter().map(|action| action.split_once(&format!(" node {lost}")).unwrap().0);
        assert_eq!(Vec::from_iter(verbs), ["demotes", "sends", "promotes"]);
        assert!(actions.iter().all(|action| action.contains(", because ")));
    });
}

#[test]
fn the_cluster_is_unhealthy_until_the_node_votes_again() {
    plain(&ALL, async |site| {
        site.turn_self_repair_on().await;
        let leader = site.leader().await;
        let lost = leader % 3 + 1;
        site.unmount(&[lost]);
        site.start(&[lost]).await;
        let mut events = site.call(leader, async |it| it.replicas()[&GroupId(0)].events(1000)).await.unwrap();
        site.sleep(1000).await;
        assert_eq!(site.read_locally(lost).await, None);
        while !matches!(events.next().await.unwrap().change, EventKind::SelfRepair { .. }) {}
        // The repair continues after a restart of all nodes, because it follows from the log.
        site.stop(&[lost]);
        site.sleep(1000).await;
        site.start(&site.running()).await;
        site.assert_any_serves().await;
        assert!(!site.health().await.is_healthy());
        // The same holds under a leader without the setting.
        let (leader, other) = (site.leader().await, 6 - lost - site.leader().await);
        site.machine(other).config.self_repair = false;
        site.start(&[other]).await;
        while site.health().await.groups[&GroupId(0)].leader != Some(NodeId(other)) {
            site.call(leader, async move |it| it.replicas()[&GroupId(0)].transfer_leadership(None).await)
                .await;
            site.sleep(1000).await;
        }
        assert!(site.health().await.is_writable() && !site.health().await.is_healthy());
        site.machine(other).config.self_repair = true;
        site.start(&[other]).await;
        site.start(&[lost]).await;
        site.await_health().await;
        assert!(site.can_lose_one().await);
    });
}

#[test]
fn a_node_without_join_heals_although_its_settings_name_other_initial_members() {
    plain_and_sharded(&ALL, async |site| {
        site.add(4).await;
        site.remove(1).await;
        site.unmount(&[1]);
        site.turn_self_repair_on().await;
        site.reset(&[4], &[2, 3, 4], None);
        site.start(&[4]).await;
        site.await_health().await;
        assert!(site.can_lose_one().await);
        site.assert_serve(&[2, 3, 4]).await;
    });
}

/// The first entries show a cluster of one node. The new disk must not take them for its own history.
#[test]
fn a_node_without_join_can_restart_at_any_moment_of_its_repair() {
    for step in [3, 7, 20] {
        plain(&[1], async |site| {
            for id in [2, 3] {
                site.machine(id).config.append_entries_max = 1;
                site.add(id).await;
            }
            site.machine(1).config.append_entries_max = 1;
            site.turn_self_repair_on().await;
            site.reset(&[2], &ALL, None);
            site.start(&[2]).await;
            site.sleep(1000).await;
            site.start(&[2]).await;
            while site.status(2, GroupId(0)).await.unwrap().last_log_id.index.0 < 2 {
                site.sleep(1).await;
            }
            for _ in 0..3 {
                site.sleep(step).await;
                site.start(&[2]).await;
            }
            site.await_health().await;
            assert!(site.can_lose_one().await);
        });
    }
}

#[test]
fn a_volume_that_returns_soon_changes_nothing_and_one_that_returns_late_is_rejected() {
    plain(&ALL, async |site| {
        site.turn_self_repair_on().await;
        let before = site.status(1, GroupId(0)).await.unwrap().membership_log_id;
        let mut volume = site.unmount(&[3]);
        site.start(&[3]).await;
        site.sleep(3500).await;
        site.mount(volume).await;
        site.await_health().await;
        assert_eq!(site.status(1, GroupId(0)).await.unwrap().membership_log_id, before);

        volume = site.unmount(&[3]);
        site.start(&[3]).await;
        site.await_health().await;
        let healed = site.status(1, GroupId(0)).await.unwrap().membership_log_id;
        site.mount(volume).await;
        site.sleep(30_000).await;
        site.assert_serve(&[1, 2]).await;
        assert_eq!(site.status(1, GroupId(0)).await.unwrap().membership_log_id, healed);
        assert!(
            site.refusal(3).await.contains("start the node with its own directory, or with an empty one")
        );
    });
}

/// Node 3 and the stopped node 1 had the last writes, so the other two must wait for node 1.
#[test]
fn nothing_heals_without_a_quorum_of_the_other_voters() {
    plain_and_sharded(&ALL, async |site| {
        site.turn_self_repair_on().await;
        site.stop(&[2]);
        site.assert_serve(&[1, 3]).await;
        site.stop(&[1]);
        site.unmount(&[3]);
        site.start(&[2, 3]).await;
        site.sleep(30_000).await;
        assert!(!site.write(2, 0).await && !site.write(3, 0).await);
        site.start(&[1]).await;
        site.await_health().await;
        site.assert_serve(&ALL).await;
    });
}

/// Nodes 4 and 5 are a minority of group 0, but group 1 needs them.
async fn shrink_group_1(site: &CounterSite, removed: &[u64]) {
    let size = 5 - removed.len() as u64;
    let has_size = |members: &Membership| serde_json::json!(members)["plan"]["size"] == size;
    site.change(GroupId(1), MembershipChange::want_voters(size), has_size).await;
    for node in removed.iter().copied().map(NodeId) {
        site.change(GroupId(1), MembershipChange::new().remove(node), |it| !it.contains(node)).await;
    }
    site.sleep(1000).await;
    site.turn_self_repair_on().await;
}

#[test]
fn volumes_that_a_data_group_needs_may_return_late() {
    for removed in [&ALL[1..], &ALL] {
        sharded(&[1, 2, 3, 4, 5], async |site| {
            shrink_group_1(&site, removed).await;
            let mut volumes = site.unmount(&[4, 5]);
            site.machine(4).config.self_repair = false;
            site.start(&[4, 5]).await;
            site.sleep(60_000).await;
            site.machine(4).config.self_repair = true;
            assert!(!site.health().await.is_healthy() && site.write(1, 1).await);
            // With three voters, one volume restores the quorum, and the other node heals.
            volumes.retain(|node, _| *node == 4 || removed == ALL);
            site.mount(volumes).await;
            site.await_health().await;
            site.assert_serve(&[1, 4, 5]).await;
        });
    }
}

#[test]
fn the_repair_also_waits_if_no_node_responds_to_the_leader() {
    sharded(&[1], async |site| {
        site.add(2).await;
        let (one, two, new) = (NodeId(1), NodeId(2), MembershipChange::new);
        site.change(GroupId(0), new().demote(two), |it| !it.is_voter(two)).await;
        site.change(GroupId(1), new().remove(one), |it| !it.contains(one)).await;
        site.turn_self_repair_on().await;
        let volume = site.unmount(&[2]);
        for round in 0..10 {
            site.start(&[2]).await;
            site.sleep(8000 + 70 * round).await;
            site.stop(&[2]);
            site.sleep(3000).await;
        }
        site.mount(volume).await;
        site.assert_serve(&[1, 2]).await;
    });
}

#[test]
fn nodes_that_have_lost_only_group_0_heal_although_a_data_group_waits_for_them() {
    sharded(&[1, 2, 3, 4, 5], async |site| {
        shrink_group_1(&site, &[2, 3]).await;
        let mut volumes = site.unmount(&[4, 5]);
        volumes.values_mut().for_each(|volume| drop(volume.remove(&GroupId(0))));
        site.mount(volumes).await;
        site.await_health().await;
        site.assert_serve(&[1, 4, 5]).await;
    });
}

/// A repair of its log can leave a member in the same state.
#[test]
fn a_member_that_has_missed_the_repair_of_all_other_voters_catches_up() {
    plain_and_sharded(&ALL, async |site| {
        site.add(4).await;
        site.turn_self_repair_on().await;
        for group in site.groups() {
            site.change(group, MembershipChange::new().demote(NodeId(4)), |it| !it.is_voter(NodeId(4))).await;
        }
        site.sleep(1000).await;
        site.stop(&[4]);
        for id in ALL {
            site.unmount(&[id]);
            site.start(&[id]).await;
            site.await_health().await;
        }
        let term = site.status(1, GroupId(0)).await.unwrap().term;
        site.start(&[4]).await;
        site.assert_serve(&[4]).await;
        site.sleep(5000).await;
        let health = site.health().await;
        assert!(health.groups.values().all(|group| group.problems.is_empty()), "{}", site.describe().await);
        assert_eq!(site.status(1, GroupId(0)).await.unwrap().term, term, "no leader has to step down");
    });
}

#[test]
fn a_voter_that_has_missed_a_repair_votes_for_the_repaired_node() {
    plain(&[1, 2, 3, 4, 5], async |site| {
        site.turn_self_repair_on().await;
        site.stop(&[5]);
        site.unmount(&[1]);
        site.start(&[1]).await;
        site.sleep(20_000).await;
        assert!(site.members(1, GroupId(0)).await.is_voter(NodeId(1)));
        // Only node 1 may lead, and it needs the vote of node 5.
        let priority = MembershipChange::new().set_priority(NodeId(2), 0);
        site.change(GroupId(0), priority, |it| it.priority(NodeId(2)) == 0).await;
        site.sleep(1000).await;
        site.stop(&[3, 4]);
        site.sleep(3000).await;
        site.start(&[5]).await;
        site.assert_serve(&[1, 2, 5]).await;
    });
}

/// The old disk vouches for itself, because it has the incarnations of the others.
#[test]
fn an_old_disk_counts_for_no_quorum() {
    plain(&ALL, async |site| {
        site.turn_self_repair_on().await;
        let priority = MembershipChange::new().set_priority(NodeId(1), 2);
        site.change(GroupId(0), priority, |it| it.priority(NodeId(1)) == 2).await;
        site.sleep(1000).await;
        let volume = site.unmount(&[3]);
        site.start(&[3]).await;
        site.await_health().await;
        site.mount(volume).await;
        site.sleep(3000).await;
        site.stop(&[2]);
        site.sleep(10_000).await;
        assert!(!site.write(1, 0).await && !site.write(3, 0).await);
        assert_ne!(site.status(1, GroupId(0)).await.unwrap().role, raft_actor::Role::Leader);
        let term = site.status(1, GroupId(0)).await.unwrap().term;
        site.sleep(10_000).await;
        assert_eq!(site.status(1, GroupId(0)).await.unwrap().term, term, "no pre-vote succeeds");
    });
}

#[test]
fn a_removed_node_does_not_come_back() {
    plain(&[1, 2, 3, 4], async |site| {
        site.turn_self_repair_on().await;
        site.remove(4).await;
        site.unmount(&[4]);
        site.start(&[4]).await;
        site.sleep(30_000).await;
        assert_eq!(site.members(1, GroupId(0)).await.nodes().count(), 3);
        assert_eq!(site.read_locally(4).await, None);
    });
}
