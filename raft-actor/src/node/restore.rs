//! Starts a new cluster from a backup.
//!
//! Every initial member stores the backup as its first snapshot, with the new members and a new genesis. Then
//! it stores the term of the snapshot. From then on, it starts like a node that has received the snapshot
//! from a leader, and crashed before it could shorten its log. So the normal start completes the rest.
//! The first leader then skips the terms and indexes of the old cluster (see
//! `core/protocol/additions/terms_after_restore.rs`).
//!
//! If the node crashes between these two steps, its log is still empty. It does not start without the backup
//! then, because a snapshot without a log looks like a lost log.

mod existing_cluster;

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

pub(super) use self::existing_cluster::ExistingCluster;
use crate::{
    codec::backup_file::BackupReader,
    core::TICK,
    environment::{
        runtime::{Runtime, on_worker, sleep},
        storage::{LogStorage, SnapshotStorage},
    },
    model::{
        entry::{LogState, LogWrite, SnapshotMeta, SnapshotView},
        error::StartError,
        membership::Membership,
        snapshot_meta::{LOWER_HALF, TERMS_SKIPPED, genesis_of},
        types::{HardState, LogId},
    },
};

const WITHOUT_STATE: &str = "it contains no state; use a file from `raftctl backup save`";

/// Checks a whole backup, and returns the state with which the group starts instead of the backup's.
pub(crate) type FirstState = Arc<dyn Fn(&Path) -> Result<Vec<u8>, String> + Send + Sync>;

/// A backup that a node must restore.
pub(super) struct Restoration {
    pub(super) file: PathBuf,
    /// The members of the new cluster. An error matters only if there is no new cluster yet.
    pub(super) membership: Result<Membership, StartError>,
    /// The newest version of the commands that the state machine can apply.
    pub(super) version: u32,
    pub(super) is_witness: bool,
    pub(super) first_state: Option<FirstState>,
    /// Set with `self_repair`.
    pub(super) cluster: Option<ExistingCluster>,
}

/// The data that a node has stored.
pub(super) struct Stored<'a> {
    pub(super) log: &'a mut dyn LogStorage,
    pub(super) state: &'a mut LogState,
    pub(super) snapshots: &'a dyn SnapshotStorage,
    pub(super) newest: &'a mut Option<SnapshotMeta>,
    /// The last entry that the state machine has stored itself.
    pub(super) applied: LogId,
}

impl Stored<'_> {
    fn members(&self) -> Option<&Membership> {
        let of_log = self.state.memberships.last().map(|(_, membership)| membership);
        of_log.or(self.newest.as_ref().map(|snapshot| &*snapshot.membership))
    }

    fn genesis(&self) -> u64 {
        self.members().map_or(0, Membership::genesis)
    }
}

impl Restoration {
    /// Returns whether the node skips the restore, and joins its cluster instead.
    pub(super) async fn restore(
        mut self,
        stored: Stored<'_>,
        runtime: &dyn Runtime,
    ) -> Result<bool, StartError> {
        match self.cluster.take() {
            Some(cluster) => cluster.restore_or_join(self, stored, runtime).await,
            None => self.store(stored, runtime).await.map(|()| false),
        }
    }

