//! The log store. Only this actor writes the log. While it flushes one group of writes, the next group
//! collects in its mailbox. This is how group commit works here.
//!
//! If the disk is full, the log store holds the writes, and repeats them until there is space. Reads and
//! most purges do not wait for them, because a purge may be what frees the space.
//!
//! It does the same while the state machine's database has no space. The node can then apply everything that
//! it has acknowledged, so reads continue.

use std::{collections::VecDeque, io, time::Duration};

use super::messages::{ToConsensus, ToLogStore};
use crate::{
    core::{Input, LogReader},
    environment::{
        runtime::{
            actor::{Actor, Context},
            mailbox::Addr,
        },
        storage::{Erasure, LogStorage, StorageError},
    },
    model::{
        entry::{Entry, LogWrite, Payload},
        types::{HardState, LogId, LogIndex, Term},
    },
    state::state_machine::SharedMonitor,
};

/// The longest time between two attempts while the disk is full.
const RETRY_AFTER: Duration = Duration::from_millis(200);

pub(crate) struct LogStore {
    storage: Box<dyn LogStorage>,
    consensus: Addr<ToConsensus>,
    /// The next writes.
    group: Vec<LogWrite>,
    /// The purges that follow `group`, each with the writes that follow it.
    purges: VecDeque<(LogId, Vec<LogWrite>)>,
    is_full: bool,
    database: Option<SharedMonitor>,
    /// The term of the last entry that was written since the start.
    last_term: Term,
}

impl LogStore {
    pub(crate) fn new(
        storage: Box<dyn LogStorage>,
        consensus: Addr<ToConsensus>,
        database: Option<SharedMonitor>,
    ) -> LogStore {
        let (group, purges) = (Vec::new(), VecDeque::new());
        LogStore { storage, consensus, group, purges, is_full: false, database, last_term: Term(0) }
    }

    /// Processes a batch of messages. The core reads only flushed entries, and a read runs before all later
    /// writes. So the requested entries exist at that time, even if a later write truncates them.
    async fn process(
        &mut self,
        batch: &mut Vec<ToLogStore>,
        context: &mut Context<ToLogStore>,
    ) -> Result<(), StorageError> {
        for message in batch.drain(..) {
            match message {
                ToLogStore::Write(write) => {
                    self.purges.back_mut().map_or(&mut self.group, |(_, writes)| writes).push(write);
                }
                ToLogStore::Read { reader, first, last, bytes_max } => {
                    if !self.is_full {
                        self.store().await?;
                    }
                    let result = self.read(reader, first, last, bytes_max).await?;
                    self.consensus.send(result);
                }
                ToLogStore::Replay { first, last, bytes_max, reply } => {
                    if !self.is_full {
                        self.store().await?;
                    }
                    let entries = self.storage.read(first, last, bytes_max).await;
                    // The applier may have stopped. After an error, it stops the node.
                    let _ = reply.send(entries.map_err(|error| error.to_string()));
                }
                ToLogStore::Purge(through) => self.purges.push_back((through, Vec::new())),
                ToLogStore::RecordHandover(bytes) => self.storage.record_handover(bytes).await,
                ToLogStore::RecordApplied(last) => self.storage.record_applied(last).await,
                // The caller may have stopped waiting.
                ToLogStore::Erase(step, reply) => drop(reply.send(self.erase(step).await?)),
                ToLogStore::Stop => context.stop(),
            }
        }
        self.store().await?;
        if self.is_full {
            context.set_deadline(context.now().after(RETRY_AFTER));
        }
        Ok(())
    }

    /// The node survives the inner error.
    async fn erase(&mut self, step: Erasure) -> Result<Result<bool, StorageError>, StorageError> {
        self.store().await?;
        if self.is_full {
            return Ok(Err(StorageError::Refused("the disk is full".to_owned())));
        }
        match self.storage.erase(step).await {
            Err(error @ (StorageError::Contract(_) | StorageError::Unsupported)) => Ok(Err(error)),
            Err(error) if error.is_no_space() => Ok(Err(error)),
            result => result.map(Ok),
        }
    }

