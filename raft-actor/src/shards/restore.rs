//! Copies shards from a backup into their groups: all shards of a new cluster, or those of a lost group.
//!
//! The map marks these shards as awaiting a backup, with a generation that no group has served. They then
//! travel through the log like moving shards. Nodes reject their requests until the map has removed the mark.

use std::{
    fs::File,
    io::{self, BufReader},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;

use super::{
    Sharded, ShardedNode,
    backup::problem,
    copies::{BackupRequest, needs_version},
    data_group::{Owner, Reply},
    map::{MapCommand, MapError, MapMachine, Placement, SHARDS_MAX, ShardMap},
    peers::unreachable,
    routing::{Request, Router, Target, write_error},
    shard::Shard,
    versions::Probe,
};
use crate::{
    backup::{BackupReader, SavedShard},
    node::{Consistency, Leading},
    runtime::{on_worker, sleep},
    state_machine::guarded,
    types::{GroupId, NodeId, ShardId},
};

/// The delay before a shard is sent again, and how often that happens before the file is opened again.
const RETRY_AFTER: Duration = Duration::from_millis(500);
const ATTEMPTS_MAX: u32 = 20;

type Reader = BackupReader<BufReader<File>>;

/// Checks that this build can restore all shards of a backup. Returns the first state of group 0.
pub(super) fn first_map<S: Sharded>(file: &Path, version_allowed: u32) -> Result<Vec<u8>, String> {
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
        guarded(|| Shard::<S>::restore(&data)).map_err(|reason| {
            format!("this build cannot read shard {shard} ({reason}); start the build that has saved it")
        })?;
    }
    serde_json::to_vec(&ShardMap::of_backup(reader.header().snapshot.id, shards)).map_err(|it| it.to_string())
}

/// The task of the map's leader in a cluster that starts from a backup.
pub(super) async fn restore_cluster<S: Sharded>(
    router: Arc<Router<S>>,
    leading: Leading<MapMachine>,
    file: Option<PathBuf>,
) {
    router.map.wait_for(|map| !map.groups.is_empty()).await;
    let mut logged: Option<String> = None;
    while let Some(backup) = router.map.get().restores {
        let result: Result<(), String> = match &file {
            Some(file) => router.restore_from(file.clone(), backup).await,
            None => Err("this node was started without the backup".to_owned()),
        };
        if let Err(reason) = result {
            if logged.replace(reason.clone()).as_ref() != Some(&reason) {
                tracing::error!(?reason, "the restore can't continue; each node needs the same `restore`");
            }
            // Another node may have the file.
            leading.sleep(router.config.request_timeout).await;
            let _ = router.map_node.transfer_leadership(router.other_voter().await).await;
        }
        leading.sleep(RETRY_AFTER).await;
    }
}

impl<S: Sharded> Router<S> {
    async fn other_voter(&self) -> Option<NodeId> {
        let mut voters: Vec<NodeId> = self.map_node.membership().await.voters().into_iter().collect();
        voters.retain(|node| *node != self.groups.id());
        voters.get(self.runtime().random() as usize % voters.len().max(1)).copied()
    }

    /// Restores each shard that awaits a backup. Returns an error if the file is unusable.
    async fn restore_from(&self, file: PathBuf, backup: u64) -> Result<(), String> {
        let name: String = file.display().to_string();
        let unusable = |error: io::Error| format!("cannot read {name}: {error}");
        let stopped = || "the node has stopped".to_owned();
        let opened = on_worker(self.runtime(), "backup", move || BackupReader::open(&file)).await;
        let mut reader: Reader = opened.ok_or_else(stopped)?.map_err(unusable)?;
        if reader.header().snapshot.id != backup {
            return Err(format!("{name} is not the backup from which the cluster has started"));
        }
        loop {
            let read = on_worker(self.runtime(), "backup", move || (reader.next_shard(), reader)).await;
            let next: io::Result<Option<SavedShard>>;
            (next, reader) = read.ok_or_else(stopped)?;
            let Some(saved) = next.map_err(unusable)? else { return Ok(()) };
            for attempt in 1..=ATTEMPTS_MAX {
                let Err(error) = self.restore_shard(&saved).await else { break };
                if attempt == ATTEMPTS_MAX {
                    tracing::warn!(shard = %saved.shard, %error, "cannot restore a shard; retrying later");
                }
                sleep(self.runtime(), RETRY_AFTER).await;
            }
        }
    }

    async fn restore_shard(&self, saved: &SavedShard) -> Result<(), MapError> {
        let Some(target) = self.awaiting(saved.shard).await? else { return Ok(()) };
        // Each attempt would add the whole shard to the log.
        if saved.version > self.decided_version() {
            return Err(MapError::Refused(needs_version(saved.version, self.decided_version())));
        }
        self.install(target, true, saved.data.clone()).await?;
        self.open(target, saved.version, saved.checksum()).await
    }

    /// Returns where a shard must be restored, or `None` if it has its data.
    async fn awaiting(&self, shard: ShardId) -> Result<Option<Target>, MapError> {
        self.known_map().await?;
        let placement = self.map_node.read(move |map| map.0.placement(shard)).await.map_err(write_error)?;
        let Placement { group, generation, awaits_backup, .. } = placement.map_err(MapError::Refused)?;
        Ok(awaits_backup.then_some(Target { shard, owner: Owner { generation, group }, waits: false }))
    }

