//! Keeps this node in line with the shard map: starts and stops its replicas of the data groups, and reports
//! their members back to the map.

mod departure;
mod empty_nodes;
mod repair;
mod succession;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

pub(super) use self::{
    departure::prepare_stop,
    empty_nodes::{allow_repairs, lacks_data_groups},
    repair::repair,
    succession::{lead_successions, take_over},
};
use super::{
    backup::{Copies, Restores},
    concurrent::try_for_each,
    moves::{Arrivals, Migrations, unreadable},
    recovery::{MissingShards, missing},
    routing::Router,
    state::{DataGroup, KeyBudget, MapCommand, MapMachine, Replica, ShardMap},
};
use crate::{
    environment::{
        runtime::{Affinity, Watch, on_worker, sleep, until},
        storage::{GroupStorage, StorageError},
    },
    model::{
        error::{StartError, WriteError, shortage::is_shortage},
        types::{GroupId, HardState, LogIndex, NodeId},
    },
    node::{AnyNode, ImpairmentWatch, Node, NodeBuilder, Untyped, groups::Groups},
    state::state_machine::BatchStateMachine,
};

/// How often the node checks the members and the leaders of its groups.
pub(super) const CHECK_EVERY: Duration = Duration::from_millis(200);

/// The maximum number of groups per check. More groups take turns.
const CHECKED_MAX: usize = 128;

/// How many replicas start at a time. Each needs a worker thread.
const STARTING_MAX: usize = 4;

/// How long a replica that could not start waits before its next start.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// How far this node is in its start and its stop.
#[derive(Default)]
pub(super) struct Lifecycle {
    /// Whether this node has read the map, and has tried to start each of its replicas.
    pub(super) has_started_replicas: AtomicBool,
    /// Whether this node stops, and [does not let another one go first](departure).
    pub(super) is_leaving: AtomicBool,
}

/// Reports the leaders of the local groups to the router, and their changed or stuck members to group 0.
pub(super) async fn report_members(router: Arc<Router>, copies: Arc<Copies>) {
    let mut unchecked: Vec<GroupId> = Vec::new();
    let mut stuck: BTreeMap<GroupId, BTreeSet<NodeId>> = BTreeMap::new();
    loop {
        let node = router.map_node.status().await;
        if (HardState { term: node.term, voted_for: node.voted_for, fence: node.fence }).is_retired() {
            // The map belongs to a second cluster. Without it, the node stops its groups and serves nothing.
            return router.map.set(Arc::new(ShardMap { revision: u64::MAX, ..ShardMap::default() }));
        }
        router.peers.set_nodes(node.membership);
        copies.drop_unused(&router);
        if unchecked.is_empty() {
            unchecked.extend(router.replicas.all().keys());
            stuck.retain(|group, _| unchecked.binary_search(group).is_ok());
        }
        let mut changes: Vec<MapCommand> = Vec::new();
        for group in unchecked.drain(..unchecked.len().min(CHECKED_MAX)) {
            stuck.remove(&group);
            let Some(replica) = router.replicas.get(group).filter(|it| !it.has_stopped()) else { continue };
            let status = replica.status().await;
            router.set_leader(group, status.leader);
            let (members, index) = (status.membership.nodes().collect(), status.membership_log_id.index);
            let is_new = |known: &DataGroup| known.members != members && known.members_index < Some(index);
            // A replica with an empty log knows no members.
            let is_committed = (LogIndex(1)..=status.commit_index).contains(&index);
            if is_committed && router.map.get().groups.get(&group).is_some_and(is_new) {
                changes.push(MapCommand::Members { group, members, index });
            }
            if !status.stuck_peers.is_empty() {
                stuck.insert(group, status.stuck_peers);
            }
        }
        if !stuck.is_empty() {
            let nodes = stuck.iter().flat_map(|(group, nodes)| nodes.iter().map(|node| (*node, *group)));
            router.map_node.report_stuck(nodes.collect());
        }
        // If a write fails, the next check of its group repeats it.
        let map_node: &Node<MapMachine> = &router.map_node;
        let write = |change: MapCommand| async move { map_node.write(change).await.map(drop) };
        let _: Result<(), WriteError> = try_for_each(changes, CHECKED_MAX, write).await;
        sleep(router.runtime(), CHECK_EVERY).await;
    }
}

