//! Brings a data group and the shard map back in line after one of them has lost committed entries, as in a
//! recovery from a survivor. Until then, a shard can be [missing](crate::shards::recovery::missing).
//!
//! The map records a generation only after a group has opened it, and a group freezes a shard only after the
//! map has recorded the move. So a group that serves an older generation than the map has lost entries. So
//! has a map that lacks the move of a frozen shard.

use std::collections::BTreeMap;

use super::Migrations;
use crate::{
    model::types::{GroupId, LogIndex, ShardId},
    node::counter_floor,
    shards::{
        Error,
        backup::{install, open},
        recovery::{is_current, lost},
        requests::{Owner, Target},
        routing::{ShardCopy, download, export},
        state::{MapChange, MapCommand, Placement, ShardMap, Stage, Step},
    },
};

impl Migrations {
    /// `stages` must come from a linearizable read that has begun after the node got `map`.
    pub(super) async fn resolve_mismatches(
        &self,
        map: &ShardMap,
        stages: &mut BTreeMap<ShardId, (u64, Stage)>,
    ) -> Result<(), Error> {
        let group = self.replica.group();
        for (shard, placement) in map.placements().filter(|(_, it)| it.has_data()) {
            let Some(&mut (generation, ref mut stage)) = stages.get_mut(&shard) else { continue };
            let (is_owner, is_outdated) = (placement.group == group, generation < placement.generation);
            let lacks_move = !is_outdated && placement.moving_to.is_none();
            match *stage {
                Stage::Serving if is_outdated && is_owner => self.adopt(shard, generation, placement).await?,
                // This copy would still fire deadlines and deliver events.
                Stage::Serving if is_outdated => {
                    tracing::warn!(
                        %shard,
                        "this group has lost the departure of a shard; freezing its copy"
                    );
                    let to = placement.group;
                    self.step(shard, generation, Step::Freeze { to, version: u32::MAX }).await?;
                    *stage = Stage::Frozen { to };
                }
                // Otherwise, this group could leave with the shard.
                Stage::Serving if lacks_move && !is_owner && generation > placement.generation => {
                    self.repeat_move(shard, placement, group).await?;
                }
                // The next group may not have opened the shard, so only this one knows of the move.
                Stage::Frozen { to } if lacks_move && is_owner => {
                    // Another group replaces `to` only if that is gone, because it may have the shard.
                    let is_gone = map.former_groups.contains(&to);
                    if let Some(to) = map.active_groups().find(|it| *it != group && (is_gone || *it == to)) {
                        self.repeat_move(shard, placement, to).await?;
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The shard has left and returned in the lost entries. Clients may already have written to the old copy,
    /// so it becomes the current one.
    async fn adopt(&self, shard: ShardId, generation: u64, placement: Placement) -> Result<(), Error> {
        tracing::warn!(
            %shard,
            "this group has lost moves of a shard; continuing with its earlier copy"
        );
        let floor = counter_floor(LogIndex(0), self.router.runtime().unix_time()).0;
        for next in generation + 1..=placement.generation {
            self.step(shard, next, Step::Keep { floor }).await?;
        }
        Ok(())
    }

    async fn repeat_move(&self, shard: ShardId, placement: Placement, to: GroupId) -> Result<(), Error> {
        if is_current(&self.router, shard, placement).await? {
            tracing::warn!(
                %shard, group = %to,
                "the shard map has lost a move of this shard; repeating it"
            );
            self.router.map_node.write(MapCommand::Change(MapChange::Move { shard, to })).await??;
        }
        Ok(())
    }

    /// Restores a missing shard from this group's frozen copy, if no group has a later one. Returns whether
    /// it has done so.
    pub(super) async fn offer_copy(&self, shard: ShardId, generation: u64) -> Result<bool, Error> {
        let holder = self.replica.group();
        let Some(target) = lost(&self.router, shard, Some(holder)).await? else { return Ok(false) };
        let to = target.owner.group;
        tracing::warn!(
            %shard, group = %to,
            "a group has lost this shard; continuing with an earlier copy"
        );
        let own = Target { shard, owner: Owner { generation, group: holder }, waits: false };
        let ShardCopy { bytes, checksum } = download(&self.router, self.replica.id(), own, export).await?;
        install(&self.router, &self.restores, target, true, bytes).await?;
        open(&self.router, target, self.replica.membership().await.version(), checksum).await?;
        Ok(true)
    }
}
