//! The snapshots: one row for each chunk, and a catalog. A snapshot exists once the catalog lists it.

use std::{
    io::{self, BufWriter, Read, Write},
    sync::Arc,
};

use async_trait::async_trait;
use bytes::Bytes;
use raft_actor::{
    entry::{SnapshotMeta, SnapshotView},
    storage::{Scrubber, SnapshotStorage, StorageError},
};
use redb::{Durability, ReadTransaction, ReadableTable, WriteTransaction};
use serde::{Deserialize, Serialize};

use super::{
    engine::{Engine, View, broken_contract},
    scrubber::RowScrubber,
    tables::{Damaged, RECORDS, ROWS, get, keys_from, put, verify, with_checksum},
};
use crate::AnyError;

/// redb rounds the size of a page up to a power of two, so this leaves room for its header.
const CHUNK_BYTES: usize = 256 * 1024 - 256;

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
enum Stage {
    Receiving { bytes: u64 },
    SetAside,
    Normal,
}

#[derive(Clone, Serialize, Deserialize)]
struct Snapshot {
    meta: SnapshotMeta,
    stage: Stage,
    /// The position of a chunk in this series is its offset in the snapshot.
    series: u64,
}

/// Streams snapshots in chunks, so their size is not limited by memory.
pub struct RedbSnapshots(Arc<Engine>);

impl RedbSnapshots {
    /// Deletes the chunks of any snapshot that a crash has interrupted.
    pub fn new(engine: Arc<Engine>) -> Result<RedbSnapshots, StorageError> {
        engine.commit(Durability::Immediate, |transaction| {
            let catalog = get::<Vec<Snapshot>>(&transaction.open_table(RECORDS)?, "catalog")?;
            let is_listed = |series| catalog.iter().any(|snapshot| snapshot.series == series);
            Ok(transaction.open_table(ROWS)?.retain(|(series, _), _| is_listed(series))?)
        })?;
        Ok(RedbSnapshots(engine))
    }

    /// Changes the catalog on a worker thread.
    async fn change(
        &self,
        change: impl FnOnce(&mut Vec<Snapshot>) -> Result<(), AnyError> + Send + 'static,
    ) -> Result<(), StorageError> {
        self.0.write(Durability::Immediate, |transaction| change_catalog(transaction, change)).await
    }
}

#[async_trait]
impl SnapshotStorage for RedbSnapshots {
    async fn recover(&self) -> Result<Option<SnapshotMeta>, StorageError> {
        self.0.read(|transaction| Ok(newest(&catalog(transaction)?).map(|it| it.meta.clone()))).await
    }

    async fn write(&self, mut meta: SnapshotMeta, view: SnapshotView) -> Result<SnapshotMeta, StorageError> {
        let series = self.0.runtime.random();
        meta.size_bytes = self.0.run(move |engine| write_chunks(engine, series, view)).await?;
        let snapshot = Snapshot { meta: meta.clone(), stage: Stage::Normal, series };
        let listed = self.change(|catalog| {
            catalog.retain(|other| other.meta.id != snapshot.meta.id);
            catalog.push(snapshot);
            Ok(())
        });
        listed.await.map(|()| meta)
    }

    async fn read_chunk(&self, id: u64, offset: u64, bytes_max: u64) -> Result<Option<Bytes>, StorageError> {
        let chunk = self.0.read(move |transaction| {
            let snapshot = find_complete(transaction, id)?;
            snapshot.map(|snapshot| read_range(transaction, &snapshot, offset, bytes_max)).transpose()
        });
        chunk.await
    }

    async fn receive_chunk(
        &self,
        meta: &SnapshotMeta,
        offset: u64,
        data: Bytes,
    ) -> Result<u64, StorageError> {
        let stage = Stage::Receiving { bytes: 0 };
        let new = Snapshot { meta: meta.clone(), stage, series: self.0.runtime.random() };
        // With an fsync for each chunk, the transfer can resume after a crash.
        let stored = self.0.write(Durability::Immediate, move |transaction| {
            change_catalog(transaction, |catalog| receive(transaction, catalog, new, offset, &data))
        });
        stored.await
    }

