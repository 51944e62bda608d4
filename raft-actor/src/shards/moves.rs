//! The task of a data group's leader: it compares the shards of the group with the map, pulls those that are
//! moving to the group, and deletes those that have left.

mod mismatch;
mod stuck_moves;
mod transfer;
pub(super) mod unreadable;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use self::transfer::Transfer;
pub(super) use self::{
    stuck_moves::Arrivals,
    transfer::{Trials, freeze, serve_export},
};
use super::{
    Error, RETRY_MAX, RETRY_MIN,
    backup::Restores,
    recovery::{check_removal, frozen_for},
    requests::{Reply, Request, Target},
    routing::{PartSize, Router, ShardCopy, WAIT_MAX},
    state::{
        GroupCommand, GroupState, MapCommand, MapError, MapMachine, Placement, Replica, ShardMap, Stage, Step,
    },
};
use crate::{
    environment::runtime::{Backoff, timeout},
    model::types::{GroupId, LogIndex, ShardId},
    node::{Leading, Untyped},
};

pub(super) struct Migrations {
    pub(super) router: Arc<Router>,
    pub(super) replica: Replica,
    pub(super) leading: Leading<Untyped>,
    pub(super) arrivals: Arc<Arrivals>,
    pub(super) restores: Arc<Restores>,
}

impl Migrations {
    pub(super) async fn run(self) {
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        let mut logged = None;
        loop {
            let map = self.router.map.get();
            match self.follow(&map).await.map_err(|error| error.to_string()) {
                Ok(stored) => {
                    backoff.reset();
                    logged = None;
                    self.wait_for_work(map, &stored).await;
                }
                Err(error) => {
                    self.arrivals.note_error(self.replica.group(), &error);
                    if logged.replace(error.clone()).as_ref() != Some(&error) {
                        tracing::warn!(
                            %error, "cannot update the shards of this group; retrying"
                        );
                    }
                    self.leading.sleep(backoff.next(self.router.runtime().random())).await;
                }
            }
        }
    }

    /// Waits for a change of the map that concerns this group. Otherwise, every change would cost a
    /// linearizable read in every group.
    async fn wait_for_work(&self, mut known: Arc<ShardMap>, stored: &BTreeSet<ShardId>) {
        let group: GroupId = self.replica.group();
        let is_here = |placement: &Placement| placement.group == group || placement.moving_to == Some(group);
        loop {
            self.router.map_changed(&known).await;
            let map: Arc<ShardMap> = self.router.map.get();
            if map.groups.get(&group) != known.groups.get(&group)
                || map.shards.len() != known.shards.len()
                || map.placements().zip(&known.shards).any(|((shard, new), old)| {
                    // A shard that has moved twice can have passed through this group.
                    let has_skipped: bool = new.generation > old.generation.saturating_add(1);
                    new != *old && (has_skipped || is_here(old) || is_here(&new) || stored.contains(&shard))
                })
            {
                return;
            }
            known = map;
        }
    }

    /// Does everything that the map expects from this group. Returns the shards that the group has stored.
    async fn follow(&self, map: &ShardMap) -> Result<BTreeSet<ShardId>, Error> {
        let group = self.replica.group();
        // Before the group serves, the map records that it exists. From then on, an empty replica joins it.
        if let Some(initial) = map.groups.get(&group).filter(|group| group.members_index.is_none()) {
            let members = MapCommand::Members { group, members: initial.members.clone(), index: LogIndex(1) };
            self.router.map_node.write(members).await??;
        }
        if map.groups.get(&group).is_some_and(|group| group.state == GroupState::Starting) {
            self.router.map_node.write(MapCommand::Started(group)).await??;
        }
        let mut stages = self.replica.read(|shards| shards.stages()).await?;
        // The files of a group that was given up can be newer than the backup, so they must not change.
        if !map.groups.contains_key(&group) {
            return Ok(stages.into_keys().collect());
        }
        let is_new = |(shard, it): &(ShardId, Placement)| {
            it.group == group && it.generation == 1 && !stages.contains_key(shard)
        };
        let new = Vec::from_iter(map.placements().filter(is_new).map(|(shard, _)| shard));
        if !new.is_empty() {
            self.replica.write_in(self.leading.fence(), GroupCommand::Create(new)).await?;
        }
        let resolved = self.resolve_mismatches(map, &mut stages).await;
        let deleted = self.delete_all(map, &stages).await;
        self.pull_all(map).await.and(resolved).and(deleted)?;
        Ok(stages.into_keys().collect())
    }

    /// Deletes the frozen copies of the shards that have left. The map is no proof of a newer copy, because
    /// the next group can lose it in a recovery.
    async fn delete_all(
        &self,
        map: &ShardMap,
        stages: &BTreeMap<ShardId, (u64, Stage)>,
    ) -> Result<(), Error> {
        let mut unconfirmed = BTreeMap::new();
        for (shard, placement) in map.placements().filter(|(_, it)| it.has_data()) {
            let Some(&(generation, Stage::Frozen { .. })) = stages.get(&shard) else { continue };
            if generation >= placement.generation || unconfirmed.contains_key(&placement.group) {
                continue;
            }
            let owner = Target { shard, owner: placement.owner(), waits: true };
            let probe = self.router.send_to_group(owner, Request::Index(None));
            let is_replaced = match timeout(self.router.runtime(), 2 * WAIT_MAX, probe).await {
                Some(Ok(Reply::Index(_))) => true,
                Some(Ok(_)) => self.offer_copy(shard, generation).await?,
                Some(Err(_)) | None => false,
            };
            match is_replaced {
                true => self.step(shard, generation, Step::Delete).await?,
                false => _ = unconfirmed.insert(placement.group, shard),
            }
        }
        unconfirmed.first_key_value().map_or(Ok(()), |(group, shard)| {
            Err(format!("keeping the old copy of shard {shard} until group {group} serves that shard").into())
        })
    }

