//! The log store. Only this actor writes the log. While it flushes one group of writes, the next group
//! collects in its mailbox. This is how group commit works here.

use super::messages::{ToConsensus, ToLogStore};
use crate::{
    core::Input,
    entry::LogWrite,
    runtime::{
        actor::{Actor, Context},
        mailbox::Addr,
    },
    storage::{LogStorage, StorageError},
    types::HardState,
};

pub(crate) struct LogStore {
    storage: Box<dyn LogStorage>,
    consensus: Addr<ToConsensus>,
    group: Vec<LogWrite>,
}

impl LogStore {
    pub(crate) fn new(storage: Box<dyn LogStorage>, consensus: Addr<ToConsensus>) -> LogStore {
        LogStore { storage, consensus, group: Vec::new() }
    }

    /// Processes a batch of messages. A read runs after all writes that were requested before it, and before
    /// all later ones. So the requested entries exist at that time, even if a later write truncates them.
    async fn process(
        &mut self,
        batch: &mut Vec<ToLogStore>,
        context: &mut Context<ToLogStore>,
    ) -> Result<(), StorageError> {
        for message in batch.drain(..) {
            match message {
                ToLogStore::Write(write) => self.group.push(write),
                ToLogStore::Read { reader, first, last, bytes_max } => {
                    self.flush().await?;
                    let entries = self.storage.read(first, last, bytes_max).await?;
                    self.consensus.send(Input::LogRead { reader, entries }.into());
                }
                ToLogStore::Purge(through) => {
                    self.flush().await?;
                    self.storage.purge(through).await?;
                    self.consensus.send(Input::Purged { through }.into());
                }
                ToLogStore::RecordApplied(last) => self.storage.record_applied(last).await,
                ToLogStore::Stop => context.stop(),
            }
        }
        self.flush().await
    }

    /// Passes the collected writes to the storage as one group. `write` returns when everything is flushed.
    async fn flush(&mut self) -> Result<(), StorageError> {
        let Some(last) = self.group.last() else { return Ok(()) };
        let sequence = last.sequence;
        if self.group.iter().any(|write| write.hard_state.is_some_and(HardState::is_retired)) {
            // Older releases would see an ordinary fence, and let the node follow a leader again.
            self.storage.exclude_older_releases().await?;
        }
        self.storage.write(&self.group).await?;
        self.group.clear();
        self.consensus.send(ToConsensus::Flushed { sequence });
        Ok(())
    }
}

impl Actor for LogStore {
    type Message = ToLogStore;

    async fn handle(&mut self, batch: &mut Vec<ToLogStore>, context: &mut Context<ToLogStore>) {
        // A storage error is final. The log store never retries a failed flush, and reports no more writes as
        // flushed.
        if let Err(error) = self.process(batch, context).await {
            self.consensus.send(ToConsensus::Failed { reason: format!("storage: {error}") });
            context.stop();
        }
    }
}
