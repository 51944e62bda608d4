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

use crate::{
    backup::{BackupReader, SavedShard},
    config::Config,
    error::WriteError,
    membership::Membership,
    node::{AnyNode, Consistency, FirstState, Leading, creation::found_cluster},
    runtime::{BoxFuture, on_worker, sleep, until},
    shards::{
        Sharded,
        node::ShardedNode,
        recovery::Absence,
        requests::{
            BackupRequest, CopyInfo, Outcome, Owner, Reply, Request, Target, problem, unreachable,
            write_error,
        },
        routing::Router,
        state::{
            Application, MapChange, MapCommand, MapError, MapMachine, Placement, SHARDS_MAX, ShardMap,
            allowed_version,
        },
        versions::Probe,
    },
    state_machine::guarded,
    types::{GroupId, NodeId, Role, ShardId, Time},
};

/// Users' log filters name this target.
const LOG_TARGET: &str = "raft_actor::shards::restore";

/// The delay before a shard is sent again, and how often that happens before the file is opened again.
const RETRY_AFTER: Duration = Duration::from_millis(500);
const ATTEMPTS_MAX: u32 = 20;

type Reader = BackupReader<BufReader<File>>;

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
pub(crate) async fn restore_cluster(router: Arc<Router>, leading: Leading<MapMachine>) {
    router.map.wait_for(|map| !map.groups.is_empty()).await;
    let mut logged: Option<String> = None;
    while let Some(backup) = router.map.get().restores {
        let result: Result<(), String> = match router.backup_file.get() {
            Some(file) => router.restore_from(file, backup).await,
            None => Err("this node does not have the backup".to_owned()),
        };
        if let Err(reason) = result {
            if logged.replace(reason.clone()).as_ref() != Some(&reason) {
                tracing::error!(target: LOG_TARGET,
                    ?reason,
                    "the restore can't continue here; if no node continues it, run `raftctl init --restore`"
                );
            }
            // Another node may have the file.
            leading.sleep(router.config.request_timeout).await;
            let _ = router.map_node.transfer_leadership(router.other_voter().await).await;
        }
        leading.sleep(RETRY_AFTER).await;
    }
}

impl Router {
    /// See [`Groups::found_shards`](crate::Groups::found_shards).
    pub(crate) async fn found(
        &self,
        members: Option<Membership>,
        backup: Option<PathBuf>,
    ) -> Result<bool, String> {
        let first_map: FirstState = first_map(self.application, &self.config);
        let is_new: bool = match members {
            Some(members) => {
                found_cluster(self.map_node.cast(), members, backup.clone(), Some(first_map)).await?
            }
            None => false,
        };
        if backup.is_some() {
            self.backup_file.set(backup);
        }
        Ok(is_new)
    }

