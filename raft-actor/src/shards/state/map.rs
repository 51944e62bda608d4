//! The shard map: the replicated list of the data groups, and of the shards that they serve.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use serde::{Deserialize, Serialize};

use crate::{
    model::{
        entry::SnapshotView,
        error::WriteError,
        status::ShardLayout,
        types::{GroupId, LogIndex, NodeId, ShardId},
    },
    shards::{MAP_GROUP, requests::Owner},
    state::state_machine::{Digest, MachineInfo, Position, StateMachine, StateMachineError},
};

/// Each group needs memory, and sends heartbeats.
pub(crate) const GROUPS_MAX: u32 = 1024;

/// The limit of [`MapCommand::Create`] and of a logged [`MapChange::Join`]. Only earlier releases write them.
const FEW_GROUPS_MAX: u32 = 256;

/// Each node copies the map after every change.
pub(crate) const SHARDS_MAX: u32 = 4096;

/// The data groups of a cluster, and the group of each shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShardMap {
    /// Increases with every change of the map.
    pub revision: u64,
    /// The data groups.
    pub groups: BTreeMap<GroupId, DataGroup>,
    /// The groups that have left. Their ids can't be used again.
    pub former_groups: BTreeSet<GroupId>,
    /// The placement of each shard, starting with shard 0.
    pub shards: Vec<Placement>,
    /// Whether the cluster is still spreading the shards evenly over the groups.
    pub is_balancing: bool,
    /// The former groups that were given up after they had lost their quorum.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty", with = "text_only")]
    pub lost_groups: BTreeSet<GroupId>,
    /// The id of the backup from which the cluster starts, until all shards have their data.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "text_only")]
    pub(crate) restores: Option<u64>,
}

impl From<&ShardMap> for ShardLayout {
    fn from(map: &ShardMap) -> ShardLayout {
        let members = map.groups.iter().map(|(id, group)| (*id, group.members.clone())).collect();
        let mut layout = ShardLayout { revision: map.revision, members, ..ShardLayout::default() };
        layout.awaiting_backup = map.awaiting_backup().collect();
        for (shard, placement) in (0..).map(ShardId).zip(&map.shards) {
            layout.moving_to.extend(placement.moving_to.map(|group| (shard, group)));
            for group in placement.moving_to.into_iter().chain([placement.group]) {
                layout.shards.entry(group).or_default().insert(shard);
            }
        }
        layout
    }
}

/// A Raft group that holds shards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DataGroup {
    /// Whether the group accepts more shards.
    pub state: GroupState,
    /// The nodes that run the group. The map follows the member list of the group after a moment.
    pub members: BTreeSet<NodeId>,
    /// The index of that member list in the log of the group. It is `None` until the group has elected its
    /// first leader.
    pub members_index: Option<LogIndex>,
}

/// The stages in the life of a data group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GroupState {
    /// The group waits for its first leader, and has no shards yet.
    Starting,
    /// The group serves shards, and accepts more.
    Active,
    /// The group serves its shards until they have moved to other groups.
    Leaving,
}

/// The group of one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Placement {
    /// The group that has the shard.
    pub group: GroupId,
    /// Starts at 1, and increases each time the shard has moved.
    pub generation: u64,
    /// The next group of the shard, if a move is in progress.
    pub moving_to: Option<GroupId>,
    /// Whether the shard is unavailable until its data has been copied from a backup. For a moving shard,
    /// this shows at the end of the move.
    #[serde(default, skip_serializing_if = "std::ops::Not::not", with = "text_only")]
    pub awaits_backup: bool,
}

/// A change of the [`ShardMap`]. It is safe to repeat a change if its outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[allow(missing_docs, reason = "the variants explain their fields")]
pub enum MapChange {
    /// Starts a new group on these nodes, and then balances the shards. If `members` is empty, the group runs
    /// on the voters of [`MAP_GROUP`].
    Join {
        group: GroupId,
        #[serde(default)]
        members: BTreeSet<NodeId>,
    },
    /// Balances the shards over the other groups. Then stops the group, and deletes its files.
    Leave { group: GroupId },
    /// Moves one shard to another group.
    Move { shard: ShardId, to: GroupId },
    /// Moves as few shards as possible, so that the groups differ by at most one shard.
    Balance,
}

/// Why a [`MapChange`] failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum MapError {
    /// The map does not allow this change, and stays as it was.
    /// What to do: Follow the advice in the message.
    #[error("{0}")]
    Refused(String),
    /// The write to the group of the map failed.
    /// What to do: Repeat the change after a moment.
    #[error(transparent)]
    Write(#[from] WriteError),
}

