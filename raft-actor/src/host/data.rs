//! What the start of a host needs from the storage.

use std::{error::Error, fmt, sync::Arc};

use async_trait::async_trait;

use crate::{
    environment::storage::{GroupStorage, StorageError, Storages},
    node::survey::{ReplicaContents, Survey},
};

/// Why a host has not started. The error keeps its type, because that decides the exit code.
pub type HostError = Box<dyn Error + Send + Sync>;

/// The place where a host keeps its data. A start calls the methods in their order here.
#[async_trait]
pub trait DataDirectory: Send {
    /// Refuses the data of another node, or of another kind of program. Changes nothing.
    fn check(&self) -> Result<(), HostError>;

    /// Repairs damaged files, and describes the repair. It drops data only after `survey` has found a leader
    /// that can replace it.
    async fn repair(&mut self, survey: &Survey) -> Result<Option<String>, StorageError>;

    /// Waits for a leader that can replace the state on disk.
    async fn await_leader(&mut self, survey: &Survey, state: NeedsLeader) -> Result<(), StorageError>;

    /// Opens the storages of a host with one group.
    fn open(&mut self) -> Result<Storages, HostError>;

    /// Opens the storage of a host with shards.
    fn open_groups(&mut self) -> Result<Arc<dyn GroupStorage>, HostError>;
}

/// The files that a host can't start without, and that a repair therefore covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequiredFiles {
    /// A database may start without its snapshot, and a program may keep its snapshots elsewhere.
    Log,
    /// The store needs the log, and only the header of its snapshot.
    Store,
    /// A state in memory, or a witness.
    LogAndSnapshots,
    /// The shared log, and the snapshots of the shard map.
    Shards,
}

/// The error of a state on disk that the node may replace once a leader has responded.
#[derive(Debug)]
pub struct NeedsLeader {
    /// Why the state is unusable.
    pub problem: String,
    /// What the node would lose with it.
    pub contents: ReplicaContents,
}

impl fmt::Display for NeedsLeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.problem)
    }
}

impl Error for NeedsLeader {}
