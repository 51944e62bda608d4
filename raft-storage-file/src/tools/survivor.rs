//! Turns the data directory of one surviving node into a new cluster, if the majority of the old cluster is
//! lost forever.

use std::{path::Path, sync::Arc};

use raft_actor::{
    membership::Membership,
    node::recovery::{ClusterRecovery, RecoveryError},
    storage::{GroupStorage, LogStorage, SnapshotStorage, StorageError},
    types::{LogId, Term},
};

use super::{data_folder::DataFolder, read_only_disk::disk_for};
use crate::{
    FileLog, FileSnapshots, Identity, Options, SharedGroupStorage,
    disk::{Disk, RealDisk},
    identity::Meta,
    layout::Layout,
    shared::member::Member,
};

/// The data directory of a surviving node.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Survivor {
    /// The owner of the directory.
    pub owner: Identity,
    /// The last entry. Choose the node whose last entry has the highest term, and among those the highest
    /// index.
    pub last_log_id: LogId,
    /// The last entry that was certainly committed.
    pub committed: LogId,
    /// The last entry that the node had applied, if its log has lost that entry.
    pub lost_entry: Option<LogId>,
    /// The current term of the node.
    pub term: Term,
    /// The members of the old cluster.
    pub membership: Membership,
    /// The entry from which on the node is the only member of a new cluster, or `None` if nothing was
    /// changed.
    pub new_cluster_from: Option<LogId>,
}

/// Reads a data directory. If `really` is true, turns its node into a new cluster, as described for
/// [`ClusterRecovery`].
///
/// # Errors
///
/// The same as for [`ClusterRecovery`]. In particular, the node must not be running.
pub async fn recover(folder: &Path, really: bool) -> Result<Survivor, RecoveryError> {
    let disk = disk_for(&(Arc::new(RealDisk) as Arc<dyn Disk>), really);
    let DataFolder { logs, snapshots } = DataFolder::find(&*disk, folder)?;
    let meta = logs.first().map(|log| Meta::read_from(&*disk, &Layout::of(log).meta()));
    let owner = meta.transpose()?.flatten().map(|meta| meta.identity);
    let ([log], Some(owner)) = (&logs[..], owner) else {
        let message = format!(
            "{} does not contain the log of one node in one group; if it has several groups, name each \
             directory `groupN` in turn",
            folder.display()
        );
        return Err(StorageError::Refused(message).into());
    };
    // This locks the log, so it returns an error if the node is running.
    let mut log: Box<dyn LogStorage> = match Member::read(&*disk, log)? {
        Some(member) => {
            let storage = SharedGroupStorage::new(member.data()?.folder(), owner);
            storage.with_options(Options::for_tools()).with_disk(disk.clone()).open(member.key.group)?.log
        }
        None => Box::new(FileLog::open_on(disk.clone(), log, owner, Options::for_tools())?),
    };
    let snapshots = snapshots.first().and_then(|file| file.parent());
    let snapshots = snapshots.map(|snapshots| FileSnapshots::open_on(disk, snapshots, owner)).transpose()?;
    let snapshots = snapshots.as_ref().map(|snapshots| snapshots as &dyn SnapshotStorage);
    let recovery = ClusterRecovery::inspect(&mut *log, snapshots).await?;
    let mut survivor = Survivor {
        owner,
        last_log_id: recovery.last_log_id(),
        committed: recovery.committed(),
        lost_entry: recovery.lost_entry(),
        term: recovery.hard_state().term,
        membership: recovery.membership(),
        new_cluster_from: None,
    };
    if really {
        survivor.new_cluster_from = Some(recovery.force_new_cluster(owner.node_id).await?.0);
    }
    Ok(survivor)
}