/// A command in the log of the shard map.
#[derive(PartialEq, Serialize, Deserialize)]
pub(crate) enum MapCommand {
    /// Sets up a new cluster. The numbers are in the log because the settings of the nodes may differ.
    Create {
        shards: u32,
        groups: u32,
        members: BTreeSet<NodeId>,
    },
    Change(MapChange),
    /// A new group has elected its first leader.
    Started(GroupId),
    /// A group has committed a new member list.
    Members {
        group: GroupId,
        members: BTreeSet<NodeId>,
        index: LogIndex,
    },
    /// The next group of a shard has opened this generation.
    Moved {
        shard: ShardId,
        generation: u64,
    },
    /// The shards were balanced at this revision.
    Balanced {
        revision: u64,
    },
    /// A group has lost its quorum for good. The `targets` get its shards.
    GiveUp {
        group: GroupId,
        targets: Vec<GroupId>,
    },
    /// A group has opened this generation of a shard that has awaited a backup.
    Restored {
        shard: ShardId,
        generation: u64,
    },
    /// Replaces `Moved` for a shard that was moving to a lost group. If it was frozen for another group than
    /// the one that has opened it now, the backup can have later writes.
    Diverted {
        shard: ShardId,
        generation: u64,
        group: GroupId,
        frozen_for: GroupId,
    },
    /// Replaces `Create`.
    CreateMany {
        shards: u32,
        groups: u32,
        members: BTreeSet<NodeId>,
    },
    /// Replaces [`MapChange::Join`].
    JoinMany {
        group: GroupId,
        members: BTreeSet<NodeId>,
    },
}

/// Returns why a group can't join a full map. Release 0.1.6 parses this text.
pub(super) fn too_many_groups(groups_max: u32) -> String {
    format!("the cluster has the maximum of {groups_max} groups; remove one first")
}

impl ShardMap {
    /// Returns the number of shards.
    pub fn shard_count(&self) -> u32 {
        self.shards.len() as u32
    }

    /// Returns all shards with their placements.
    pub fn placements(&self) -> impl Iterator<Item = (ShardId, Placement)> {
        (0..).map(ShardId).zip(self.shards.iter().copied())
    }

    /// Returns the shards that [await a backup](Placement::awaits_backup).
    pub fn awaiting_backup(&self) -> impl Iterator<Item = ShardId> {
        self.placements().filter(|(_, placement)| placement.awaits_backup).map(|(shard, _)| shard)
    }

    /// Returns whether all changes are complete: no shard is moving or awaits a backup, and no group is
    /// starting or leaving.
    pub fn is_settled(&self) -> bool {
        !self.is_balancing
            && self.shards.iter().all(|placement| placement.moving_to.is_none() && !placement.awaits_backup)
            && self.active_groups().count() == self.groups.len()
    }

    /// Returns the map of a cluster that starts from a backup, before its groups are created.
    pub(crate) fn of_backup(backup: u64, shards: u32) -> ShardMap {
        let shards: Vec<Placement> = vec![Placement::awaiting(MAP_GROUP, 0); shards as usize];
        ShardMap { shards, restores: Some(backup), ..ShardMap::default() }
    }

    /// Returns the members of all data groups.
    pub(crate) fn data_nodes(&self) -> BTreeSet<NodeId> {
        self.groups.values().flat_map(|group| &group.members).copied().collect()
    }

    pub(crate) fn active_groups(&self) -> impl Iterator<Item = GroupId> {
        self.groups.iter().filter(|(_, group)| group.state == GroupState::Active).map(|(id, _)| *id)
    }

    pub(crate) fn placement(&self, shard: ShardId) -> Result<Placement, String> {
        self.shards
            .get(shard.0 as usize)
            .copied()
            .ok_or_else(|| format!("there is no shard {shard}; use a number below {}", self.shards.len()))
    }