/// Runs the groups that the map assigns to this node. Stops them when the group of the map stops.
pub(super) async fn run_replicas(
    router: Arc<Router>,
    storage: Arc<dyn GroupStorage>,
    lifecycle: Arc<Lifecycle>,
    missing: Arc<MissingShards>,
    arrivals: Arc<Arrivals>,
    restores: Arc<Restores>,
) {
    let (deleted, must_retry) = Default::default();
    let mut replicas =
        Replicas { router: router.clone(), storage, deleted, must_retry, missing, arrivals, restores };
    loop {
        let map = router.map.get();
        replicas.must_retry.set(false);
        match replicas.follow(&map).await {
            Ok(()) if map.revision == 0 => {}
            Ok(()) => lifecycle.has_started_replicas.store(true, Ordering::Relaxed),
            Err(reason) => router.map_node.fail(reason),
        }
        let retry = async {
            replicas.must_retry.wait_for(|must| *must).await;
            sleep(router.runtime(), RETRY_AFTER).await;
        };
        let changed = until(retry, router.map_changed(&map));
        if until(router.map_node.stopped(), changed).await.is_none() {
            break;
        }
    }
    for replica in router.replicas.all().values() {
        replica.shutdown().await;
    }
}

struct Replicas {
    router: Arc<Router>,
    storage: Arc<dyn GroupStorage>,
    /// The former groups whose files this process has already deleted.
    deleted: BTreeSet<GroupId>,
    /// Whether a replica does not run because of a shortage, or because its repair has to wait.
    must_retry: Arc<Watch<bool>>,
    missing: Arc<MissingShards>,
    arrivals: Arc<Arrivals>,
    restores: Arc<Restores>,
}

impl Replicas {
    async fn follow(&mut self, map: &ShardMap) -> Result<(), String> {
        let router = &self.router;
        // Release 9cbe1214 can record a group without members. Then every node starts a replica, and those
        // with the log of the group report its real members.
        let runs_here =
            |group: &DataGroup| group.members.contains(&router.groups.id()) || group.members.is_empty();
        if router.config.self_repair {
            let elsewhere = map.groups.iter().filter(|(_, group)| !runs_here(group)).map(|(id, _)| id);
            // The start has already recorded whether the storage supports this.
            let _ =
                self.storage.protect_replicas(&Vec::from_iter(elsewhere.chain(&map.former_groups).copied()));
        }
        // The process outlives a failed group, so no service manager would start that group again.
        for (id, replica) in router.replicas.all() {
            if replica.has_stopped() && has_met_shortage(&replica.node).await {
                router.replicas.remove(id);
                router.groups.remove(id).await;
            }
        }
        let running: BTreeSet<GroupId> = router.replicas.all().into_keys().collect();
        let missing = map.groups.iter().filter(|(id, group)| runs_here(group) && !running.contains(id));
        self.start_all(map, missing.map(|(id, _)| *id).collect()).await?;
        // A removed member keeps its files, because the group may already have added it again.
        for id in running.into_iter().filter(|id| !map.groups.get(id).is_some_and(runs_here)) {
            router.replicas.remove(id);
            router.groups.remove(id).await;
        }
        // The files of a lost group can be newer than the backup that has replaced them.
        for &id in map.former_groups.difference(&map.lost_groups) {
            let storage = self.storage.clone();
            if self.deleted.insert(id)
                && let Some(Err(error)) =
                    on_worker(router.runtime(), "storage", move || storage.remove(id)).await
            {
                tracing::warn!(group = %id, %error, "cannot delete the files of a group that has left");
            }
        }
        Ok(())
    }

    /// All nodes start their replicas in the same order, so the first groups have a quorum early.
    async fn start_all(&self, map: &ShardMap, ids: Vec<GroupId>) -> Result<(), String> {
        if ids.is_empty() {
            return Ok(());
        }
        let addresses: &BTreeMap<NodeId, String> = &self.router.map_node.status().await.addresses;
        let start = |id: GroupId| async move {
            if self.router.map_node.has_stopped() {
                return Ok(());
            }
            match self.start_or_repair(id, &map.groups[&id], addresses).await {
                // The other groups keep running, because the repairs of other nodes may need them.
                Err(StartError::Storage(StorageError::Waiting(reason))) => {
                    tracing::error!(group = %id, "self-repair: cannot start the group yet: {reason}");
                    self.must_retry.set(true);
                    Ok(())
                }
                // A new group needs space on all its members at once, so this must not stop them.
                Err(StartError::Storage(error)) if error.is_no_space() => {
                    tracing::error!(group = %id, "cannot start the group until there is space: {error}");
                    self.must_retry.set(true);
                    Ok(())
                }
                Err(error) if is_shortage(&error.to_string()) => {
                    tracing::error!(group = %id, "cannot start the group yet: {error}");
                    self.must_retry.set(true);
                    Ok(())
                }
                started => started.map_err(|error| format!("cannot start group {id}: {error}")),
            }
        };
        try_for_each(ids, STARTING_MAX, start).await
    }

