//! Copies shards from a backup into their groups: all shards of a new cluster, or those of a lost group.
//!
//! The map marks these shards as awaiting a backup, with a generation that no group has served. They then
//! travel through the log like moving shards. Nodes reject their requests until the map has removed the mark.
//! A missing shard needs no mark.

use std::{
    fs::File,
    io::{self, BufReader},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::{
    codec::{
        backup_file::{BackupReader, SavedShard},
        guard::guarded,
    },
    environment::runtime::{Watch, on_worker, sleep, until},
    model::{
        config::Config,
        error::WriteError,
        membership::Membership,
        types::{NodeId, ShardId},
    },
    node::{FirstState, Leading, creation::found_cluster},
    shards::{
        requests::{
            BackupRequest, Outcome, Owner, Reply, Request, Target, problem, unreachable, write_error,
        },
        routing::{Pace, PartSize, Router},
        state::{
            Application, MapCommand, MapError, MapMachine, Placement, SHARDS_MAX, ShardMap, allowed_version,
        },
        versions::release,
    },
};

/// The delay before a shard is sent again, and how often that happens before the file is opened again.
pub(crate) const RETRY_AFTER: Duration = Duration::from_millis(500);
const ATTEMPTS_MAX: u32 = 20;

type Reader = BackupReader<BufReader<File>>;

/// What this node remembers for restores.
#[derive(Default)]
pub(crate) struct Restores {
    /// The backup from which the cluster starts, if this node has it.
    pub(crate) file: Watch<Option<PathBuf>>,
    /// An operator sends a shard in many calls.
    pace: Mutex<Option<Pace>>,
}

/// Checks that this build can restore all shards of a backup. Returns the first state of group 0.
pub(crate) fn first_map(application: &'static dyn Application, config: &Config) -> FirstState {
    let version_allowed: u32 = allowed_version(application, config);
    Arc::new(move |file| check_shards(application, file, version_allowed))
}

fn check_shards(application: &dyn Application, file: &Path, version_allowed: u32) -> Result<Vec<u8>, String> {
    let damaged = |error: io::Error| format!("{error}; use another backup");
    let mut reader: Reader = BackupReader::open(file).map_err(damaged)?;
    let shards: u32 = reader.shards().filter(|shards| *shards <= SHARDS_MAX).ok_or(
        "it is the backup of one Raft group, but this node is sharded; restore it with the program that has \
         saved it",
    )?;
    while let Some(SavedShard { shard, version, data }) = reader.next_shard().map_err(damaged)? {
        if version > version_allowed {
            return Err(format!(
                "it needs version {version} of the application, but this node allows version \
                 {version_allowed}; start the newer build, without a lower `version_max`"
            ));
        }
        guarded(|| application.try_restore(&data)).map_err(|reason| {
            format!("this build cannot read shard {shard} ({reason}); start the build that has saved it")
        })?;
    }
    serde_json::to_vec(&ShardMap::of_backup(reader.header().snapshot.id, shards)).map_err(|it| it.to_string())
}

/// The task of the map's leader in a cluster that starts from a backup.
pub(crate) async fn restore_cluster(
    router: Arc<Router>,
    restores: Arc<Restores>,
    leading: Leading<MapMachine>,
) {
    router.map.wait_for(|map| !map.groups.is_empty()).await;
    let mut logged: Option<String> = None;
    while let Some(backup) = router.map.get().restores {
        let result: Result<(), String> = match restores.file.get() {
            Some(file) => restore_from(&router, &restores, file, backup).await,
            None => Err("this node does not have the backup".to_owned()),
        };
        if let Err(reason) = result {
            if logged.replace(reason.clone()).as_ref() != Some(&reason) {
                tracing::error!(
                    ?reason,
                    "the restore can't continue here; if no node continues it, run `raftctl init --restore`"
                );
            }
            // Another node may have the file.
            leading.sleep(router.config.request_timeout).await;
            let _ = router.map_node.transfer_leadership(other_voter(&router).await).await;
        }
        leading.sleep(RETRY_AFTER).await;
    }
}

/// See [`Groups::found_shards`](crate::Groups::found_shards).
pub(crate) async fn found(
    router: &Router,
    restores: &Restores,
    members: Option<Membership>,
    backup: Option<PathBuf>,
) -> Result<bool, String> {
    let first_map: FirstState = first_map(router.application, &router.config);
    let is_new: bool = match members {
        Some(members) => {
            found_cluster(router.map_node.cast(), members, backup.clone(), Some(first_map)).await?
        }
        None => false,
    };
    if backup.is_some() {
        restores.file.set(backup);
    }
    Ok(is_new)
}

/// Returns when no shard awaits the backup from which the cluster has started, or when the node stops.
pub(crate) async fn restored(router: &Router) {
    let restored = router.map.wait_for(|map| !map.groups.is_empty() && map.restores.is_none());
    until(router.map_node.stopped(), restored).await;
}

async fn other_voter(router: &Router) -> Option<NodeId> {
    let mut voters: Vec<NodeId> = router.map_node.membership().await.voters().into_iter().collect();
    voters.retain(|node| *node != router.groups.id());
    voters.get(router.runtime().random() as usize % voters.len().max(1)).copied()
}

/// Restores each shard that awaits a backup. Returns an error if the file is unusable.
async fn restore_from(
    router: &Router,
    restores: &Restores,
    file: PathBuf,
    backup: u64,
) -> Result<(), String> {
    let name: String = file.display().to_string();
    let unusable = |error: io::Error| format!("cannot read {name}: {error}");
    let stopped = || "the node has stopped".to_owned();
    let opened = on_worker(router.runtime(), "backup", move || BackupReader::open(&file)).await;
    let mut reader: Reader = opened.ok_or_else(stopped)?.map_err(unusable)?;
    if reader.header().snapshot.id != backup {
        return Err(format!("{name} is not the backup from which the cluster has started"));
    }
    loop {
        let read = on_worker(router.runtime(), "backup", move || (reader.next_shard(), reader)).await;
        let next: io::Result<Option<SavedShard>>;
        (next, reader) = read.ok_or_else(stopped)?;
        let Some(saved) = next.map_err(unusable)? else { return Ok(()) };
        for attempt in 1..=ATTEMPTS_MAX {
            let Err(error) = restore_shard(router, restores, &saved).await else { break };
            if attempt == ATTEMPTS_MAX {
                tracing::warn!(
                    shard = %saved.shard, %error, "cannot restore a shard; retrying later"
                );
            }
            sleep(router.runtime(), RETRY_AFTER).await;
        }
    }
}

async fn restore_shard(router: &Router, restores: &Restores, saved: &SavedShard) -> Result<(), MapError> {
    let Some(target) = awaiting(router, saved.shard).await? else { return Ok(()) };
    // Each initial member has allowed this version at its first start, so a quorum is enough to use it.
    router.replicas.decide(saved.version.min(release(router).allowed));
    // The log gets the result. If the replicas called the method, their states would depend on their
    // releases.
    let (application, data) = (router.application, saved.data.clone());
    let start = move || guarded(|| application.start_from_backup(&data));
    let started = on_worker(router.runtime(), "backup", start).await.ok_or(WriteError::Stopped)?;
    let saved: SavedShard = SavedShard { data: started.map_err(MapError::Refused)?.into(), ..*saved };
    install(router, restores, target, true, saved.data.clone()).await?;
    open(router, target, saved.version, saved.checksum()).await?;
    remove_mark(router, target).await
}

pub(crate) async fn read_placement(router: &Router, shard: ShardId) -> Result<Placement, MapError> {
    router.known_map().await?;
    let placement = router.map_node.read(move |map| map.0.placement(shard)).await.map_err(write_error)?;
    placement.map_err(MapError::Refused)
}

/// Returns where a shard must be restored, or `None` if it has its data.
pub(crate) async fn awaiting(router: &Router, shard: ShardId) -> Result<Option<Target>, MapError> {
    let Placement { group, generation, moving_to, awaits_backup } = read_placement(router, shard).await?;
    if let Some(next) = moving_to.filter(|_| awaits_backup) {
        return Err(unreachable(format!("shard {shard} must first move from group {group} to {next}")).into());
    }
    Ok(awaits_backup.then_some(Target { shard, owner: Owner { generation, group }, waits: false }))
}

pub(crate) async fn install(
    router: &Router,
    restores: &Restores,
    target: Target,
    is_start: bool,
    data: Bytes,
) -> Result<(), MapError> {
    let mut size = PartSize::new(router);
    size.pace = restores.pace.lock().filter(|_| !is_start).unwrap_or(size.pace);
    for (number, part) in size.split(data).enumerate() {
        let is_first: bool = is_start && number == 0;
        send_step(router, target, BackupRequest::Install { is_first, part }).await?;
    }
    *restores.pace.lock() = Some(size.pace);
    Ok(())
}

pub(crate) async fn open(
    router: &Router,
    target: Target,
    version: u32,
    checksum: u32,
) -> Result<(), MapError> {
    send_step(router, target, BackupRequest::Open { checksum, version }).await?;
    tracing::info!(
        shard = %target.shard, group = %target.owner.group, "a shard was restored"
    );
    Ok(())
}

pub(crate) async fn remove_mark(router: &Router, target: Target) -> Result<(), MapError> {
    let restored = MapCommand::Restored { shard: target.shard, generation: target.owner.generation };
    router.map_node.write(restored).await?.map_err(MapError::Refused)
}

async fn send_step(router: &Router, target: Target, request: BackupRequest) -> Result<(), MapError> {
    let failed = |reason: String| {
        format!("cannot restore shard {} in group {}: {reason}", target.shard, target.owner.group)
    };
    let mut outcome: Outcome = Err(WriteError::Stopped);
    for node in router.members(target.owner.group) {
        outcome = router.send_to_node(node, target, Request::Backup(request.clone())).await;
        // After these errors, the node has done nothing.
        let Err(WriteError::NotLeader { .. } | WriteError::Stopped | WriteError::Unreachable { .. }) =
            outcome
        else {
            break;
        };
    }
    match outcome {
        Ok(Reply::Step(result)) => result.map_err(|reason| MapError::Refused(failed(reason))),
        other => Err(unreachable(failed(problem(other))).into()),
    }
}