    /// Makes the backup the first snapshot of the node, or completes what an earlier start has begun. Does
    /// nothing if the node already belongs to the new cluster.
    async fn store(self, stored: Stored<'_>, runtime: &dyn Runtime) -> Result<(), StartError> {
        let Restoration { file, membership, version, is_witness, first_state, .. } = self;
        let (has_members, genesis) = (stored.members().is_some(), stored.genesis());
        let failed = |reason: String| StartError::Backup { file: file.clone(), reason };
        let Stored { log, state, snapshots, newest, applied } = stored;
        let backup = match BackupReader::open(&file) {
            Ok(reader) => reader.header().snapshot.clone(),
            // The node needs the backup only once. From then on, the file can be deleted.
            Err(error) if !state.is_new() => {
                let file = file.display();
                tracing::warn!(%file, %error, "cannot read the backup; the node continues with its own data");
                return Ok(());
            }
            Err(error) => return Err(failed(error.to_string())),
        };
        let is_empty = state.is_new() && newest.is_none() && applied == LogId::ZERO;
        if backup.without_state {
            return Err(failed(WITHOUT_STATE.to_owned()));
        }
        if is_empty {
            let verified = verify(file.clone(), &backup, version, first_state, runtime).await;
            let (_, mut content) = verified.map_err(failed)?;
            let view: SnapshotView = Box::new(move |writer| io::copy(&mut content, writer).map(drop));
            let snapshot = first_snapshot(&backup, membership?, is_witness);
            // A cluster that was restored a moment ago has the term of the current tick.
            sleep(runtime, TICK).await;
            let view: SnapshotView = if is_witness { Box::new(|_| Ok(())) } else { view };
            tracing::info!(file = %file.display(), "starting a new cluster from a backup");
            *newest = Some(snapshots.write(snapshot, view).await?);
        } else {
            if !has_members && state.hard_state.fence.is_some() {
                // A repair has emptied the log. The leader sends the data.
                return Ok(());
            }
            // A newer backup, from the cluster that was restored, may have replaced the file.
            let was_restored = state.hard_state.term.0 >= TERMS_SKIPPED;
            let is_own_backup = was_restored && backup.membership.genesis() == genesis;
            if genesis & !LOWER_HALF != genesis_of(backup.id, backup.last) && !is_own_backup {
                return Err(failed(
                    "this node already has other data; to keep this data, start the node without the backup; \
                     to replace it, use an empty directory on every node"
                        .to_owned(),
                ));
            }
        }
        if state.is_new() {
            let term = newest.as_ref().map_or(backup.last.term, |snapshot| snapshot.last.term);
            state.hard_state = HardState { term, voted_for: None, fence: None };
            log.write(&[LogWrite { hard_state: Some(state.hard_state), ..LogWrite::default() }]).await?;
        }
        Ok(())
    }
}

/// The state of a first snapshot, and its size.
type Content = (u64, Box<dyn io::Read + Send>);

/// Checks a whole backup, which begins with `header`, for a build with this `version` of the application.
pub(super) async fn verify(
    file: PathBuf,
    header: &SnapshotMeta,
    version: u32,
    first_state: Option<FirstState>,
    runtime: &dyn Runtime,
) -> Result<Content, String> {
    let needed: u32 = header.membership.version();
    if header.without_state {
        return Err(WITHOUT_STATE.to_owned());
    } else if needed > version {
        return Err(format!(
            "it needs version {needed} of the application, but this build has version {version}; start the \
             newer build"
        ));
    }
    let content = on_worker(runtime, "backup", move || read_content(&file, first_state)).await;
    let content: Content = content.ok_or("the runtime has stopped")??;
    if header.last.term.0.max(header.last.index.0) >= u64::MAX / 2 {
        return Err("it is damaged".to_owned());
    }
    Ok(content)
}

fn read_content(file: &Path, first_state: Option<FirstState>) -> Result<Content, String> {
    if let Some(first_state) = first_state {
        let state: Vec<u8> = first_state(file)?;
        return Ok((state.len() as u64, Box::new(io::Cursor::new(state))));
    }
    let damaged = |error: io::Error| format!("{error}; use another backup");
    let reader = BackupReader::open(file).map_err(damaged)?;
    if reader.shards().is_some() {
        return Err("it is the backup of a sharded cluster; restore it with a sharded node".to_owned());
    }
    Ok((reader.verify().map_err(damaged)?, Box::new(BackupReader::open(file).map_err(damaged)?)))
}

/// Returns the description of the first snapshot, which all initial members of the new cluster have.
/// `membership` has the genesis that the cluster would have without a backup.
pub(super) fn first_snapshot(
    backup: &SnapshotMeta,
    membership: Membership,
    is_witness: bool,
) -> SnapshotMeta {
    // Release 9cbe1214 stores the backup at another position. The inverted half keeps such nodes out.
    let genesis = genesis_of(backup.id, backup.last) | !membership.genesis() & LOWER_HALF;
    let membership = membership.with_genesis(genesis).with_format_of(&backup.membership);
    let membership = membership.with_origin(backup.membership.origin());
    let membership = membership.with_rows(backup.membership.logs_rows());
    SnapshotMeta {
        membership: Box::new(membership),
        membership_log_id: backup.last,
        without_state: is_witness,
        // A witness has other content.
        id: backup.id.wrapping_add(u64::from(is_witness)),
        ..backup.clone()
    }
}
