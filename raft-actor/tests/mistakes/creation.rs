//! An operator creates a cluster from nodes that wait with `join`, and crashes interrupt that.

use std::path::PathBuf;

use futures_util::future::join;
use raft_actor::{GroupId, Membership, NodeId, Status, node::AnyNode, runtime::Runtime};
use raft_actor_testkit::internal::site::Process;
use raft_actor_testkit::seeds;

use super::site::{CounterSite, plain, plain_and_sharded};
use crate::support::simulate;

const ALL: [u64; 3] = [1, 2, 3];
const MAIN: GroupId = GroupId(0);

impl CounterSite {
    /// Replaces the cluster with empty nodes that have the recommended settings.
    async fn wait_for_init(&self, nodes: &[u64]) {
        self.reset(nodes, nodes, None);
        for mut machine in nodes.iter().map(|id| self.machine(*id)) {
            (machine.join, machine.config.self_repair, machine.asks_to_join) = (true, true, true);
        }
        self.start(nodes).await;
    }

    async fn initial_members(&self, nodes: &[u64]) -> Membership {
        let mut members = Membership::new(nodes.iter().map(|id| (NodeId(*id), self.address(*id)))).unwrap();
        for id in nodes {
            members =
                members.with_incarnation(NodeId(*id), self.status(*id, MAIN).await.unwrap().incarnation);
        }
        members
    }

    /// Returns `None` if node 1 crashes in the meantime.
    async fn found(&self, members: Membership, backup: Option<PathBuf>) -> Option<Result<bool, String>> {
        self.call(1, async |process| match process {
            Process::Plain(node) => node.found_cluster(members, backup).await,
            Process::Sharded(groups, _) => groups.found_shards(Some(members), backup).await,
        })
        .await
    }

    async fn assert_no_leader(&self, nodes: &[u64]) {
        self.sleep(20_000).await;
        for id in nodes {
            assert_eq!(self.status(*id, MAIN).await.unwrap().leader, None, "node {id}");
        }
        assert!(!self.health().await.is_healthy());
    }
}

/// Each write checks that the counters continue, so a restore that loses its backup fails.
#[test]
fn a_repetition_finishes_a_creation_that_crashes_have_interrupted() {
    for seed in 0..seeds(48) {
        println!("seed {seed}");
        simulate(seed, async |simulator| {
            let nodes = Vec::from_iter(1..=[3, 3, 1, 5][seed as usize / 4 % 4]);
            let site = CounterSite::serving(&simulator, seed % 2 == 1, &nodes).await;
            let backup = if seed / 2 % 2 == 0 { Some(site.back_up(1).await) } else { None };
            backup.is_none().then(|| site.acknowledged.take());
            let old: Status = site.status(1, MAIN).await.unwrap();
            site.wait_for_init(&nodes).await;
            let members = site.initial_members(&nodes).await;
            for _ in 0..3 {
                let crash = async {
                    site.sleep(site.runtime.random() % [10, 150, 1500][site.runtime.random() as usize % 3])
                        .await;
                    let victims = nodes.iter().copied().filter(|_| !site.runtime.random().is_multiple_of(3));
                    site.start(&Vec::from_iter(victims)).await;
                };
                join(site.found(members.clone(), backup.clone()), crash).await;
            }
            site.found(members, backup.clone()).await.unwrap().unwrap();
            site.assert_serve(&nodes).await;
            site.await_health().await;
            let new: Status = site.status(1, MAIN).await.unwrap();
            assert!(backup.is_none() || new.last_log_id.index.0 > old.last_log_id.index.0 + 1_000_000);
        });
    }
}

#[test]
fn a_member_that_has_received_the_backup_skips_the_old_indexes_too() {
    plain(&ALL, async |site| {
        let backup = site.back_up(1).await;
        site.wait_for_init(&ALL).await;
        site.found(site.initial_members(&ALL).await, Some(backup)).await.unwrap().unwrap();
        while site.status(2, MAIN).await.unwrap().snapshot.is_none() {
            site.sleep(1).await;
        }
        site.stop(&[1]);
        site.assert_serve(&[2, 3]).await;
        assert!(site.status(2, MAIN).await.unwrap().last_log_id.index.0 > 1_000_000);
    });
}

#[test]
fn only_one_of_two_concurrent_requests_founds_the_cluster() {
    plain_and_sharded(&ALL, async |site| {
        let backup = site.back_up(1).await;
        site.wait_for_init(&ALL).await;
        site.assert_no_leader(&ALL).await;
        let members = site.initial_members(&ALL).await;
        let both = join(site.found(members.clone(), Some(backup)), site.found(members, None)).await;
        let (restores, begins_empty) = (both.0.unwrap().unwrap(), both.1.unwrap().unwrap());
        assert_ne!(restores, begins_empty);
        begins_empty.then(|| site.acknowledged.take());
        site.assert_serve(&ALL).await;
    });
}

#[test]
fn a_creation_is_valid_only_for_the_disks_that_have_responded() {
    plain_and_sharded(&ALL, async |site| {
        site.acknowledged.take();
        site.wait_for_init(&ALL).await;
        let members = site.initial_members(&ALL).await;
        let volumes = site.unmount(&ALL);
        site.start(&ALL).await;
        assert!(site.found(members.clone(), None).await.unwrap().is_err());
        site.mount([(1, volumes[&1].clone())].into()).await;
        assert_eq!(site.found(members, None).await, Some(Ok(true)));
        site.assert_no_leader(&ALL).await;
        // With one of those disks, the cluster has a quorum, and repairs the third member.
        site.mount([(2, volumes[&2].clone())].into()).await;
        site.await_health().await;
        site.assert_serve(&ALL).await;
    });
}

#[test]
fn wiped_nodes_of_a_created_cluster_form_no_second_one() {
    plain_and_sharded(&ALL, async |site| {
        site.acknowledged.take();
        site.wait_for_init(&ALL).await;
        site.found(site.initial_members(&ALL).await, None).await.unwrap().unwrap();
        site.assert_serve(&ALL).await;
        site.await_health().await;
        site.unmount(&[1]);
        site.start(&[1]).await;
        site.await_health().await;
        let volumes = site.unmount(&ALL);
        site.start(&ALL).await;
        site.assert_no_leader(&ALL).await;
        site.mount([(3, volumes[&3].clone())].into()).await;
        site.assert_no_leader(&ALL).await;
        site.mount(volumes).await;
        site.assert_serve(&ALL).await;
    });
}
