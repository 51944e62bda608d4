//! Collects a backup of all shards, one shard at a time.
//!
//! Each shard comes from a linearizable read that begins after the backup. A read that meets a frozen shard
//! follows it to its next group. If that group has not opened the shard yet, the frozen copy is current.

mod copies;
mod hold;
mod restore;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    ops::Range,
    sync::Arc,
};

use bytes::Bytes;

use self::hold::Hold;
pub(super) use self::{
    copies::Copies,
    hold::hold_deliveries,
    restore::{
        RETRY_AFTER, Restores, awaiting, first_map, found, install, open, read_placement, remove_mark,
        restore_cluster, restored,
    },
};
use super::{
    requests::{BackupRequest, CopyInfo, Outcome, Owner, Reply, Request, Target, problem},
    routing::{RETRY_MAX, RETRY_MIN, Router, download},
    state::Placement,
    versions::probe,
};
use crate::{
    codec::backup_file::{Header, SavedShard, ShardWriter},
    environment::runtime::{Backoff, BoxFuture, sleep},
    model::{
        error::{ReadError, WriteError},
        types::{ClusterId, GroupId, NodeId, ShardId, Time},
    },
    node::{AnyNode, Consistency},
};

/// A backup waits for a shard for this many times `request_timeout`, so it outlasts elections and restarts.
const TIMEOUTS_MAX: u32 = 4;

/// A backup in progress, from [`ShardedNode::backup`](super::ShardedNode::backup). It keeps one shard in
/// memory, and holds the deliveries of all outboxes. Dropping it cancels the backup.
pub struct ShardedBackup {
    source: Arc<Router>,
    progress: Progress,
    unread: Range<u32>,
    /// `None` after the last piece.
    writer: Option<ShardWriter>,
    /// Set from the first shard to the last one, if the application has an outbox.
    hold: Option<Hold>,
}

/// What a backup remembers from one shard to the next.
pub(super) struct Progress {
    id: u64,
    consistency: Consistency,
    /// The nodes whose last request has failed. They come last, because each could cost a timeout per shard.
    failed: BTreeSet<NodeId>,
    /// The nodes that have cost a timeout. The router forgets one of them while it waits for the next.
    silent: BTreeSet<NodeId>,
    /// The members whose state a stale backup has not seen, for at least one shard.
    skipped: BTreeMap<GroupId, BTreeSet<NodeId>>,
}

impl ShardedBackup {
    pub(super) async fn begin(
        source: Arc<Router>,
        cluster_id: ClusterId,
        consistency: Consistency,
    ) -> Result<ShardedBackup, ReadError> {
        let (header, shards): (Header, u32) = header(&source, cluster_id).await?;
        let writer: ShardWriter = ShardWriter::new(&header, shards)
            .map_err(|error| ReadError::Rejected { reason: error.to_string() })?;
        let progress: Progress = Progress {
            id: header.snapshot.id,
            consistency,
            failed: BTreeSet::new(),
            silent: BTreeSet::new(),
            skipped: BTreeMap::new(),
        };
        Ok(ShardedBackup { source, progress, unread: 0..shards, writer: Some(writer), hold: None })
    }

    /// Returns the next piece of the file, or `None` if the file is complete. It is safe to cancel this
    /// call, and to repeat it after an error.
    ///
    /// # Errors
    ///
    /// [`ReadError::Unreachable`] names a shard that the node can't get, and the reason. If it says that
    /// the node can't hold the deliveries, begin a new backup.
    pub async fn next_piece(&mut self) -> Result<Option<Bytes>, ReadError> {
        while let Some(writer) = &mut self.writer {
            if let Some(hold) = &self.hold {
                hold.extend().await.map_err(not_held)?;
            }
            if let Some(piece) = writer.next_piece() {
                return Ok(Some(piece));
            }
            if self.unread.is_empty() {
                break;
            }
            let Router { config, map_node, .. } = &*self.source;
            if self.hold.is_none() && config.backup_holds_outboxes && map_node.0.has_outbox() {
                let duration = config.request_timeout.saturating_mul(TIMEOUTS_MAX);
                let is_required = self.progress.consistency != Consistency::Local;
                self.hold = Some(Hold::start(&self.source, self.progress.id, duration, is_required));
                continue;
            }
            let shard: ShardId = ShardId(self.unread.start);
            writer.add(save(&self.source, shard, &mut self.progress).await.map_err(|reason| {
                ReadError::Unreachable { reason: format!("cannot save shard {shard}: {reason}") }
            })?);
            self.unread.start += 1;
        }
        if let Some(hold) = &self.hold {
            hold.confirm().await.map_err(not_held)?;
        }
        self.hold = None;
        Ok(self.writer.take().map(ShardWriter::finish))
    }