    async fn finish_receive(&self, meta: &SnapshotMeta) -> Result<(), StorageError> {
        let (id, complete) = (meta.id, Stage::Receiving { bytes: meta.size_bytes });
        let finished = self.change(move |catalog| {
            match catalog.iter_mut().rfind(|it| it.meta.id == id) {
                Some(snapshot) if snapshot.stage == complete => snapshot.stage = Stage::SetAside,
                Some(Snapshot { stage: Stage::SetAside | Stage::Normal, .. }) => {}
                _ => return broken_contract("the snapshot is incomplete"),
            }
            Ok(())
        });
        finished.await
    }

    async fn adopt_received(&self, meta: &SnapshotMeta) -> Result<(), StorageError> {
        let id = meta.id;
        let adopted = self.change(move |catalog| {
            let Some(copy) = last_complete(catalog, id).cloned() else {
                return broken_contract("the snapshot was not received");
            };
            catalog.retain(|it| it.meta.id != id);
            catalog.push(Snapshot { stage: Stage::Normal, ..copy });
            Ok(())
        });
        adopted.await
    }

    async fn discard_received(&self, meta: &SnapshotMeta) -> Result<(), StorageError> {
        let id = meta.id;
        let discarded = self.change(move |catalog| {
            catalog.retain(|it| it.stage == Stage::Normal || it.meta.id != id);
            Ok(())
        });
        discarded.await
    }

    async fn open(&self, id: u64) -> Result<Box<dyn Read + Send>, StorageError> {
        let reader = self.0.run(move |engine| {
            engine.guard(|| {
                let view = engine.view()?;
                match find_complete(&view.transaction, id)? {
                    Some(snapshot) => Ok(Reader { view, snapshot, offset: 0 }),
                    None => broken_contract("the snapshot does not exist"),
                }
            })
        });
        Ok(Box::new(io::BufReader::with_capacity(CHUNK_BYTES, reader.await?)))
    }

    async fn retain(&self, ids: &[u64]) -> Result<(), StorageError> {
        let mut ids = ids.to_vec();
        let retained = self.change(move |catalog| {
            ids.extend(newest(catalog).map(|it| it.meta.id));
            catalog.retain(|it| it.stage != Stage::Normal || ids.contains(&it.meta.id));
            Ok(())
        });
        retained.await
    }

    fn scrubber(&self) -> Option<Box<dyn Scrubber>> {
        let series = |transaction: &_| Ok(newest(&catalog(transaction)?).map(|it| it.series));
        Some(Box::new(RowScrubber::new(&self.0, series)))
    }

    async fn erase(&self) -> Result<(), StorageError> {
        // An abandoned transfer contains old data, too.
        let cleaned = self.change(|catalog| {
            let last = newest(catalog).map(|it| it.meta.last.index);
            catalog.retain(|it| it.stage == Stage::Normal || Some(it.meta.last.index) > last);
            Ok(())
        });
        cleaned.await?;
        self.0.run(Engine::rewrite).await
    }
}

fn catalog(transaction: &ReadTransaction) -> Result<Vec<Snapshot>, AnyError> {
    get(&transaction.open_table(RECORDS)?, "catalog")
}

fn newest(catalog: &[Snapshot]) -> Option<&Snapshot> {
    catalog.iter().filter(|it| it.stage == Stage::Normal).max_by_key(|it| it.meta.last.index)
}

fn find_complete(transaction: &ReadTransaction, id: u64) -> Result<Option<Snapshot>, AnyError> {
    Ok(last_complete(&catalog(transaction)?, id).cloned())
}

/// A snapshot that is received again follows its old copy, which may be damaged.
fn last_complete(catalog: &[Snapshot], id: u64) -> Option<&Snapshot> {
    catalog.iter().rfind(|it| it.meta.id == id && matches!(it.stage, Stage::SetAside | Stage::Normal))
}

/// Also deletes the chunks of the snapshots that `change` removes.
fn change_catalog<T>(
    transaction: &WriteTransaction,
    change: impl FnOnce(&mut Vec<Snapshot>) -> Result<T, AnyError>,
) -> Result<T, AnyError> {
    let mut records = transaction.open_table(RECORDS)?;
    let before = get::<Vec<Snapshot>>(&records, "catalog")?;
    let mut after = before.clone();
    let result = change(&mut after)?;
    for removed in before.iter().filter(|old| after.iter().all(|new| new.series != old.series)) {
        delete_chunks(transaction, removed.series)?;
    }
    put(&mut records, "catalog", &after)?;
    Ok(result)
}

