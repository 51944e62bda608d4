//! The snapshotter writes, sends and receives snapshots, so that neither the log nor the state machine ever
//! waits for one. A separate task writes each snapshot, while the snapshotter continues to send and receive
//! others.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::messages::{ToConsensus, ToReplicator, ToSnapshotter};
use crate::{
    core::Input,
    environment::{
        runtime::{
            Affinity,
            actor::{Actor, Context, catch_panic},
            mailbox::Addr,
            on_worker,
        },
        storage::{SnapshotStorage, StorageError},
    },
    model::{
        entry::{SnapshotMeta, SnapshotView},
        error::{SnapshotError, wording::PANICKED},
        message::{InstallSnapshot, Message},
    },
    state::state_machine::SharedMonitor,
};

pub(crate) struct Snapshotter {
    storage: Arc<dyn SnapshotStorage>,
    consensus: Addr<ToConsensus>,
    is_witness: bool,
}

impl Snapshotter {
    pub(crate) fn new(
        storage: Arc<dyn SnapshotStorage>,
        consensus: Addr<ToConsensus>,
        is_witness: bool,
    ) -> Snapshotter {
        Snapshotter { storage, consensus, is_witness }
    }

    async fn process(
        &mut self,
        message: ToSnapshotter,
        context: &mut Context<ToSnapshotter>,
    ) -> Result<(), StorageError> {
        match message {
            ToSnapshotter::Write { snapshot, view, is_optional, database } => {
                self.write(snapshot, view, is_optional, database, context);
            }
            ToSnapshotter::Send { term, snapshot, offset, bytes_max, replicator } => {
                let Some(data) = self.read_chunk(snapshot.id, offset, bytes_max).await? else {
                    self.consensus.send(Input::SnapshotGone { id: snapshot.id }.into());
                    return Ok(());
                };
                let done = offset.saturating_add(data.len() as u64) >= snapshot.size_bytes;
                let message = InstallSnapshot { term, snapshot, offset, data, done };
                // If the queue of the replicator is full, the chunk is lost. The leader later asks the peer
                // how much it has received.
                let _ = replicator.try_send(ToReplicator::Send(Message::InstallSnapshot(message)));
            }
            ToSnapshotter::Store { snapshot, .. } if snapshot.without_state && !self.is_witness => {
                return Err(StorageError::Refused(
                    "the leader treats this node as a witness, and sends a snapshot without state; start the \
                     node as a witness, or remove it and add it again as a full member"
                        .to_owned(),
                ));
            }
            ToSnapshotter::Store { snapshot, offset, data } => {
                let next_offset = match self.storage.receive_chunk(&snapshot, offset, data).await {
                    Ok(next_offset) => next_offset,
                    Err(error) => return self.give_up(snapshot, error),
                };
                self.consensus.send(Input::SnapshotChunkStored { id: snapshot.id, next_offset }.into());
            }
            ToSnapshotter::Finish(snapshot) => {
                if let Err(error) = self.storage.finish_receive(&snapshot).await {
                    return self.give_up(snapshot, error);
                }
                tracing::info!(last = %snapshot.last, bytes = snapshot.size_bytes, "snapshot received");
                self.consensus.send(Input::SnapshotReceived { id: snapshot.id }.into());
            }
            ToSnapshotter::Retain(ids) => self.storage.retain(&ids).await?,
            ToSnapshotter::Erase(reply) => drop(reply.send(self.storage.erase().await)),
            ToSnapshotter::Stop => context.stop(),
        }
        Ok(())
    }

    /// Gives up a snapshot from the leader if it does not fit. Any other error stops the node.
    fn give_up(&self, snapshot: SnapshotMeta, error: StorageError) -> Result<(), StorageError> {
        if !error.is_no_space() {
            return Err(error);
        }
        let (received, reason) = (Some(Box::new(snapshot)), error.to_string());
        self.consensus.send(ToConsensus::NoSpaceForSnapshot { received, reason });
        Ok(())
    }