    async fn install(&self, target: Target, is_start: bool, data: Bytes) -> Result<(), MapError> {
        for (number, part) in data.chunks(self.part_bytes() as usize).enumerate() {
            let is_first: bool = is_start && number == 0;
            self.send_step(target, BackupRequest::Install { is_first, part: data.slice_ref(part) }).await?;
        }
        Ok(())
    }

    async fn open(&self, target: Target, version: u32, checksum: u32) -> Result<(), MapError> {
        let Target { shard, owner: Owner { generation, group }, .. } = target;
        self.send_step(target, BackupRequest::Open { checksum, version }).await?;
        self.map_node.write(MapCommand::Restored { shard, generation }).await?.map_err(MapError::Refused)?;
        tracing::info!(%shard, %group, "a shard was restored from a backup");
        Ok(())
    }

    async fn send_step(&self, target: Target, request: BackupRequest) -> Result<(), MapError> {
        let failed = |reason: String| {
            format!("cannot restore shard {} in group {}: {reason}", target.shard, target.owner.group)
        };
        match self.send_to_group(target, Request::Backup(request)).await {
            Ok(Reply::Step(result)) => result.map_err(|reason| MapError::Refused(failed(reason))),
            other => Err(unreachable(failed(problem(other))).into()),
        }
    }

    /// Returns whether any member of a group can serve a linearizable read.
    async fn has_quorum(&self, group: GroupId, responding: &[NodeId]) -> bool {
        // No group has this shard, so the member takes no copy.
        let target: Target =
            Target { shard: ShardId(u32::MAX), owner: Owner { generation: 0, group }, waits: false };
        let read: BackupRequest = BackupRequest::Take { backup: 0, consistency: Consistency::Linearizable };
        for node in self.members(group).into_iter().filter(|node| responding.contains(node)) {
            if self.send_to_node(node, target, Request::Backup(read.clone())).await.is_ok() {
                return true;
            }
        }
        false
    }
}

/// Recovering a data group that has lost its quorum for good. `raftctl shard recover` uses these methods.
impl<S: Sharded> ShardedNode<S> {
    /// Gives up a data group, **and with it all writes since the last backup**. Its shards go to the other
    /// groups, where they [await their data](Placement::awaits_backup). Its members keep their files. It is
    /// safe to repeat the call.
    ///
    /// # Errors
    ///
    /// See [`MapError`]. The node refuses if the group has a quorum, or if no other group has one.
    pub async fn give_up_group(&self, group: GroupId) -> Result<(), MapError> {
        let router: &Router<S> = &self.0;
        let map: ShardMap = self.map().await.map_err(write_error)?;
        if map.lost_groups.contains(&group) {
            return Ok(());
        }
        // The members of the groups come from this node's copy.
        router.map.wait_for(|copy| copy.revision >= map.revision).await;
        let mut responding: Vec<NodeId> = Vec::new();
        for node in router.map_node.membership().await.nodes().collect::<Vec<_>>() {
            match router.probe(node).await {
                Probe::Known(_) => responding.push(node),
                Probe::Silent => {}
                Probe::Legacy => {
                    let reason: String = format!("node {node} can't restore shards; upgrade it first");
                    return Err(MapError::Refused(reason));
                }
            }
        }
        if router.has_quorum(group, &responding).await {
            return Err(MapError::Refused(format!("group {group} has a quorum, so it needs no recovery")));
        }
        let mut heirs: Vec<GroupId> = Vec::new();
        for other in map.active_groups().filter(|other| *other != group).collect::<Vec<_>>() {
            if router.has_quorum(other, &responding).await {
                heirs.push(other);
            }
        }
        router.map_node.write(MapCommand::GiveUp { group, heirs }).await?.map_err(MapError::Refused)?;
        tracing::warn!(%group, "a group was given up; its shards await their data from a backup");
        Ok(())
    }

    /// Stores the next part of [`SavedShard::data`] for a shard that awaits a backup. Does nothing for any
    /// other shard.
    ///
    /// # Errors
    ///
    /// See [`MapError`]. After an error, begin again with the first part.
    pub async fn install_shard(&self, shard: ShardId, is_first: bool, part: Bytes) -> Result<(), MapError> {
        let Some(target) = self.0.awaiting(shard).await? else { return Ok(()) };
        self.0.install(target, is_first, part).await
    }

    /// Starts serving a shard whose parts are all [installed](ShardedNode::install_shard). The other arguments
    /// come from its [`SavedShard`]. Does nothing for a shard that awaits no backup.
    ///
    /// # Errors
    ///
    /// See [`MapError`]. The node refuses if a part is missing, or if its build can't read the shard.
    pub async fn open_shard(&self, shard: ShardId, version: u32, checksum: u32) -> Result<(), MapError> {
        let Some(target) = self.0.awaiting(shard).await? else { return Ok(()) };
        self.0.open(target, version, checksum).await
    }
}