fn delete_chunks(transaction: &WriteTransaction, series: u64) -> Result<(), AnyError> {
    Ok(transaction.open_table(ROWS)?.retain_in(keys_from(series, 0), |_, _| false)?)
}

fn insert_chunks(
    transaction: &WriteTransaction,
    series: u64,
    end: &mut u64,
    data: &[u8],
) -> Result<(), AnyError> {
    let mut rows = transaction.open_table(ROWS)?;
    for chunk in data.chunks(CHUNK_BYTES) {
        rows.insert((series, *end), with_checksum(chunk))?;
        *end += chunk.len() as u64;
    }
    Ok(())
}

/// Adds the unknown part of `data` to the snapshot, and returns how many bytes it has then.
fn receive(
    transaction: &WriteTransaction,
    catalog: &mut Vec<Snapshot>,
    new: Snapshot,
    offset: u64,
    data: &[u8],
) -> Result<u64, AnyError> {
    let is_same = |it: &Snapshot| it.meta.id == new.meta.id && it.stage != Stage::Normal;
    let place = catalog.iter().position(is_same).unwrap_or_else(|| {
        catalog.retain(|it| it.stage == Stage::Normal);
        catalog.push(new);
        catalog.len() - 1
    });
    let Snapshot { meta, stage, series } = &mut catalog[place];
    let Stage::Receiving { bytes } = stage else { return Ok(meta.size_bytes) };
    let unknown = bytes.checked_sub(offset).and_then(|known| data.get(known as usize..));
    insert_chunks(transaction, *series, bytes, unknown.unwrap_or_default())?;
    Ok(*bytes)
}

/// Returns the size of the snapshot. An error of the application's view does not poison the storage.
fn write_chunks(engine: &Engine, series: u64, view: SnapshotView) -> Result<u64, StorageError> {
    let mut writer = BufWriter::with_capacity(CHUNK_BYTES, Writer { engine, series, end: 0 });
    let written = view(&mut writer).and_then(|()| writer.flush());
    let (Writer { end, .. }, _) = writer.into_parts();
    if let Err(error) = written {
        engine.commit(Durability::None, |transaction| delete_chunks(transaction, series))?;
        return Err(StorageError::engine(error));
    }
    Ok(end)
}

/// Uses short transactions, so that other calls need not wait for the whole snapshot.
struct Writer<'a> {
    engine: &'a Engine,
    series: u64,
    end: u64,
}

impl Write for Writer<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let insert = |transaction: &_| insert_chunks(transaction, self.series, &mut self.end, data);
        self.engine.commit(Durability::None, insert).map_err(io::Error::other)?;
        Ok(data.len())
    }

    /// The commit of the catalog flushes all chunks.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn read_range(
    transaction: &ReadTransaction,
    snapshot: &Snapshot,
    mut offset: u64,
    bytes_max: u64,
) -> Result<Bytes, AnyError> {
    let end = offset.saturating_add(bytes_max).min(snapshot.meta.size_bytes);
    let (rows, mut bytes) = (transaction.open_table(ROWS)?, Vec::new());
    while offset < end {
        let row = rows.range((snapshot.series, 0)..=(snapshot.series, offset))?.next_back();
        let (key, value) = row.ok_or(Damaged)??;
        let rest = verify(value.value())?.get((offset - key.value().1) as usize..);
        let rest = rest.filter(|rest| !rest.is_empty()).ok_or(Damaged)?;
        let length = (end - offset).min(rest.len() as u64);
        bytes.extend_from_slice(&rest[..length as usize]);
        offset += length;
    }
    Ok(bytes.into())
}

/// Its transaction keeps the snapshot readable, even if `retain` removes it.
struct Reader {
    view: View,
    snapshot: Snapshot,
    offset: u64,
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes_max = buffer.len().min(CHUNK_BYTES) as u64;
        let bytes = read_range(&self.view.transaction, &self.snapshot, self.offset, bytes_max);
        let length = bytes.map_err(io::Error::other)?.as_ref().read(buffer)?;
        self.offset += length as u64;
        Ok(length)
    }
}