    /// Returns when no shard awaits the backup from which the cluster has started, or when the node stops.
    pub(crate) async fn restored(&self) {
        let restored = self.map.wait_for(|map| !map.groups.is_empty() && map.restores.is_none());
        until(self.map_node.stopped(), restored).await;
    }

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
                    tracing::warn!(target: LOG_TARGET, shard = %saved.shard, %error, "cannot restore a shard; retrying later");
                }
                sleep(self.runtime(), RETRY_AFTER).await;
            }
        }
    }

    async fn restore_shard(&self, saved: &SavedShard) -> Result<(), MapError> {
        let Some(target) = self.awaiting(saved.shard).await? else { return Ok(()) };
        // Each initial member has allowed this version at its first start, so a quorum is enough to use it.
        self.decide(saved.version.min(self.release().allowed));
        // The log gets the result. If the replicas called the method, their states would depend on their
        // releases.
        let (application, data) = (self.application, saved.data.clone());
        let start = move || guarded(|| application.start_from_backup(&data));
        let started = on_worker(self.runtime(), "backup", start).await.ok_or(WriteError::Stopped)?;
        let saved: SavedShard = SavedShard { data: started.map_err(MapError::Refused)?.into(), ..*saved };
        self.install(target, true, saved.data.clone()).await?;
        self.open(target, saved.version, saved.checksum()).await?;
        self.remove_mark(target).await
    }

    async fn read_placement(&self, shard: ShardId) -> Result<Placement, MapError> {
        self.known_map().await?;
        let placement = self.map_node.read(move |map| map.0.placement(shard)).await.map_err(write_error)?;
        placement.map_err(MapError::Refused)
    }

    /// Returns where a shard must be restored, or `None` if it has its data.
    async fn awaiting(&self, shard: ShardId) -> Result<Option<Target>, MapError> {
        let Placement { group, generation, moving_to, awaits_backup } = self.read_placement(shard).await?;
        if let Some(next) = moving_to.filter(|_| awaits_backup) {
            return Err(
                unreachable(format!("shard {shard} must first move from group {group} to {next}")).into()
            );
        }
        Ok(awaits_backup.then_some(Target { shard, owner: Owner { generation, group }, waits: false }))
    }

    /// Returns where a shard must be restored if it is missing. If its own group is
    /// unavailable, it does not count as missing, so that a caller can send all shards of a backup.
    ///
    /// The data comes from the group `holder`, or else from a backup. Only one source gets a target, so that
    /// two can't open different generations: the latest copy, or a backup if no copy is left.
    pub(crate) async fn lost(
        &self,
        shard: ShardId,
        holder: Option<GroupId>,
    ) -> Result<Option<Target>, MapError> {
        let placement = self.read_placement(shard).await?;
        let target = Target { shard, owner: placement.owner(), waits: false };
        let is_redirected =
            async || matches!(self.send_to_group(target, Request::Index(None)).await, Ok(Reply::Redirect(_)));
        if !placement.has_data() || !is_redirected().await {
            return Ok(None);
        }
        let map = self.read_map().await.map_err(write_error)?;
        let Ok(Some(Absence::Lost(last))) = self.search(&map, shard, placement).await else {
            return Ok(None);
        };
        let latest = self.latest_copy(&map, shard).await.map_err(MapError::Refused)?;
        let is_usable =
            |it: &Owner| it.generation < placement.generation || placement.moving_to == Some(it.group);
        match latest.filter(is_usable).map(|it| it.group) {
            source if source == holder => {}
            Some(group) if holder.is_none() => {
                return Err(MapError::Refused(format!(
                    "shard {shard} needs no backup, because it continues from a copy in group {group}; wait \
                     for that, and if nothing changes, give it a further group with `raftctl shard join`"
                )));
            }
            _ => return Ok(None),
        }
        // The first part would replace the holder's copy.
        if last == target.owner && holder != Some(last.group) {
            return Ok(Some(target));
        }
        // A move can't be cancelled. This one ends without data, and the next attempt finds another group.
        if let Some(group) = holder.filter(|it| placement.moving_to == Some(*it)) {
            let generation = placement.generation + 1;
            let arrived = MapCommand::Diverted { shard, generation, group, frozen_for: group };
            return self.map_node.write(arrived).await?.map(|()| None).map_err(MapError::Refused);
        }
        // The group can't open this generation, so the shard must move on.
        let no_group = || format!("no group can take shard {shard}; start one with `raftctl shard join`");
        let others = map.active_groups().filter(|it| *it != placement.group && holder != Some(*it));
        let to = placement.moving_to.or(others.min_by_key(|it| *it != last.group));
        let to = to.ok_or_else(|| MapError::Refused(no_group()))?;
        let change = MapCommand::Change(MapChange::Move { shard, to });
        self.map_node.write(change).await?.map_err(MapError::Refused)?;
        Ok(Some(Target { owner: Owner { generation: placement.generation + 1, group: to }, ..target }))
    }

    pub(crate) async fn install(&self, target: Target, is_start: bool, data: Bytes) -> Result<(), MapError> {
        // An operator sends a shard in many calls.
        let mut size = self.part_size();
        size.pace = self.routes().install_pace.filter(|_| !is_start).unwrap_or(size.pace);
        for (number, part) in size.split(data).enumerate() {
            let is_first: bool = is_start && number == 0;
            self.send_step(target, BackupRequest::Install { is_first, part }).await?;
        }
        self.routes().install_pace = Some(size.pace);
        Ok(())
    }

    pub(crate) async fn open(&self, target: Target, version: u32, checksum: u32) -> Result<(), MapError> {
        self.send_step(target, BackupRequest::Open { checksum, version }).await?;
        tracing::info!(target: LOG_TARGET, shard = %target.shard, group = %target.owner.group, "a shard was restored");
        Ok(())
    }

    async fn remove_mark(&self, Target { shard, owner, .. }: Target) -> Result<(), MapError> {
        let restored = MapCommand::Restored { shard, generation: owner.generation };
        self.map_node.write(restored).await?.map_err(MapError::Refused)
    }

    async fn send_step(&self, target: Target, request: BackupRequest) -> Result<(), MapError> {
        let failed = |reason: String| {
            format!("cannot restore shard {} in group {}: {reason}", target.shard, target.owner.group)
        };
        let mut outcome: Outcome = Err(WriteError::Stopped);
        for node in self.members(target.owner.group) {
            outcome = self.send_to_node(node, target, Request::Backup(request.clone())).await;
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

    /// Carries out a [`Request::Leads`].
    pub(crate) async fn leads(&self, group: GroupId) -> bool {
        let Some(replica) = self.routes().replicas.get(&group).cloned() else { return false };
        !replica.has_stopped() && replica.status().await.role == Role::Leader
    }

    /// Returns whether a member can serve a linearizable read, or leads the group. Reads also fail if the
    /// group is overloaded, and this node may have no connection to the leader.
    async fn has_quorum(&self, group: GroupId, responding: &[NodeId]) -> Result<bool, MapError> {
        // No group has this shard, so the member takes no copy.
        let nothing: Target =
            Target { shard: ShardId(u32::MAX), owner: Owner { generation: 0, group }, waits: false };
        let read: BackupRequest = BackupRequest::Take { backup: 0, consistency: Consistency::Linearizable };
        let members: Vec<NodeId> =
            self.members(group).into_iter().filter(|it| responding.contains(it)).collect();
        let deadline: Time = self.runtime().now().after(self.config.request_timeout);
        for &node in &members {
            if self.send_to_node(node, nothing, Request::Backup(read.clone())).await.is_ok() {
                return Ok(true);
            }
        }
        loop {
            for &node in &members {
                match self.send_to_node(node, Target::NODE, Request::Leads(group)).await {
                    Ok(Reply::Leads(true)) => return Ok(true),
                    Ok(Reply::Leads(false)) => {}
                    other => return Err(unreachable(format!("node {node}: {}", problem(other))).into()),
                }
            }
            // A read that was rejected has not waited for an election.
            if members.is_empty() || self.runtime().now() >= deadline {
                return Ok(false);
            }
            sleep(self.runtime(), RETRY_AFTER).await;
        }
    }

    /// Returns the group for which a shard was frozen, or `None` if the source has lost this generation.
    pub(crate) async fn frozen_for(&self, source: Target) -> Result<Option<GroupId>, String> {
        let look: BackupRequest = BackupRequest::Take { backup: 0, consistency: Consistency::Local };
        for node in self.members(source.owner.group) {
            match self.send_to_node(node, source, Request::Backup(look.clone())).await {
                Ok(Reply::Copy(CopyInfo { generation, frozen_for: Some(group), .. }))
                    if generation == source.owner.generation =>
                {
                    return Ok(Some(group));
                }
                _ => {}
            }
        }
        match self.look(source.shard, source.owner).await {
            Ok(Reply::Redirect(_)) => Ok(None),
            _ => Err("no member of that group reports the frozen shard".to_owned()),
        }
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
        self.0.give_up_group(group).await
    }

    /// Stores the next part of [`SavedShard::data`] for a shard that awaits a backup, or that is
    /// [missing](crate::status::Evidence::missing_shards). Does nothing for any other shard.
    ///
    /// # Errors
    ///
    /// See [`MapError`]. After an error, begin again with the first part.
    pub async fn install_shard(&self, shard: ShardId, is_first: bool, part: Bytes) -> Result<(), MapError> {
        self.0.install_shard(shard, is_first, part).await
    }

    /// Starts serving a shard whose parts are all [installed](ShardedNode::install_shard). The other
    /// arguments come from its [`SavedShard`]. Does nothing for a shard that has its data.
    ///
    /// # Errors
    ///
    /// See [`MapError`]. The node refuses if a part is missing, or if its build can't read the shard.
    pub async fn open_shard(&self, shard: ShardId, version: u32, checksum: u32) -> Result<(), MapError> {
        self.0.open_shard(shard, version, checksum).await
    }
}

/// The futures are boxed, because an application would otherwise compile them again.
impl Router {
    fn give_up_group(&self, group: GroupId) -> BoxFuture<'_, Result<(), MapError>> {
        Box::pin(async move {
            let map: ShardMap = self.read_map().await.map_err(write_error)?;
            if map.lost_groups.contains(&group) {
                return Ok(());
            }
            // The members of the groups come from this node's copy.
            self.map.wait_for(|copy| copy.revision >= map.revision).await;
            let mut responding: Vec<NodeId> = Vec::new();
            for node in self.map_node.membership().await.nodes().collect::<Vec<_>>() {
                match self.probe(node).await {
                    Probe::Known(_) => responding.push(node),
                    Probe::Silent => {}
                    Probe::Legacy => {
                        let reason: String = format!("node {node} can't restore shards; upgrade it first");
                        return Err(MapError::Refused(reason));
                    }
                }
            }
            if self.has_quorum(group, &responding).await? {
                return Err(MapError::Refused(format!(
                    "group {group} has a quorum, so it needs no recovery"
                )));
            }
            let mut targets: Vec<GroupId> = Vec::new();
            for other in map.active_groups().filter(|other| *other != group).collect::<Vec<_>>() {
                if self.has_quorum(other, &responding).await? {
                    targets.push(other);
                }
            }
            self.map_node.write(MapCommand::GiveUp { group, targets }).await?.map_err(MapError::Refused)?;
            tracing::warn!(target: LOG_TARGET, %group, "a group was given up; its shards await their data from a backup");
            Ok(())
        })
    }

    fn install_shard(
        &self,
        shard: ShardId,
        is_first: bool,
        part: Bytes,
    ) -> BoxFuture<'_, Result<(), MapError>> {
        Box::pin(async move {
            let target = match self.lost(shard, None).await? {
                None => self.awaiting(shard).await?,
                target => target,
            };
            let Some(target) = target else { return Ok(()) };
            self.install(target, is_first, part).await
        })
    }

    fn open_shard(&self, shard: ShardId, version: u32, checksum: u32) -> BoxFuture<'_, Result<(), MapError>> {
        Box::pin(async move {
            if let Some(target) = self.lost(shard, None).await? {
                return self.open(target, version, checksum).await;
            }
            let Some(target) = self.awaiting(shard).await? else { return Ok(()) };
            self.open(target, version, checksum).await?;
            self.remove_mark(target).await
        })
    }
}
