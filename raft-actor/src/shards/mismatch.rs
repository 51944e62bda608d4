//! Brings a data group and the shard map back in line after one of them has lost committed entries, as in a
//! recovery from a survivor. Reports the shards that are missing afterwards.
//!
//! The map records a generation only after a group has opened it, and a group freezes a shard only after the
//! map has recorded the move. So a group with an older generation than the map has lost entries. A map that
//! lacks a move has lost entries, unless the node's copy is only late.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    data_group::{Stage, Step},
    map::{MapChange, MapCommand, Placement, ShardMap},
    migration::{Error, Migrations},
};
use crate::{
    node::counter_floor,
    status::{Alarm, Impact},
    types::{GroupId, LogIndex, ShardId},
};

/// An alarm names at most this many shards.
const NAMED_MAX: usize = 8;

/// The shards that the map assigns to a group, which does not serve them.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Missing {
    /// The group has lost their arrival.
    not_arrived: BTreeSet<ShardId>,
    /// The map has lost their moves to these groups.
    departed: BTreeMap<GroupId, BTreeSet<ShardId>>,
}

impl Missing {
    pub(super) fn shards(&self) -> impl Iterator<Item = ShardId> {
        self.not_arrived.iter().chain(self.departed.values().flatten()).copied()
    }

    pub(super) fn alarms(&self, group: GroupId) -> impl Iterator<Item = Alarm> {
        let not_arrived = (!self.not_arrived.is_empty()).then(|| {
            format!(
                "Group {group} has lost the log entries with the data of {}. Run `raftctl shard restore` \
                 with the latest backup.",
                names(&self.not_arrived)
            )
        });
        let departed = self.departed.iter().map(move |(to, shards)| {
            format!(
                "The shard map has lost the move of {} from group {group} to group {to}. If `raftctl shard \
                 list` lacks group {to}, repeat its `raftctl shard join`. If that group has no copy, restore \
                 a new cluster from a backup.",
                names(shards)
            )
        });
        not_arrived
            .into_iter()
            .chain(departed)
            .map(|text| Alarm::new(Impact::NoWrites, "shards_missing", text))
    }
}

fn names(shards: &BTreeSet<ShardId>) -> String {
    let named = Vec::from_iter(shards.iter().take(NAMED_MAX).map(ShardId::to_string)).join(", ");
    match shards.len() {
        1 => format!("shard {named}"),
        ..=NAMED_MAX => format!("the shards {named}"),
        count => format!("the shards {named} and {} more", count - NAMED_MAX),
    }
}

impl Migrations {
    /// `stages` must come from a linearizable read that has begun after the node got `map`.
    pub(super) async fn resolve_mismatches(
        &self,
        map: &ShardMap,
        stages: &BTreeMap<ShardId, (u64, Stage)>,
    ) -> Result<(), Error> {
        let (group, mut missing) = (self.replica.group(), Missing::default());
        // The files of a group that was given up can be newer than the backup, so they must not change.
        if !map.groups.contains_key(&group) {
            return Ok(());
        }
        for (shard, placement) in map.placements().filter(|(_, it)| !it.awaits_backup) {
            let is_owner = placement.group == group;
            match stages.get(&shard).copied() {
                Some((generation, Stage::Serving)) if generation < placement.generation => match is_owner {
                    true => self.adopt(shard, generation, placement).await?,
                    false => self.retire(shard, generation, placement).await?,
                },
                Some((generation, Stage::Serving)) if is_unrecorded(&placement, group, generation) => {
                    self.repeat_move(shard, placement, group).await?;
                }
                _ if !is_owner => {}
                Some((_, Stage::Serving)) => {}
                Some((generation, Stage::Frozen { .. }))
                    if generation == placement.generation && placement.moving_to.is_some() => {}
                Some((generation, stage @ (Stage::Frozen { to } | Stage::Deleted { to })))
                    if generation >= placement.generation =>
                {
                    // Only this group knows of a frozen shard that its next group has not opened.
                    let can_move = stage == (Stage::Frozen { to })
                        && placement.moving_to.is_none()
                        && map.active_groups().any(|it| it == to);
                    if can_move {
                        self.repeat_move(shard, placement, to).await?;
                    } else if self.is_current(shard, placement).await? {
                        missing.departed.entry(to).or_default().insert(shard);
                    }
                }
                // The group creates the first generation itself.
                None if placement.generation == 1 => {}
                _ if self.is_current(shard, placement).await? => _ = missing.not_arrived.insert(shard),
                _ => {}
            }
        }
        self.report(missing);
        Ok(())
    }

    pub(super) fn report(&self, missing: Missing) {
        let group = self.replica.group();
        let previous = match missing == Missing::default() {
            true => self.router.routes().missing.remove(&group),
            false => self.router.routes().missing.insert(group, missing.clone()),
        };
        if previous.as_ref() != Some(&missing) {
            missing.alarms(group).for_each(|alarm| tracing::error!("{}", alarm.message));
        }
    }

    /// The shard has left and returned in the lost entries. Clients may already have written to the old copy,
    /// so it becomes the current one.
    async fn adopt(&self, shard: ShardId, generation: u64, placement: Placement) -> Result<(), Error> {
        tracing::warn!(%shard, "this group has lost moves of a shard; continuing with its earlier copy");
        let floor = counter_floor(LogIndex(0), self.router.runtime().unix_time()).0;
        for next in generation + 1..=placement.generation {
            self.step(shard, next, Step::Keep { floor }).await?;
        }
        Ok(())
    }

    /// The shard has left in the lost entries. The old copy would still fire deadlines and deliver events.
    async fn retire(&self, shard: ShardId, generation: u64, placement: Placement) -> Result<(), Error> {
        tracing::warn!(%shard, "this group has lost the departure of a shard; deleting its outdated copy");
        self.step(shard, generation, Step::Freeze { to: placement.group, version: u32::MAX }).await?;
        self.step(shard, generation, Step::Delete).await
    }

    /// Without the move, a frozen shard would stay unavailable, and a group could leave with a shard.
    async fn repeat_move(&self, shard: ShardId, placement: Placement, to: GroupId) -> Result<(), Error> {
        if self.is_current(shard, placement).await? {
            tracing::warn!(%shard, group = %to, "the shard map has lost a move of this shard; repeating it");
            self.router.map_node.write(MapCommand::Change(MapChange::Move { shard, to })).await??;
        }
        Ok(())
    }

    /// The router's copy of the map may only be late.
    async fn is_current(&self, shard: ShardId, placement: Placement) -> Result<bool, Error> {
        Ok(self.router.map_node.read(move |map| map.0.placement(shard) == Ok(placement)).await?)
    }
}

/// Returns whether the map knows nothing of the move that has brought this generation of a shard to `group`.
fn is_unrecorded(placement: &Placement, group: GroupId, generation: u64) -> bool {
    generation > placement.generation && placement.group != group && placement.moving_to.is_none()
}