    /// Returns the members of each group that a backup with [`Consistency::Local`] has skipped so far,
    /// because they did not respond or had no copy to offer. They can have later writes.
    pub fn skipped_members(&self) -> &BTreeMap<GroupId, BTreeSet<NodeId>> {
        &self.progress.skipped
    }
}

impl fmt::Debug for ShardedBackup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ShardedBackup({} of {} shards)", self.unread.start, self.unread.end)
    }
}

fn not_held(cause: String) -> ReadError {
    ReadError::Unreachable { reason: format!("cannot hold the deliveries during the backup: {cause}") }
}

fn without_map(error: WriteError) -> ReadError {
    let advice: &str = "if its majority is gone for good, run `raft-storage recover` as \"Continue the \
                        cluster from one node\" in the book describes";
    ReadError::Unreachable { reason: format!("{error}; {advice}") }
}

/// One attempt to get a shard.
struct Search<'a> {
    router: &'a Router,
    shard: ShardId,
    progress: &'a mut Progress,
}

/// What a member of a group knows about a shard.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Found {
    NotOpened,
    /// The node holds a copy for this backup.
    Copy(CopyInfo, NodeId),
    Deleted(Owner),
}

impl Search<'_> {
    async fn copy(&mut self, mut owner: Owner) -> Result<SavedShard, String> {
        let mut frozen: Option<(Owner, CopyInfo, NodeId)> = None;
        let (owner, info, node): (Owner, CopyInfo, NodeId) = loop {
            owner = match (self.ask_group(owner).await, frozen.take()) {
                (Ok(Found::Copy(info, node)), _) => {
                    let Some(group) = info.frozen_for else { break (owner, info, node) };
                    frozen = Some((owner, info, node));
                    Owner { generation: info.generation + 1, group }
                }
                (Ok(Found::Deleted(next)), _) => next,
                (Ok(Found::NotOpened), Some(frozen)) => break frozen,
                (Err(_), Some(frozen)) if self.is_stale() && !self.router.peers.is_closed() => break frozen,
                (Ok(Found::NotOpened), None) => {
                    return Err(format!("group {} lacks it; see `raftctl health`", owner.group));
                }
                (Err(reason), _) => return Err(reason),
            };
        };
        let data = self.download(node, owner).await.inspect_err(|_| _ = self.progress.failed.insert(node));
        let version: u32 = info.version.max(self.router.replicas.decided_version());
        Ok(SavedShard { shard: self.shard, version, data: data? })
    }

    fn is_stale(&self) -> bool {
        self.progress.consistency == Consistency::Local
    }

    /// Returns the first answer of a member. Without a confirmation by the leader, returns the newest one.
    async fn ask_group(&mut self, owner: Owner) -> Result<Found, String> {
        let Progress { id: backup, consistency, .. } = *self.progress;
        let mut members: Vec<NodeId> = self.router.members(owner.group);
        members.sort_by_key(|node| self.progress.failed.contains(node));
        let (mut newest, mut problems): (Option<Found>, Vec<String>) = (None, Vec::new());
        let mut unseen = BTreeSet::from_iter(members.clone());
        for node in members {
            let is_silent = self.progress.silent.contains(&node) || self.router.peers.is_unresponsive(node);
            if newest > Some(Found::NotOpened) && is_silent {
                continue;
            }
            let found: Result<Found, String> =
                match self.send(node, owner, BackupRequest::Take { backup, consistency }).await {
                    Ok(Reply::Copy(info)) => Ok(Found::Copy(info, node)),
                    Ok(Reply::Redirect(Some(next))) if next.generation > owner.generation => {
                        Ok(Found::Deleted(next))
                    }
                    Ok(Reply::Redirect(_)) => Ok(Found::NotOpened),
                    // This member may have the newest state.
                    Err(error @ (WriteError::Unknown | WriteError::Overloaded))
                        if self.is_stale() && probe(self.router, node).await.is_some() =>
                    {
                        return Err(format!("node {node}: {}", problem(Err(error))));
                    }
                    Err(WriteError::Stopped) if self.router.peers.is_closed() => {
                        return Err("this node is stopping".to_owned());
                    }
                    timeout @ Err(WriteError::Unknown) => {
                        self.progress.silent.insert(node);
                        Err(problem(timeout))
                    }
                    other => Err(problem(other)),
                };
            match found {
                Ok(found) => {
                    self.progress.failed.remove(&node);
                    self.progress.silent.remove(&node);
                    unseen.remove(&node);
                    newest = newest.max(Some(found));
                    if !self.is_stale() {
                        break;
                    }
                }
                Err(reason) => {
                    self.progress.failed.insert(node);
                    problems.push(format!("node {node}: {reason}"));
                }
            }
        }
        if self.is_stale() && !unseen.is_empty() {
            self.progress.skipped.entry(owner.group).or_default().extend(unseen);
        }
        newest.ok_or_else(|| format!("group {} is unavailable ({})", owner.group, problems.join("; ")))
    }

    async fn download(&self, node: NodeId, owner: Owner) -> Result<Bytes, String> {
        let backup: u64 = self.progress.id;
        let part = |offset: u64, bytes_max: u64| BackupRequest::Part { backup, offset, bytes_max };
        // The node writes the snapshot for its first reply, which can take longer than `request_timeout`.
        loop {
            match self.send(node, owner, part(0, 0)).await {
                Ok(Reply::Part { .. }) => break,
                Err(WriteError::Unknown) if probe(self.router, node).await.is_some() => {}
                other => return Err(format!("node {node}: {}", problem(other))),
            }
        }
        let request = |offset: u64, bytes_max: u64| Request::Backup(part(offset, bytes_max));
        Ok(download(self.router, node, self.target(owner), request).await?.bytes)
    }

    async fn send(&self, node: NodeId, owner: Owner, request: BackupRequest) -> Outcome {
        self.router.send_to_node(node, self.target(owner), Request::Backup(request)).await
    }

    fn target(&self, owner: Owner) -> Target {
        Target { shard: self.shard, owner, waits: false }
    }
}

