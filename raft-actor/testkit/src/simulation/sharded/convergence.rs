//! Checks a cluster without faults: all moves end, all shards accept writes, and all replicas agree.

use std::collections::BTreeMap;

use futures_util::future::join_all;

use super::{
    cluster::Cluster,
    observed::mark,
    releases::{ShardedWorkload, version_of},
    server::Seen,
};
use raft_actor::{
    Consistency, GroupId, LogIndex, ShardId, Status,
    shards::{MAP_GROUP, ShardMap},
};

impl<W: ShardedWorkload> Cluster<'_, W> {
    /// Writes a mark to every shard.
    pub(super) async fn mark_shards(&self) {
        let write = async |shard: ShardId| {
            let attempt = async || {
                let written = self.write_once(shard, mark(shard, self.settings.shards)).await;
                written.map(drop).map_err(|error| error.to_string())
            };
            self.repeat(&format!("a write to shard {shard}"), attempt).await;
        };
        join_all((0..self.settings.shards).map(ShardId).map(write)).await;
    }

    /// Waits until the cluster is idle. Then checks the answers of every replica, and returns the map.
    pub(super) async fn converge(&self, queries: &[W::Query]) -> ShardMap {
        self.mark_shards().await;
        let needed: Vec<usize> = self.world.histories.lengths();
        let map: ShardMap = self.repeat("the end of all changes", async || self.settled_map().await).await;
        for query in queries {
            let shard: ShardId = self.shard_of(query);
            let members = &map.groups[&map.shards[shard.0 as usize].group].members;
            for machine in members.iter().filter_map(|id| self.host(*id)) {
                let attempt = async || {
                    machine
                        .read(shard, Consistency::Local, query.clone())
                        .await
                        .map_err(|error| error.to_string())
                };
                let seen: Seen<W> = self.repeat("a local read", attempt).await;
                self.world.histories.report(self.world.histories.read(
                    shard,
                    needed[shard.0 as usize],
                    query,
                    &seen,
                ));
            }
        }
        map
    }

    /// Returns the map if every node runs exactly its groups, and has applied their logs.
    async fn settled_map(&self) -> Result<ShardMap, String> {
        let map: ShardMap = self.map().await?;
        if !map.is_settled() {
            return Err(format!("shards or groups are still changing: {map:?}"));
        }
        let mut replicas: Vec<(GroupId, Status)> = Vec::new();
        for machine in self.running() {
            let statuses: BTreeMap<GroupId, Status> = machine.statuses().await;
            let assigned = map.groups.iter().filter(|(_, group)| group.members.contains(&machine.id));
            if !statuses.keys().eq([&MAP_GROUP].into_iter().chain(assigned.map(|(id, _)| id))) {
                return Err(format!("node {} does not run the groups of the map: {map:?}", machine.id));
            }
            replicas.extend(statuses);
        }
        for (group, status) in &replicas {
            let peers = replicas.iter().filter(|(other, _)| other == group);
            let committed: Option<LogIndex> = peers.map(|(_, peer)| peer.commit_index).max();
            let error: Option<&String> = status.failure.as_ref().or(status.replication_error.as_ref());
            if status.leader.is_none() || Some(status.applied_index) < committed || error.is_some() {
                return Err(format!("node {} is behind in group {group}", status.id));
            }
            if *group != MAP_GROUP && status.membership.version() != version_of::<W::Current>() {
                return Err(format!("group {group} does not use the version of the current release"));
            }
        }
        Ok(map)
    }
}
