//! The operator's work on the shard map: moves shards and replicas, and adds and removes groups.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use super::{cluster::Cluster, host::Host, releases::ShardedWorkload};
use crate::simulation::{Chance, coverage, engine::VOTERS_MIN};
use raft_actor::{
    GroupId, Membership, NodeId, ShardId,
    shards::{GroupState, MapChange, ShardMap},
};

/// How many groups the cluster can have in addition to its initial ones.
const SPARE_GROUPS: usize = 2;

impl<W: ShardedWorkload> Cluster<'_, W> {
    async fn change_map(&self, change: MapChange) -> Result<(), String> {
        let machine: Arc<Host<W>> = self.any_machine()?;
        let call = machine.call(|_, server| async move { server.change(change).await });
        let result = self.within(Duration::from_secs(1), call).await.ok_or("the node does not respond")?;
        result.map_err(|error| error.to_string())
    }

    /// Requests random moves, without waiting for the earlier ones.
    pub(super) async fn move_shards(&self, mut chance: Chance) {
        while !self.is_ending.get() {
            self.sleep(chance.millis(0, 600)).await;
            let Ok(map) = self.map().await else { continue };
            let shard: ShardId = ShardId(chance.below(map.shard_count().into()) as u32);
            let to: GroupId = *chance.pick(&Vec::from_iter(map.groups.into_keys()));
            // The map refuses a shard that is moving, and a group that is starting or leaving.
            let _ = self.change_map(MapChange::Move { shard, to }).await;
        }
    }

    /// Adds and removes groups, and moves their replicas.
    pub(super) async fn change_groups(&self, mut chance: Chance) {
        loop {
            self.sleep(chance.millis(0, 4000)).await;
            let _lock = self.members_lock.lock().await;
            if self.is_ending.get() {
                return;
            }
            let Ok(map) = self.map().await else { continue };
            let group: GroupId = *chance.pick(&Vec::from_iter(map.groups.keys().copied()));
            match chance.below(3) {
                0 if map.groups.len() < self.settings.groups as usize + SPARE_GROUPS => {
                    self.add_group(&map, &mut chance).await;
                }
                // The map keeps its last active group.
                1 => drop(self.change_map(MapChange::Leave { group }).await),
                _ => self.move_replica(group, &mut chance).await.unwrap_or(()),
            }
        }
    }

    async fn add_group(&self, map: &ShardMap, chance: &mut Chance) {
        let last: Option<&GroupId> = map.groups.keys().chain(&map.former_groups).max();
        let group: GroupId = GroupId(last.map_or(1, |last| last.0 + 1));
        let mut nodes: Vec<NodeId> = Vec::from_iter(self.ids().into_keys());
        while nodes.len() > VOTERS_MIN {
            nodes.remove(chance.below(nodes.len() as u64) as usize);
        }
        let members: BTreeSet<NodeId> = nodes.into_iter().collect();
        let attempt = async || match self.map().await?.groups.get(&group).map(|group| group.state) {
            Some(GroupState::Starting) => Err("the group has no leader".to_owned()),
            Some(_) => Ok(()),
            None => {
                self.change_map(MapChange::Join { group, members: members.clone() }).await?;
                Err("the group is starting".to_owned())
            }
        };
        self.repeat(&format!("the start of group {group}"), attempt).await;
        self.world.monitor.note(coverage::GROUPS_JOINED);
    }

    /// Adds a random node to a group, or removes it if it is a member.
    async fn move_replica(&self, group: GroupId, chance: &mut Chance) -> Option<()> {
        let members: Membership = self.members_of(group).await?;
        let id: NodeId = *chance.pick(&Vec::from_iter(self.ids().into_keys()));
        match members.contains(id) {
            true => self.remove_member(group, &members, id).await,
            false => self.add_member(group, id, !chance.once_in(3)).await,
        }
        Some(())
    }
}
