//! The log: one row for each entry.

use std::sync::Arc;

use async_trait::async_trait;
use raft_actor::{
    LogId, LogIndex, Unsupported,
    entry::{Entries, Entry, LogState, LogWrite, TermMap},
    storage::{Erasure, LogStorage, Scrubber, StorageError},
};
use redb::{Durability, ReadableTable, WriteTransaction};

use super::{
    engine::{Engine, broken_contract},
    scrubber::RowScrubber,
    tables::{RECORDS, ROWS, decode, get, keys_from, put, with_checksum},
};
use crate::AnyError;

/// The series of the entries. The position of an entry is its index.
pub(super) const LOG: u64 = 0;

/// The log, the term and the vote.
pub struct RedbLog(Arc<Engine>);

impl RedbLog {
    pub fn new(engine: Arc<Engine>) -> RedbLog {
        RedbLog(engine)
    }
}

#[async_trait]
impl LogStorage for RedbLog {
    async fn recover(&mut self) -> Result<LogState, StorageError> {
        let state = self.0.read(|transaction| {
            let records = transaction.open_table(RECORDS)?;
            let mut state = LogState {
                incarnation: get(&records, "incarnation")?,
                hard_state: get(&records, "hard_state")?,
                terms: TermMap::new(get(&records, "purged")?),
                ..LogState::default()
            };
            for row in transaction.open_table(ROWS)?.iter()? {
                state.push(&decode(row?.1.value())?);
            }
            Ok(state)
        });
        state.await
    }

    // ANCHOR: write
    async fn write(&mut self, writes: &[LogWrite]) -> Result<(), StorageError> {
        let writes = writes.to_vec();
        // The vote and the entries share one transaction, and one fsync.
        let commit = self.0.write(Durability::Immediate, move |transaction| {
            writes.iter().try_for_each(|write| store(transaction, write))
        });
        commit.await
    }
    // ANCHOR_END: write

    async fn read(
        &mut self,
        first: LogIndex,
        last: LogIndex,
        bytes_max: u64,
    ) -> Result<Entries, StorageError> {
        let entries = self.0.read(move |transaction| {
            let rows = transaction.open_table(ROWS)?;
            if first > last || rows.get((LOG, first.0))?.is_none() || rows.get((LOG, last.0))?.is_none() {
                return broken_contract(&format!("the log lacks some of the entries {first} to {last}"));
            }
            let (mut entries, mut bytes) = (Vec::new(), 0);
            for row in rows.range((LOG, first.0)..=(LOG, last.0))? {
                let entry = decode::<Entry>(row?.1.value())?;
                bytes += entry.size_bytes();
                if bytes > bytes_max && !entries.is_empty() {
                    break;
                }
                entries.push(entry);
            }
            Ok(entries.into())
        });
        entries.await
    }

    async fn purge(&mut self, through: LogId) -> Result<(), StorageError> {
        let commit = self.0.write(Durability::Immediate, move |transaction| {
            let mut records = transaction.open_table(RECORDS)?;
            if through.index <= get::<LogId>(&records, "purged")?.index {
                return Ok(());
            }
            transaction.open_table(ROWS)?.retain_in(..=(LOG, through.index.0), |_, _| false)?;
            put(&mut records, "purged", &through)
        });
        commit.await
    }

    /// No older release of this storage exists.
    async fn exclude_older_releases(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    /// The next fsync makes the record durable. If the disk fails here, the next `write` reports it.
    async fn record_applied(&mut self, last: LogId) {
        let commit = self.0.write(Durability::None, move |transaction| {
            put(&mut transaction.open_table(RECORDS)?, "applied", &last)
        });
        let _ = commit.await;
    }

    async fn last_applied(&mut self) -> Result<LogId, Unsupported> {
        let last = self.0.read(|transaction| get(&transaction.open_table(RECORDS)?, "applied"));
        Ok(last.await.unwrap_or_default())
    }

    async fn record_handover(&mut self, bytes: Vec<u8>) {
        let commit = self.0.write(Durability::Immediate, move |transaction| {
            put(&mut transaction.open_table(RECORDS)?, "handover", &bytes)
        });
        let _ = commit.await;
    }

    async fn last_handover(&mut self) -> Result<Vec<u8>, Unsupported> {
        let bytes = self.0.read(|transaction| get(&transaction.open_table(RECORDS)?, "handover"));
        Ok(bytes.await.unwrap_or_default())
    }

    fn scrubber(&self) -> Option<Box<dyn Scrubber>> {
        Some(Box::new(RowScrubber::new(&self.0, |_| Ok(Some(LOG)))))
    }

    async fn erase(&mut self, step: Erasure) -> Result<bool, StorageError> {
        if step == Erasure::Finish {
            self.0.run(Engine::rewrite).await?;
        }
        Ok(false)
    }
}

fn store(transaction: &WriteTransaction, write: &LogWrite) -> Result<(), AnyError> {
    let (mut records, mut rows) = (transaction.open_table(RECORDS)?, transaction.open_table(ROWS)?);
    let purged = get::<LogId>(&records, "purged")?.index;
    if let Some(hard_state) = &write.hard_state {
        put(&mut records, "hard_state", hard_state)?;
    }
    if let Some(from) = write.truncate_from {
        if from <= purged {
            return broken_contract("the write truncates purged entries");
        }
        rows.retain_in(keys_from(LOG, from.0), |_, _| false)?;
    }
    let last = rows.last()?.map_or(purged.0, |(key, _)| key.value().1);
    for (index, entry) in (last + 1..).zip(write.entries.iter()) {
        if entry.id.index.0 != index {
            return broken_contract("the entries of the write do not continue the log");
        }
        rows.insert((LOG, index), with_checksum(&postcard::to_vec(entry)?))?;
    }
    Ok(())
}