    fn apply(&mut self, index: LogIndex, command: MapCommand) -> Result<(), String> {
        match command {
            MapCommand::Create { shards, groups, members } => {
                self.create(index, shards, groups.min(FEW_GROUPS_MAX), &members);
            }
            MapCommand::CreateMany { shards, groups, members } => {
                self.create(index, shards, groups.min(GROUPS_MAX), &members);
            }
            MapCommand::Change(MapChange::Join { group, members }) => {
                self.join(group, members, FEW_GROUPS_MAX)?
            }
            MapCommand::JoinMany { group, members } => self.join(group, members, GROUPS_MAX)?,
            MapCommand::Change(MapChange::Leave { group }) => self.leave(group)?,
            MapCommand::Change(MapChange::Move { shard, to }) => self.start_move(shard, to)?,
            MapCommand::Change(MapChange::Balance) => self.is_balancing = true,
            MapCommand::Started(group) => {
                let group = self.group(group)?;
                if group.state == GroupState::Starting {
                    group.state = GroupState::Active;
                    self.is_balancing = true;
                }
            }
            MapCommand::Members { group, members, index } => {
                let group = self.group(group)?;
                if group.members_index < Some(index) {
                    (group.members, group.members_index) = (members, Some(index));
                }
            }
            MapCommand::Moved { shard, generation } => {
                let placement = self.placement(shard)?;
                if let Some(group) = placement.moving_to
                    && !placement.awaits_backup
                {
                    self.end_move(shard, generation, group, false);
                }
            }
            MapCommand::Diverted { shard, generation, group, frozen_for } => {
                if self.placement(shard)?.moving_to == Some(group) {
                    self.end_move(shard, generation, group, frozen_for != group);
                }
            }
            MapCommand::Balanced { revision } => self.is_balancing &= revision != self.revision,
            MapCommand::GiveUp { group, targets } => self.give_up(group, &targets)?,
            MapCommand::Restored { shard, generation } => {
                if self.placement(shard)?.generation == generation {
                    self.shards[shard.0 as usize].awaits_backup = false;
                }
                self.restores = self.restores.filter(|_| self.awaiting_backup().next().is_some());
            }
        }
        self.revision += 1;
        Ok(())
    }

    fn end_move(&mut self, shard: ShardId, generation: u64, group: GroupId, awaits_backup: bool) {
        let placement: Placement = self.shards[shard.0 as usize];
        if placement.generation + 1 == generation {
            self.shards[shard.0 as usize] = Placement { awaits_backup, ..placement }.after_move(group);
            self.remove_if_drained(placement.group);
        }
    }

    fn create(&mut self, index: LogIndex, shards: u32, groups: u32, members: &BTreeSet<NodeId>) {
        if !self.groups.is_empty() {
            return;
        }
        let group = DataGroup { state: GroupState::Active, members: members.clone(), members_index: None };
        self.groups = (1..=groups).map(|id| (GroupId(id), group.clone())).collect();
        let in_turn = self.groups.keys().copied().cycle();
        self.shards = match self.restores {
            None => in_turn.take(shards.min(SHARDS_MAX) as usize).map(|it| Placement::new(it, 1)).collect(),
            // A restored group 0 has skipped its indexes, so this generation is above those of the old
            // cluster.
            Some(_) => in_turn.take(self.shards.len()).map(|it| Placement::awaiting(it, index.0)).collect(),
        };
    }

    /// Removes a group without moving its shards. Each of them goes to the target with the fewest.
    fn give_up(&mut self, lost: GroupId, targets: &[GroupId]) -> Result<(), String> {
        if self.lost_groups.contains(&lost) {
            return Ok(());
        }
        self.group(lost)?;
        let count =
            |target: GroupId| self.shards.iter().filter(|shard| shard.destination() == target).count();
        let targets = self.active_groups().filter(|group| *group != lost && targets.contains(group));
        let mut counts: BTreeMap<GroupId, usize> = targets.map(|target| (target, count(target))).collect();
        let no_target = || {
            format!(
                "no other group can take the shards of group {lost}; start one with `raftctl shard join \
                 --no-wait`, on nodes in which `raftctl health` finds no problem"
            )
        };
        if counts.is_empty() {
            return Err(no_target());
        }
        // A group can't pull a shard from itself: the first part would replace the frozen copy.
        let mut next_target = |from: GroupId| {
            let others = counts.iter_mut().filter(|(target, _)| **target != from);
            let (target, count) = others.min_by_key(|(_, count)| **count).ok_or_else(no_target)?;
            *count += 1;
            Ok::<GroupId, String>(*target)
        };
        let mut shards: Vec<Placement> = self.shards.clone();
        for shard in &mut shards {
            if shard.moving_to == Some(lost) {
                // The lost group may have opened the shard, so the backup can be newer than the frozen copy.
                (shard.moving_to, shard.awaits_backup) = (Some(next_target(shard.group)?), true);
            } else if shard.group == lost {
                // If the next group has already opened this generation, it ignores the backup.
                *shard = match shard.moving_to {
                    Some(next) => Placement { awaits_backup: true, ..shard.after_move(next) },
                    None => Placement::awaiting(next_target(lost)?, shard.generation + 1),
                };
            }
        }
        self.shards = shards;
        self.groups.remove(&lost);
        self.former_groups.insert(lost);
        self.lost_groups.insert(lost);
        Ok(())
    }

    fn join(&mut self, id: GroupId, members: BTreeSet<NodeId>, groups_max: u32) -> Result<(), String> {
        let existing = self.groups.get(&id);
        if existing.is_some_and(|group| group.members == members && group.state != GroupState::Leaving) {
            return Ok(());
        }
        if id == MAP_GROUP || existing.is_some() || self.former_groups.contains(&id) {
            return Err(format!("the cluster has or had a group {id}; choose an id that was never used"));
        }
        if self.groups.len() >= groups_max as usize {
            return Err(too_many_groups(groups_max));
        }
        self.groups.insert(id, DataGroup { state: GroupState::Starting, members, members_index: None });
        Ok(())
    }