    /// Pulls one shard at a time, so that the others are served in the meantime.
    async fn pull_all(&self, map: &ShardMap) -> Result<(), Error> {
        let group = self.replica.group();
        let (mut unavailable, mut result) = (Vec::new(), Ok(()));
        for (shard, placement) in map.placements().filter(|(_, shard)| shard.moving_to == Some(group)) {
            let (from, generation) = (placement.group, placement.generation + 1);
            let failed = |error| Error::from(format!("cannot pull shard {shard} from group {from}: {error}"));
            let source = Target { shard, owner: placement.owner(), waits: false };
            if !self.replica.read(move |shards| shards.has_opened(shard, generation)).await? {
                if unavailable.contains(&from) {
                    continue;
                }
                let _hold = self.replica.0.turns.moves.hold();
                match self.freeze(source).await {
                    // The shard is unavailable now. If the copy fails, retry it before freezing more shards.
                    Ok(transfer) => self.copy(transfer, source).await.map_err(failed)?,
                    Err(error) => {
                        unavailable.push(from);
                        result = Err(failed(error));
                        continue;
                    }
                }
            }
            if !placement.awaits_backup && self.would_drop_owner(shard, from).await? {
                result = Err(failed("the shard map has lost moves of this shard; restore a backup".into()));
                continue;
            }
            if let Err(error) = self.check_last_move(map, shard, placement).await {
                result = Err(failed(error.into()));
                continue;
            }
            let mut moved: MapCommand = MapCommand::Moved { shard, generation };
            if placement.awaits_backup {
                match frozen_for(&self.router, source).await {
                    Ok(frozen_for) => {
                        let frozen_for = frozen_for.unwrap_or(group);
                        moved = MapCommand::Diverted { shard, generation, group, frozen_for };
                    }
                    Err(error) => {
                        result = Err(failed(error.into()));
                        continue;
                    }
                }
            }
            self.router.map_node.write(moved).await??;
        }
        result
    }

    /// The end of a move removes its source if that is leaving, and has no other shard.
    async fn check_last_move(&self, map: &ShardMap, shard: ShardId, of: Placement) -> Result<(), MapError> {
        let is_leaving =
            self.router.map.get().groups.get(&of.group).is_some_and(|it| it.state == GroupState::Leaving);
        let follows = |(other, it): (ShardId, Placement)| {
            it.group == of.group && (it.moving_to.is_none() || it.moving_to == of.moving_to && other > shard)
        };
        if is_leaving && !map.placements().any(follows) {
            check_removal(&self.router, of.group).await?;
        }
        Ok(())
    }

    /// Returns whether a shard has left this group before the map knows of its arrival, while `from` leaves
    /// the cluster. After a recovery of group 0, `from` can have the only copy.
    async fn would_drop_owner(&self, shard: ShardId, from: GroupId) -> Result<bool, Error> {
        let stage = self.replica.read(move |shards| shards.stages().get(&shard).map(|it| it.1)).await?;
        let to: GroupId = self.replica.group();
        // The router's copy of the map may only be late.
        let is_drained = move |MapMachine(map): &MapMachine| {
            map.groups.get(&from).is_some_and(|it| it.state == GroupState::Leaving)
                && map.placement(shard).is_ok_and(|it| (it.group, it.moving_to) == (from, Some(to)))
        };
        Ok(stage != Some(Stage::Serving) && self.router.map_node.read(is_drained).await?)
    }

    async fn freeze(&self, source: Target) -> Result<Transfer<'_>, Error> {
        // The member list contains the version of the application.
        let status = self.replica.status().await;
        if status.membership_log_id.index > status.commit_index {
            return Err("a membership change is in progress".into());
        }
        Ok(Transfer::begin(&self.router, source, self.replica.group(), status.membership).await?)
    }

    /// Copies a frozen shard into the log of this group, and opens it.
    async fn copy(&self, transfer: Transfer<'_>, source: Target) -> Result<(), Error> {
        let (shard, generation) = (source.shard, source.owner.generation + 1);
        let ShardCopy { bytes, checksum } = transfer.fetch(&self.arrivals).await?;
        for (number, part) in PartSize::new(&self.router).split(bytes.clone()).enumerate() {
            let install = Step::Install { is_first: number == 0, part };
            self.step(shard, generation, install).await?;
            self.arrivals.note_progress(self.replica.group(), self.router.runtime().now());
        }
        self.step(shard, generation, Step::Open { checksum }).await?;
        tracing::info!(
            %shard, from = %source.owner.group, bytes = bytes.len(), "a shard has arrived"
        );
        Ok(())
    }

    pub(super) async fn step(&self, shard: ShardId, generation: u64, step: Step) -> Result<(), Error> {
        step_result(
            self.replica.write_in(self.leading.fence(), GroupCommand::Step(shard, generation, step)).await?,
        )
    }
}

fn step_result(reply: Reply) -> Result<(), Error> {
    match reply {
        Reply::Step(result) => Ok(result?),
        _ => Err("unexpected reply".into()),
    }
}