/// Returns the header of a new backup, and the number of shards. This future and the next are boxed,
/// because their callers would otherwise compile them again.
fn header(router: &Router, cluster_id: ClusterId) -> BoxFuture<'_, Result<(Header, u32), ReadError>> {
    Box::pin(async move {
        let shards: u32 = router.known_map().await.map_err(without_map)?.shard_count();
        // The position of group 0 becomes the starting point of the restored cluster.
        let of_map = router.map_node.backup(Consistency::Local).await;
        let of_map = of_map.map_err(|error| ReadError::Unreachable { reason: error.to_string() })?;
        Ok((Header { cluster_id, node_id: of_map.node_id, snapshot: of_map.snapshot }, shards))
    })
}

fn save<'a>(
    router: &'a Router,
    shard: ShardId,
    progress: &'a mut Progress,
) -> BoxFuture<'a, Result<SavedShard, String>> {
    Box::pin(async move {
        let runtime = router.runtime();
        let deadline: Time = runtime.now().after(router.config.request_timeout.saturating_mul(TIMEOUTS_MAX));
        let mut backoff: Backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        loop {
            let placement: Placement = router.map.get().placement(shard)?;
            if placement.awaits_backup {
                return Err("it awaits its own data from a backup; finish that first".to_owned());
            }
            let owner: Owner = Owner { generation: placement.generation, group: placement.group };
            match (Search { router, shard, progress }).copy(owner).await {
                Err(_) if runtime.now() < deadline && !router.map_node.has_stopped() => {}
                result => return result,
            }
            sleep(runtime, backoff.next(runtime.random())).await;
        }
    })
}
