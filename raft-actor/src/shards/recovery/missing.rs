//! Finds the shards that no group has, after a data group or the map has lost committed entries.
//!
//! Every replica checks its group at its start and after each arrival, so a new leader already knows the
//! result. Until the first result, the shards of a leader count as unavailable.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use parking_lot::Mutex;

use crate::{
    environment::runtime::{Backoff, sleep},
    model::{
        status::{Alarm, Evidence, problems::ProblemKind},
        types::{GroupId, ShardId},
    },
    node::Consistency,
    shards::{
        Error, RETRY_MAX, RETRY_MIN,
        requests::{BackupRequest, CopyInfo, Outcome, Owner, Reply, Request, Target},
        routing::Router,
        state::{GroupState, Placement, Replica, ShardMap, Stage},
    },
};

/// An alarm names at most this many shards.
const NAMED_MAX: usize = 8;

/// Why a shard counts as unavailable although its group works.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Absence {
    Unchecked,
    /// The trail of its moves ends at this group, which has no copy.
    Lost(Owner),
    /// It has moved to a group that the map has never had.
    InUnknownGroup(GroupId),
}

/// What a replica knows about the shards of its group. Those that are present have no entry.
#[derive(Clone, Default, PartialEq)]
struct Absences(BTreeMap<ShardId, Absence>);

/// The [`Absences`] of each replica that has started on this node.
#[derive(Default)]
pub(crate) struct MissingShards(Mutex<BTreeMap<GroupId, Absences>>);

impl MissingShards {
    pub(crate) fn mark_unchecked(&self, map: &ShardMap, group: GroupId) {
        let absences = Absences(owned(map, group).map(|(shard, _)| (shard, Absence::Unchecked)).collect());
        self.0.lock().insert(group, absences);
    }

    pub(crate) fn add_to(&self, evidence: &mut Evidence, group: GroupId) {
        let groups = self.0.lock();
        let Some(absences) = groups.get(&group) else { return };
        for (&shard, absence) in &absences.0 {
            match absence {
                Absence::Lost(_) => evidence.missing_shards.insert(shard),
                _ => evidence.unconfirmed_shards.entry(group).or_default().insert(shard),
            };
        }
        evidence.alarms.extend(absences.alarms());
    }
}