    fn write(
        &self,
        snapshot: SnapshotMeta,
        view: SnapshotView,
        is_optional: bool,
        database: Option<SharedMonitor>,
        context: &Context<ToSnapshotter>,
    ) {
        let (storage, consensus) = (self.storage.clone(), self.consensus.clone());
        // A storage can wrap the error of the view in any way, so take the application's reason from the
        // view.
        let failure: Arc<OnceLock<String>> = Arc::default();
        let reported = failure.clone();
        let view: SnapshotView = Box::new(move |writer| {
            view(writer).inspect_err(|error| {
                if let Some(SnapshotError::Failed { reason }) = SnapshotError::of_view(error) {
                    reported.get_or_init(|| reason.clone());
                }
            })
        });
        let runtime = context.runtime().clone();
        let task = async move {
            if let Some(database) = database {
                match on_worker(&*runtime, "database", move || database.finish_sync()).await {
                    Some(Ok(())) => {}
                    Some(Err(SnapshotError::NoSpace { reason })) => {
                        return consensus.send(ToConsensus::NoSpaceForSnapshot { received: None, reason });
                    }
                    Some(Err(error)) => {
                        return consensus.send(Input::SnapshotFailed { reason: error.to_string() }.into());
                    }
                    None => return,
                }
            }
            let written = storage.write(snapshot, view).await;
            if let Some(reason) = failure.get().cloned() {
                return consensus.send(Input::SnapshotFailed { reason }.into());
            }
            match written {
                Ok(snapshot) => {
                    tracing::info!(last = %snapshot.last, bytes = snapshot.size_bytes, "snapshot taken");
                    consensus.send(Input::SnapshotTaken { snapshot }.into());
                }
                Err(error) if is_optional => {
                    tracing::error!(
                        "cannot write a snapshot for another node, or to replace damaged data ({error}); \
                         this node continues, and tries again in a few minutes, or when the disk has more \
                         free space"
                    );
                    consensus.send(Input::FullSnapshotFailed.into());
                }
                Err(error) if error.is_no_space() => {
                    consensus
                        .send(ToConsensus::NoSpaceForSnapshot { received: None, reason: error.to_string() });
                }
                Err(error) => report_failure(&consensus, &error),
            }
        };
        // After an unreported panic, the node would look healthy, but never compact its log again.
        let consensus: Addr<ToConsensus> = self.consensus.clone();
        let task = async move {
            if let Err(message) = catch_panic(task).await {
                consensus.send(ToConsensus::Failed { reason: format!("snapshots {PANICKED}: {message}") });
            }
        };
        context.runtime().spawn("snapshot", Affinity::Any, Box::pin(task));
    }

    /// Returns `None` if the snapshot no longer exists, or is damaged.
    async fn read_chunk(&self, id: u64, offset: u64, bytes_max: u64) -> Result<Option<Bytes>, StorageError> {
        if bytes_max == 0 {
            return Ok(Some(Bytes::new()));
        }
        match self.storage.read_chunk(id, offset, bytes_max).await {
            Err(StorageError::Corrupt { path, offset, .. }) => {
                tracing::warn!(?path, offset, "the snapshot is corrupt; this node sends a new one instead");
                Ok(None)
            }
            result => result,
        }
    }
}

fn report_failure(consensus: &Addr<ToConsensus>, error: &StorageError) {
    consensus.send(ToConsensus::Failed { reason: format!("snapshots: {error}") });
}

impl Actor for Snapshotter {
    type Message = ToSnapshotter;

    async fn handle(&mut self, batch: &mut Vec<ToSnapshotter>, context: &mut Context<ToSnapshotter>) {
        for message in batch.drain(..) {
            if let Err(error) = self.process(message, context).await {
                report_failure(&self.consensus, &error);
                return context.stop();
            }
        }
    }
}
