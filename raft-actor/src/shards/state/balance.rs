//! Spreads the shards evenly over the groups.
//!
//! The leader of the shard map chooses the moves, and the log only records them. So a new release can change
//! the rule without making the nodes disagree.

use std::{cmp::Reverse, collections::BTreeMap};

use super::map::{MapChange, MapCommand, ShardMap};
use crate::model::types::GroupId;

/// Returns the next command that balances the map. Returns `None` if there is nothing to do until the map
/// changes.
pub(crate) fn next_step(map: &ShardMap) -> Option<MapCommand> {
    if !map.is_balancing || map.awaiting_backup().next().is_some() {
        return None;
    }
    let mut counts: BTreeMap<GroupId, usize> = map.active_groups().map(|group| (group, 0)).collect();
    for placement in &map.shards {
        counts.entry(placement.destination()).and_modify(|count| *count += 1);
    }
    let (&to, &fewest) = counts.iter().min_by_key(|(_, count)| **count)?;
    // Groups that are leaving give up their shards first.
    let count = |group| counts.get(&group).copied().unwrap_or(usize::MAX);
    let (shard, placement) = map
        .placements()
        .min_by_key(|(_, shard)| (Reverse(count(shard.destination())), shard.moving_to.is_some()))?;
    if count(placement.destination()) <= fewest + 1 {
        return Some(MapCommand::Balanced { revision: map.revision });
    }
    placement.moving_to.is_none().then_some(MapCommand::Change(MapChange::Move { shard, to }))
}