    /// Reads entries before the first damaged one. So the core learns exactly which entry it must replace.
    async fn read(
        &mut self,
        reader: LogReader,
        first: LogIndex,
        mut last: LogIndex,
        bytes_max: u64,
    ) -> Result<ToConsensus, StorageError> {
        loop {
            match self.storage.read(first, last, bytes_max).await {
                Err(StorageError::Corrupt { .. }) if first < last => {
                    last = LogIndex(first.0.midpoint(last.0))
                }
                Err(error @ StorageError::Corrupt { .. }) => {
                    return Ok(ToConsensus::LogUnreadable {
                        reader,
                        index: first,
                        reason: error.to_string().into(),
                    });
                }
                entries => return Ok(Input::LogRead { reader, entries: entries? }.into()),
            }
        }
    }

    /// Carries out the writes and purges for which there is space. Reports when the disk has become full, and
    /// when it has space again.
    async fn store(&mut self) -> Result<(), StorageError> {
        let full: Option<StorageError> = match self.store_all().await {
            Err(error) if !error.is_no_space() => return Err(error),
            result => result.err(),
        };
        if std::mem::replace(&mut self.is_full, full.is_some()) != self.is_full {
            self.consensus.send(ToConsensus::LogFull(full.map(|error| error.to_string())));
        }
        Ok(())
    }

    async fn store_all(&mut self) -> Result<(), StorageError> {
        while let Some(&(through, _)) = self.purges.front() {
            match self.flush().await {
                Err(error)
                    if error.is_no_space() && self.group.iter().all(|it| begins_after(it, through)) => {}
                result => result?,
            }
            self.storage.purge(through).await?;
            self.consensus.send(Input::Purged { through }.into());
            self.group.extend(self.purges.pop_front().into_iter().flat_map(|(_, writes)| writes));
        }
        self.flush().await
    }

    /// Passes the collected writes to the storage as one group. `write` returns when everything is flushed.
    async fn flush(&mut self) -> Result<(), StorageError> {
        let Some(last) = self.group.last() else { return Ok(()) };
        let sequence = last.sequence;
        if let Some(error) = self.database.as_ref().and_then(|database| database.lack_of_space())
            && !self.group.iter().any(|write| is_urgent(write, self.last_term))
        {
            let source = io::Error::new(io::ErrorKind::StorageFull, error);
            return Err(StorageError::no_space("take entries for", "the database", source));
        }
        if self.group.iter().any(|write| write.hard_state.is_some_and(HardState::is_retired)) {
            // Older releases would see an ordinary fence, and let the node follow a leader again.
            self.storage.exclude_older_releases().await?;
        }
        if let Err(error) = self.storage.write(&self.group).await {
            // The storage may have kept the newest hard state, and would refuse an older one after it.
            let newest: Option<HardState> = self.group.iter().rev().find_map(|write| write.hard_state);
            self.group.iter_mut().for_each(|write| write.hard_state = write.hard_state.and(newest));
            return Err(error);
        }
        let last = self.group.iter().rev().find_map(|write| write.entries.last());
        self.last_term = last.map_or(self.last_term, |entry| entry.id.term);
        self.group.clear();
        self.consensus.send(ToConsensus::Flushed { sequence });
        Ok(())
    }
}

/// Returns whether a write votes, truncates, begins a term, or changes the members. Reads depend on these.
fn is_urgent(write: &LogWrite, last_term: Term) -> bool {
    let is_urgent =
        |entry: &Entry| entry.id.term > last_term || matches!(entry.payload, Payload::Membership(_));
    write.hard_state.is_some() || write.truncate_from.is_some() || write.entries.iter().any(is_urgent)
}

/// Returns whether a write changes only entries after `through`, so that the purge can come first. This is
/// false for the truncation with which a snapshot from the leader replaces the log.
fn begins_after(write: &LogWrite, through: LogId) -> bool {
    let first = write.truncate_from.or(write.entries.first().map(|entry| entry.id.index));
    first.is_none_or(|first| first > through.index)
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
