//! What a replica does for backups: it holds copies of its shards for them, and installs shards from them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::{
    codec::guard::guarded,
    environment::runtime::on_worker,
    model::{
        error::WriteError,
        types::{ShardId, Time},
    },
    node::{Consistency, counter_floor},
    shards::{
        checksum,
        requests::{BackupRequest, CopyInfo, Outcome, Reply, Target, write_error},
        routing::{Addressee, Router, part_of},
        state::{Export, GroupCommand, Step, index_in},
    },
};

/// A node drops a copy that its backup has not used for this many times `request_timeout`.
const UNUSED_MAX: u32 = 4;

/// The copy that this node holds for each backup.
#[derive(Default)]
pub(crate) struct Copies(Mutex<BTreeMap<u64, Held>>);

struct Held {
    /// The shard, and the generation that the backup has asked for.
    of: (ShardId, u64),
    export: Arc<Export>,
    used: Time,
}

impl Copies {
    pub(crate) async fn serve(&self, at: &Addressee<'_>, request: BackupRequest) -> Outcome {
        let (replica, Target { shard, owner, .. }) = (&at.replica, at.target);
        let step: Result<Step, String> = match request {
            BackupRequest::Take { backup, consistency } => {
                return self.take(at, backup, consistency).await;
            }
            BackupRequest::Part { backup, offset, bytes_max } => {
                return self.part_of_copy(at, backup, offset, bytes_max).await;
            }
            BackupRequest::Install { is_first: true, part } => first_step(at, part).await?,
            BackupRequest::Install { is_first, part } => Ok(Step::Install { is_first, part }),
            BackupRequest::Open { checksum, version } => open_step(at, checksum, version).await?,
        };
        let reply: Reply = match step {
            Ok(step) => replica.write(GroupCommand::Step(shard, owner.generation, step)).await?,
            Err(reason) => Reply::Step(Err(reason)),
        };
        // An earlier attempt, or the last move of a lost group, may have opened the shard.
        let has_opened = replica.inspect(move |shards| shards.has_opened(shard, owner.generation));
        Ok(if has_opened.await == Some(true) { Reply::Step(Ok(())) } else { reply })
    }

    async fn take(&self, at: &Addressee<'_>, backup: u64, consistency: Consistency) -> Outcome {
        let &Addressee { router, ref replica, target: Target { shard, owner, .. } } = at;
        replica.read_any(consistency, |_| ()).await.map_err(write_error)?;
        let taken = replica.inspect(move |shards| shards.copy(shard, owner.generation));
        let (info, export): (CopyInfo, Arc<Export>) = match taken.await.ok_or(WriteError::Stopped)? {
            Ok(copy) => copy,
            Err(reply) => return Ok(reply),
        };
        let held: Held = Held { of: (shard, owner.generation), export, used: router.runtime().now() };
        // A copy contains the application's state, so it is dropped without the lock.
        let _previous: Option<Held> = self.0.lock().insert(backup, held);
        let version: u32 = replica.membership().await.version();
        Ok(Reply::Copy(CopyInfo { version, ..info }))
    }

    async fn part_of_copy(&self, at: &Addressee<'_>, backup: u64, offset: u64, bytes_max: u64) -> Outcome {
        let &Addressee { router, target: Target { shard, owner, .. }, .. } = at;
        let is_wanted = |held: &Held| held.of == (shard, owner.generation);
        let use_copy = || {
            let mut copies = self.0.lock();
            let held: &mut Held = copies.get_mut(&backup).filter(|held| is_wanted(held))?;
            held.used = router.runtime().now();
            Some(held.export.clone())
        };
        let gone = || WriteError::Rejected { reason: "it has dropped its copy".to_owned() };
        let reply: Reply = part_of(at, use_copy().ok_or_else(gone)?, offset, bytes_max).await?;
        // Writing the snapshot may have taken long.
        if use_copy().is_some()
            && matches!(reply, Reply::Part { size, .. } if offset.saturating_add(bytes_max) >= size)
        {
            let _sent: Option<Held> = self.0.lock().remove(&backup);
        }
        Ok(reply)
    }

    /// Frees the copies of backups that have ended.
    pub(crate) fn drop_unused(&self, router: &Router) {
        let (now, unused_max): (Time, Duration) =
            (router.runtime().now(), router.config.request_timeout.saturating_mul(UNUSED_MAX));
        let is_unused = |_: &u64, held: &mut Held| {
            now.since(held.used) > unused_max && Arc::strong_count(&held.export) == 1
        };
        let _unused: Vec<(u64, Held)> = self.0.lock().extract_if(.., is_unused).collect();
    }
}

/// Returns the step for the first part of a shard. A shard that was moving to a lost group has arrived
/// here instead, and stays unless the backup has seen later writes in the lost group.
async fn first_step(at: &Addressee<'_>, part: Bytes) -> Result<Result<Step, String>, WriteError> {
    let &Addressee { router, ref replica, target: Target { shard, owner, .. } } = at;
    let own = replica.read(move |shards| shards.previous_index(shard, owner.generation));
    Ok(own.await.map_err(write_error)?.map(|own| match own {
        Some(index) if own >= index_in(&part) => {
            Step::Keep { floor: counter_floor(index, router.runtime().unix_time()).0 }
        }
        _ => Step::Install { is_first: true, part },
    }))
}

/// Returns the step that opens an installed shard. Restores the shard as a trial, because a shard that no
/// replica can read would impair the whole group.
async fn open_step(
    at: &Addressee<'_>,
    expected: u32,
    version: u32,
) -> Result<Result<Step, String>, WriteError> {
    let &Addressee { router, ref replica, target: Target { shard, owner, .. } } = at;
    replica.read(|_| ()).await.map_err(write_error)?;
    let in_force: u32 = replica.membership().await.version();
    if version > in_force {
        return Ok(Err(format!(
            "it needs version {version} of the application, but version {in_force} is in force; upgrade \
             and start all nodes"
        )));
    }
    let parts = replica.inspect(move |shards| shards.received(shard, owner.generation));
    let parts: Vec<Bytes> = parts.await.ok_or(WriteError::Stopped)?;
    let now: Duration = router.runtime().unix_time();
    let application = router.application;
    let trial = move || {
        let bytes: Vec<u8> = parts.concat();
        if checksum(&bytes) != expected {
            return Err("the copy of the shard is incomplete".to_owned());
        }
        let index = guarded(|| application.try_restore(&bytes))
            .map_err(|reason| format!("this build cannot read it: {reason}"))?;
        let floor: u64 = counter_floor(index, now).0.max(owner.generation);
        Ok(Step::Restore { checksum: expected, floor })
    };
    on_worker(router.runtime(), "check of a shard", trial).await.ok_or(WriteError::Stopped)
}