    async fn start_or_repair(
        &self,
        id: GroupId,
        group: &DataGroup,
        addresses: &BTreeMap<NodeId, String>,
    ) -> Result<(), StartError> {
        let (router, storage) = (&self.router, self.storage.clone());
        let error = match self.start(id, group, addresses).await {
            Err(error) if router.config.self_repair => error,
            started => return started,
        };
        let survey = router.groups.survey(&router.config).with_members(addresses.clone());
        let problem = repair(&router.groups, storage, survey, id, error).await?;
        router.map_node.publish_self_repair(format!("repairs its files at startup, because {problem}"));
        self.start(id, group, addresses).await
    }

    async fn start(
        &self,
        id: GroupId,
        group: &DataGroup,
        addresses: &BTreeMap<NodeId, String>,
    ) -> Result<(), StartError> {
        let router = self.router.clone();
        let address = |node: &NodeId| addresses.get(node).cloned().unwrap_or_default();
        let members: Vec<(NodeId, String)> =
            group.members.iter().map(|node| (*node, address(node))).collect();
        let impairment = ImpairmentWatch::default();
        let builder = with_storage(&router.groups, self.storage.clone(), id, Untyped).await?;
        let builder = builder.members(members).config(router.config.clone()).following_cluster_version();
        let builder = match group.members_index {
            None => builder,
            // The group exists, but the incarnations of its initial members may be unrecorded.
            Some(LogIndex(0 | 1)) => builder.join_if_empty(),
            Some(_) => builder.join(),
        };
        let (application, keys) = (router.application, Arc::<KeyBudget>::default());
        let node = application.start(builder, impairment.clone(), keys.clone()).await?;
        let replica = Replica { node, application, keys };
        replica.watch_impairment(impairment.clone());
        // In this order, the evidence never has a running replica without its unchecked shards.
        self.missing.mark_unchecked(&router.map.get(), id);
        router.replicas.insert(id, replica.clone());
        let watch = missing::watch(router.clone(), self.missing.clone(), replica.clone());
        let (node, must_retry) = (replica.node.clone(), self.must_retry.clone());
        let watch = async move {
            until(node.stopped(), watch).await;
            if has_met_shortage(&node).await {
                must_retry.set(true);
            }
        };
        router.runtime().spawn("missing shards", Affinity::Group(id), Box::pin(watch));
        let watch = unreadable::watch(router.clone(), replica.clone(), impairment);
        router.runtime().spawn("unreadable shards", Affinity::Group(id), Box::pin(watch));
        let (arrivals, restores) = (self.arrivals.clone(), self.restores.clone());
        replica.clone().while_leading_inline("migrations", move |leading| {
            let (arrivals, restores) = (arrivals.clone(), restores.clone());
            Migrations { router: router.clone(), replica: replica.clone(), leading, arrivals, restores }.run()
        });
        Ok(())
    }
}

/// Waits until the node has stopped.
async fn has_met_shortage(node: &Node<Untyped>) -> bool {
    node.stopped().await.is_some_and(|reason| is_shortage(&reason))
}

/// Opens the storage of a group, and returns the builder of its node.
pub(super) async fn with_storage<M: BatchStateMachine>(
    groups: &Groups,
    storage: Arc<dyn GroupStorage>,
    group: GroupId,
    machine: M,
) -> Result<NodeBuilder<M>, StorageError> {
    let opened = on_worker(groups.runtime(), "storage", move || storage.open(group)).await;
    let storages = opened.ok_or_else(|| StorageError::Refused("the runtime has stopped".to_owned()))??;
    Ok(groups.node(group, machine).storages(storages))
}