    fn leave(&mut self, id: GroupId) -> Result<(), String> {
        if self.former_groups.contains(&id) {
            return Ok(());
        }
        if self.active_groups().all(|other| other == id) {
            return Err(format!("no other group can take the shards of group {id}; add a group first"));
        }
        self.group(id)?.state = GroupState::Leaving;
        self.is_balancing = true;
        self.remove_if_drained(id);
        Ok(())
    }

    fn start_move(&mut self, shard: ShardId, to: GroupId) -> Result<(), String> {
        let placement = self.placement(shard)?;
        if placement.destination() == to {
            return Ok(());
        }
        if let Some(next) = placement.moving_to {
            return Err(format!("shard {shard} is moving to group {next}; wait until it has arrived"));
        }
        if placement.awaits_backup {
            return Err(format!("shard {shard} awaits its data from a backup; wait until it has arrived"));
        }
        if self.group(to)?.state != GroupState::Active {
            return Err(format!("group {to} is starting or leaving; choose an active group"));
        }
        self.shards[shard.0 as usize].moving_to = Some(to);
        Ok(())
    }

    /// Removes a group that is leaving, if it has no shard and expects none.
    fn remove_if_drained(&mut self, id: GroupId) {
        let is_leaving = self.groups.get(&id).is_some_and(|group| group.state == GroupState::Leaving);
        if is_leaving && self.shards.iter().all(|shard| shard.group != id && shard.moving_to != Some(id)) {
            self.groups.remove(&id);
            self.former_groups.insert(id);
        }
    }

    fn group(&mut self, id: GroupId) -> Result<&mut DataGroup, String> {
        self.groups.get_mut(&id).ok_or_else(|| format!("there is no data group {id}; check the shard map"))
    }
}

impl Placement {
    pub(crate) fn new(group: GroupId, generation: u64) -> Placement {
        Placement { group, generation, moving_to: None, awaits_backup: false }
    }

    /// A shard that awaits a backup skips the generation that it has had in the lost group.
    fn after_move(self, group: GroupId) -> Placement {
        match self.awaits_backup {
            true => Placement::awaiting(group, self.generation + 2),
            false => Placement::new(group, self.generation + 1),
        }
    }

    fn awaiting(group: GroupId, generation: u64) -> Placement {
        Placement { awaits_backup: true, ..Placement::new(group, generation) }
    }

    pub(in crate::shards) fn owner(&self) -> Owner {
        Owner { generation: self.generation, group: self.group }
    }

    /// Returns whether the group has opened this generation, unless it is the first one.
    pub(crate) fn has_data(&self) -> bool {
        !self.awaits_backup || self.moving_to.is_some()
    }

    /// Returns the group that has the shard after the move in progress, if there is one.
    pub(super) fn destination(&self) -> GroupId {
        self.moving_to.unwrap_or(self.group)
    }
}

/// Leaves a field out of binary formats, which may have no names. So they keep the layout of release
/// 9cbe1214.
mod text_only {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<T: Serialize, S: Serializer>(value: &T, output: S) -> Result<S::Ok, S::Error> {
        if output.is_human_readable() { value.serialize(output) } else { output.serialize_unit() }
    }

    pub(super) fn deserialize<'de, T, D>(input: D) -> Result<T, D::Error>
    where
        T: Deserialize<'de> + Default,
        D: Deserializer<'de>,
    {
        if input.is_human_readable() {
            T::deserialize(input)
        } else {
            <()>::deserialize(input).map(|()| T::default())
        }
    }
}

/// The state machine of [`MAP_GROUP`]. It is a separate type so that its commands stay private.
#[derive(Default)]
pub(crate) struct MapMachine(pub(crate) ShardMap);

impl StateMachine for MapMachine {
    type Command = MapCommand;
    type Output = Result<(), String>;

    const INFO: MachineInfo = MachineInfo { has_clients: false, ..MachineInfo::DEFAULT };

    fn apply(&mut self, at: Position, command: MapCommand) -> Result<(), String> {
        self.0.apply(at.id.index, command)
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let map = self.0.clone();
        Some(Box::new(move |writer| Ok(serde_json::to_writer(writer, &map)?)))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        self.0 = serde_json::from_reader(reader)?;
        Ok(())
    }

    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        MapMachine::default().restore(reader)
    }

    fn digest(&self) -> Option<Digest> {
        Some(Digest::of(&self.0))
    }
}
