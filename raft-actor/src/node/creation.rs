//! Lets a running, empty node found a cluster. The protocol's `creation.rs` explains why that is safe.
//!
//! The public items are only for the admin routes and the simulator.

use std::{
    io::{self, Read},
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::sync::{Mutex, oneshot};

use super::{
    Node, Untyped,
    restore::{FirstState, first_snapshot, verify},
};
use crate::{
    actors::messages::ToConsensus,
    codec::backup_file::{BackupReader, CHUNK_BYTES},
    core::{Input, TICK},
    environment::{
        runtime::{BoxFuture, on_worker, sleep, timeout},
        storage::SnapshotStorage,
    },
    model::{
        entry::SnapshotMeta,
        membership::{Membership, digest},
        snapshot_meta::{LOWER_HALF, genesis_of},
        status::Status,
        types::LogId,
    },
};

const CHECK_EVERY: Duration = Duration::from_millis(20);

const STOPPED: &str = "it has stopped";

/// Returns whether a node has entries, has lost some, or follows a leader. Its cluster then exists.
pub fn has_history(status: &Status) -> bool {
    status.last_log_id != LogId::ZERO || status.fence.is_some() || status.leader.is_some()
}

/// Returns whether the cluster with this genesis has begun with `backup`.
pub fn has_begun_with(genesis: u64, backup: &SnapshotMeta) -> bool {
    genesis & !LOWER_HALF == genesis_of(backup.id, backup.last)
}

pub(super) struct Founder {
    /// A stopped node must release its files.
    snapshots: Option<Weak<dyn SnapshotStorage>>,
    /// The newest version of the commands that the state machine can apply.
    version: u32,
    turn: Mutex<()>,
}

impl Founder {
    pub(super) fn new(snapshots: Option<&Arc<dyn SnapshotStorage>>, version: u32) -> Founder {
        Founder { snapshots: snapshots.map(Arc::downgrade), version, turn: Mutex::new(()) }
    }
}

/// Stores the first entry, or else the backup as the first snapshot. `members` has the incarnations of all
/// initial members. Returns `false`, and changes nothing, if the node has a history.
pub(crate) fn found_cluster(
    node: Node<Untyped>,
    members: Membership,
    backup: Option<PathBuf>,
    first_state: Option<FirstState>,
) -> BoxFuture<'static, Result<bool, String>> {
    Box::pin(async move {
        let _turn = node.0.founder.turn.lock().await;
        let status: Status = node.status().await;
        if has_history(&status) {
            return Ok(false);
        }
        if members.incarnation(status.id) != status.incarnation {
            return Err("its data directory has just been replaced; try again".to_owned());
        }
        // Two first entries for other disks can have the same log ID, so their clusters must not mix.
        let disks = members.nodes().map(|node| members.incarnation(node));
        let genesis: u64 = digest(disks.chain([members.genesis_of_voters()]));
        let members: Membership = members.with_genesis(genesis);
        let input = Box::new(match backup {
            None => Input::FoundCluster { members: Box::new(members) },
            Some(file) => {
                let received = receive(&node, &file, members, first_state).await;
                let snapshot =
                    received.map_err(|reason| format!("it cannot restore the backup: {reason}"))?;
                Input::FoundClusterFrom { snapshot }
            }
        });
        let (refusal, mut refused) = oneshot::channel();
        node.0.consensus.send(ToConsensus::Found { input, refusal });
        loop {
            if let Some(reason) = timeout(&*node.0.runtime, CHECK_EVERY, &mut refused).await {
                return Err(reason.unwrap_or_else(|_| STOPPED.to_owned()));
            }
            let status: Status = node.status().await;
            if status.flushed_index.0 > 0 {
                return Ok(true);
            }
        }
    })
}

/// Passes the backup to the storage like a leader's snapshot, so it changes nothing unless it is restored.
async fn receive(
    node: &Node<Untyped>,
    file: &Path,
    members: Membership,
    first_state: Option<FirstState>,
) -> Result<SnapshotMeta, String> {
    let (Founder { snapshots, version, .. }, runtime) = (&node.0.founder, &*node.0.runtime);
    let storage = snapshots.as_ref().ok_or("the node has no snapshot storage")?.upgrade().ok_or(STOPPED)?;
    let path: PathBuf = file.to_owned();
    let opened = on_worker(runtime, "backup", move || BackupReader::open(&path)).await.ok_or(STOPPED)?;
    let header: SnapshotMeta = opened.map_err(|error| error.to_string())?.header().snapshot.clone();
    let (size_bytes, mut content) = verify(file.to_owned(), &header, *version, first_state, runtime).await?;
    let snapshot = SnapshotMeta { size_bytes, ..first_snapshot(&header, members, false) };
    tracing::info!(file = %file.display(), "starting a new cluster from a backup");
    // An earlier attempt may have had other members.
    storage.discard_received(&snapshot).await.map_err(|error| error.to_string())?;
    let mut offset: u64 = 0;
    loop {
        let read = move || -> io::Result<_> {
            let mut chunk: Vec<u8> = Vec::new();
            content.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut chunk).map(|_| (chunk, content))
        };
        let chunk: Vec<u8>;
        (chunk, content) =
            on_worker(runtime, "backup", read).await.ok_or(STOPPED)?.map_err(|error| error.to_string())?;
        let length = chunk.len() as u64;
        storage.receive_chunk(&snapshot, offset, chunk.into()).await.map_err(|error| error.to_string())?;
        offset += length;
        if length == 0 || offset >= size_bytes {
            break;
        }
    }
    storage.finish_receive(&snapshot).await.map_err(|error| error.to_string())?;
    // A cluster that was restored a moment ago has the term of the current tick.
    sleep(runtime, TICK).await;
    Ok(snapshot)
}