impl Absences {
    fn alarms(&self) -> impl Iterator<Item = Alarm> {
        let [mut lost, mut unknown]: [BTreeMap<GroupId, BTreeSet<ShardId>>; 2] = Default::default();
        for (&shard, &absence) in &self.0 {
            match absence {
                Absence::Unchecked => {}
                Absence::Lost(owner) => _ = lost.entry(owner.group).or_default().insert(shard),
                Absence::InUnknownGroup(group) => _ = unknown.entry(group).or_default().insert(shard),
            }
        }
        let lost = lost.into_iter().map(|(group, shards)| {
            let message = format!(
                "Group {group} has lost {}. Run `raftctl shard restore` with the latest backup, as \"Restore \
                 missing shards\" in the book describes.",
                names(&shards)
            );
            ProblemKind::ShardsMissing.alarm(message)
        });
        lost.chain(unknown.into_iter().map(|(group, shards)| {
            let message = format!(
                "The shard map has lost group {group}, and with it {}. Run `raftctl shard join {group} \
                 --no-wait`, with the group's former nodes in `--members`.",
                names(&shards)
            );
            ProblemKind::GroupMissing.alarm(message)
        }))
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

/// Returns the shards whose data the map expects in this group.
fn owned(map: &ShardMap, group: GroupId) -> impl Iterator<Item = (ShardId, Placement)> {
    map.placements().filter(move |(_, it)| it.group == group && it.has_data())
}

/// Keeps the [`Absences`] of a replica current.
pub(crate) async fn watch(router: Arc<Router>, missing: Arc<MissingShards>, replica: Replica) {
    let (group, mut backoff) = (replica.group(), Backoff::new(RETRY_MIN, RETRY_MAX));
    loop {
        let map = router.map.get();
        if check(&router, &missing, &replica, &map).await.is_ok_and(|is_complete| is_complete) {
            backoff.reset();
            let has_changed = |(shard, it): (ShardId, Placement)| map.placement(shard) != Ok(it);
            router.map.wait_for(|new| owned(new, group).any(has_changed)).await;
        } else {
            sleep(router.runtime(), backoff.next(router.runtime().random())).await;
        }
    }
}

/// Returns whether all shards are present.
async fn check(
    router: &Router,
    missing: &MissingShards,
    replica: &Replica,
    map: &ShardMap,
) -> Result<bool, Error> {
    let group = replica.group();
    let stages = replica.read(|shards| shards.stages()).await?;
    let previous = missing.0.lock().get(&group).cloned().unwrap_or_default();
    let (mut absences, mut has_failed) = (Absences::default(), false);
    for (shard, placement) in owned(map, group) {
        match stages.get(&shard) {
            Some((_, Stage::Serving)) => continue,
            Some((generation, Stage::Frozen { .. }))
                if *generation == placement.generation && placement.moving_to.is_some() =>
            {
                continue;
            }
            _ => {}
        }
        let absence = search(router, map, shard, placement).await.unwrap_or_else(|_| {
            has_failed = true;
            previous.0.get(&shard).copied()
        });
        absences.0.extend(absence.map(|it| (shard, it)));
    }
    if absences != previous {
        absences.alarms().for_each(|alarm| tracing::error!("{}", alarm.message));
    }
    let is_complete = absences.0.is_empty() && !has_failed;
    missing.0.lock().insert(group, absences);
    Ok(is_complete)
}

/// Follows the moves of a shard from its placement on. Returns `None` if a group has the shard, or if the
/// placement is outdated.
pub(super) async fn search(
    router: &Router,
    map: &ShardMap,
    shard: ShardId,
    placement: Placement,
) -> Result<Option<Absence>, Error> {
    let is_unknown = |group| !map.groups.contains_key(&group) && !map.former_groups.contains(&group);
    let mut owner = placement.owner();
    while map.groups.contains_key(&owner.group) {
        owner = match look(router, shard, owner).await? {
            Reply::Redirect(Some(next)) if next.generation > owner.generation => next,
            // The group creates the first generation itself.
            Reply::Redirect(_) if owner.generation == 1 => return Ok(None),
            Reply::Redirect(_) => break,
            // The map's next move can't take this copy.
            Reply::Copy(CopyInfo { generation, frozen_for: Some(group), .. })
                if generation > placement.generation || is_unknown(group) =>
            {
                Owner { generation: generation + 1, group }
            }
            _ => return Ok(None),
        };
    }
    let absence =
        if is_unknown(owner.group) { Absence::InUnknownGroup(owner.group) } else { Absence::Lost(owner) };
    Ok(is_current(router, shard, placement).await?.then_some(absence))
}

/// Returns the latest copy of a shard that any group has.
pub(super) async fn latest_copy(
    router: &Router,
    map: &ShardMap,
    shard: ShardId,
) -> Result<Option<Owner>, String> {
    let mut latest = None;
    for (&group, _) in map.groups.iter().filter(|(_, it)| it.state != GroupState::Starting) {
        match look(router, shard, Owner { generation: 1, group }).await {
            Ok(Reply::Copy(CopyInfo { generation, .. })) => {
                latest = latest.max(Some(Owner { generation, group }));
            }
            Ok(_) => {}
            Err(error) => {
                return Err(format!(
                    "group {group} may have a copy of shard {shard}, but is unavailable: {error}; if its \
                     majority is gone, first run `raftctl shard recover {group}`"
                ));
            }
        }
    }
    Ok(latest)
}

/// Asks a group for this generation of a shard, or a later one.
pub(super) async fn look(router: &Router, shard: ShardId, owner: Owner) -> Outcome {
    let take = BackupRequest::look(Consistency::Linearizable);
    router.send_to_group(Target { shard, owner, waits: false }, Request::Backup(take)).await
}

/// The router's copy of the map may be late.
pub(crate) async fn is_current(router: &Router, shard: ShardId, placement: Placement) -> Result<bool, Error> {
    Ok(router.map_node.read(move |map| map.0.placement(shard) == Ok(placement)).await?)
}
