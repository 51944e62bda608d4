//! In-memory implementations of the storage traits.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;

use raft_actor::{
    entry::{Entries, Entry, LogState, LogWrite, SnapshotMeta, SnapshotView, TermMap},
    storage::{Erasure, GroupDamage, GroupStorage, LogStorage, SnapshotStorage, StorageError, Storages},
    types::{GroupId, HardState, LogId, LogIndex, Unsupported},
};

/// Gives each group a [`MemoryLog`] and [`MemorySnapshots`]. Clones share their contents, so a test can
/// restart a node with a clone.
#[derive(Clone, Debug, Default)]
pub struct MemoryGroupStorage(Arc<Mutex<BTreeMap<GroupId, (MemoryLog, MemorySnapshots)>>>);

impl MemoryGroupStorage {
    /// Creates a storage without groups.
    pub fn new() -> MemoryGroupStorage {
        MemoryGroupStorage::default()
    }
}

impl GroupStorage for MemoryGroupStorage {
    fn open(&self, group: GroupId) -> Result<Storages, StorageError> {
        let mut groups = self.0.lock();
        let (log, snapshots) = groups.entry(group).or_default().clone();
        Ok(Storages { log: Box::new(log), snapshots: Box::new(snapshots) })
    }

    fn remove(&self, group: GroupId) -> Result<(), StorageError> {
        self.0.lock().remove(&group);
        Ok(())
    }

    fn stored_groups(&self) -> Result<Vec<GroupId>, StorageError> {
        Err(StorageError::Unsupported)
    }

    fn protect_replicas(&self, _: &[GroupId]) -> Result<(), Unsupported> {
        Err(Unsupported)
    }

    fn damage(&self, _: GroupId) -> Result<Option<GroupDamage>, Unsupported> {
        Err(Unsupported)
    }

    fn repair(&self, _: GroupId, _: Duration) -> Result<(), StorageError> {
        Err(StorageError::Unsupported)
    }
}

/// An in-memory log. It satisfies the contract of [`LogStorage`], except that its contents are lost when the
/// process ends.
///
/// Clones share their contents, so a test can restart a node with a clone. The log shares appended entries
/// with the caller, and does not copy them. No operation blocks.
#[derive(Clone, Debug, Default)]
pub struct MemoryLog {
    content: Arc<Mutex<LogContent>>,
}

#[derive(Clone, Debug, Default)]
struct LogContent {
    incarnation: u64,
    hard_state: HardState,
    purged: LogId,
    last: LogId,
    applied: LogId,
    handover: Vec<u8>,
    /// The entries of the log, with one run per write. No run is empty.
    runs: VecDeque<Entries>,
}

impl MemoryLog {
    /// Creates an empty log.
    pub fn new() -> MemoryLog {
        MemoryLog::default()
    }

    /// Sets the incarnation, which a real storage chooses at random when it is created. With the default of
    /// 0, other nodes cannot distinguish this log from another one.
    pub fn with_incarnation(self, incarnation: u64) -> MemoryLog {
        self.content.lock().incarnation = incarnation;
        self
    }

    /// Returns an independent copy of the log, like a copy of a data directory.
    pub fn copy(&self) -> MemoryLog {
        MemoryLog { content: Arc::new(Mutex::new(self.content.lock().clone())) }
    }

    /// Returns the state of the log, as `recover` does.
    pub fn state(&self) -> LogState {
        self.content.lock().state()
    }
}

#[async_trait]
impl LogStorage for MemoryLog {
    async fn recover(&mut self) -> Result<LogState, StorageError> {
        Ok(self.state())
    }

    async fn write(&mut self, writes: &[LogWrite]) -> Result<(), StorageError> {
        let mut content = self.content.lock();
        content.check(writes)?;
        for write in writes {
            content.write(write);
        }
        Ok(())
    }

    async fn read(
        &mut self,
        first: LogIndex,
        last: LogIndex,
        bytes_max: u64,
    ) -> Result<Entries, StorageError> {
        self.content.lock().read(first, last, bytes_max)
    }

    async fn purge(&mut self, through: LogId) -> Result<(), StorageError> {
        self.content.lock().purge(through)
    }

    async fn record_handover(&mut self, bytes: Vec<u8>) {
        self.content.lock().handover = bytes;
    }

    async fn last_handover(&mut self) -> Result<Vec<u8>, Unsupported> {
        Ok(self.content.lock().handover.clone())
    }

    async fn record_applied(&mut self, last: LogId) {
        self.content.lock().applied = last;
    }

    async fn last_applied(&mut self) -> Result<LogId, Unsupported> {
        Ok(self.content.lock().applied)
    }

    async fn erase(&mut self, _: Erasure) -> Result<bool, StorageError> {
        Err(StorageError::Unsupported)
    }
}

impl LogContent {
    fn state(&self) -> LogState {
        let mut state = LogState {
            incarnation: self.incarnation,
            hard_state: self.hard_state,
            terms: TermMap::new(self.purged),
            ..LogState::default()
        };
        for entry in self.runs.iter().flat_map(|run| run.iter()) {
            state.push(entry);
        }
        state.tail = join(self.runs.iter().cloned());
        state
    }

    /// Checks whether `writes` follow the contract, before anything is changed. Looks only at the first and
    /// the last entry of each write.
    fn check(&self, writes: &[LogWrite]) -> Result<(), StorageError> {
        let mut last = self.last.index;
        for write in writes {
            if let Some(from) = write.truncate_from {
                if from <= self.purged.index {
                    let sentence = format!("truncation from {from}, but {} is purged", self.purged);
                    return Err(StorageError::Contract(sentence));
                }
                last = last.min(from.previous());
            }
            let (Some(one), Some(other)) = (write.entries.first(), write.entries.last()) else {
                continue;
            };
            let count = write.entries.len() as u64;
            if one.id.index != last.next() || other.id.index.0 != last.0 + count {
                let sentence = format!("entries {} to {} do not follow index {last}", one.id, other.id);
                return Err(StorageError::Contract(sentence));
            }
            last = other.id.index;
        }
        Ok(())
    }

    fn write(&mut self, write: &LogWrite) {
        if let Some(hard_state) = write.hard_state {
            self.hard_state = hard_state;
        }
        if let Some(from) = write.truncate_from {
            self.truncate(from);
        }
        if let Some(last) = write.entries.last() {
            self.last = last.id;
            self.runs.push_back(write.entries.clone());
        }
    }

    fn truncate(&mut self, from: LogIndex) {
        while self.runs.back().is_some_and(|run| run[0].id.index >= from) {
            self.runs.pop_back();
        }
        if let Some(run) = self.runs.back_mut() {
            let kept = (from.0 - run[0].id.index.0).min(run.len() as u64) as usize;
            *run = run.slice(0, kept);
        }
        self.last = self.runs.back().and_then(|run| run.last()).map_or(self.purged, |entry| entry.id);
    }

    /// Returns the position of the run that contains `index`. The log must contain `index`.
    fn run_of(&self, index: LogIndex) -> usize {
        self.runs.partition_point(|run| run[0].id.index <= index) - 1
    }

    fn read(&self, first: LogIndex, last: LogIndex, bytes_max: u64) -> Result<Entries, StorageError> {
        if first <= self.purged.index || first > last || last > self.last.index {
            return Err(StorageError::Contract(format!(
                "read of {first} to {last}, but the log has only the entries after {} up to {}",
                self.purged, self.last
            )));
        }
        let mut bytes = 0_u64;
        let mut parts = Vec::new();
        for run in self.runs.range(self.run_of(first)..) {
            let start = first.0.saturating_sub(run[0].id.index.0) as usize;
            let mut end = start;
            for entry in &run[start..] {
                bytes = bytes.saturating_add(entry.size_bytes());
                let is_first = end == start && parts.is_empty();
                if entry.id.index > last || (bytes > bytes_max && !is_first) {
                    break;
                }
                end += 1;
            }
            if end > start {
                parts.push(run.slice(start, end));
            }
            if end < run.len() {
                break;
            }
        }
        Ok(join(parts.into_iter()))
    }

    fn purge(&mut self, through: LogId) -> Result<(), StorageError> {
        if through.index <= self.purged.index {
            return Ok(());
        }
        if through.index <= self.last.index {
            let run = &self.runs[self.run_of(through.index)];
            let held = run[(through.index.0 - run[0].id.index.0) as usize].id;
            if held != through {
                let sentence = format!("purge through {through}, but the entry at this index is {held}");
                return Err(StorageError::Contract(sentence));
            }
        } else {
            // The purge removes every entry, so the log now ends at the purged position.
            self.last = through;
        }
        self.purged = through;
        while self
            .runs
            .front()
            .and_then(|run| run.last())
            .is_some_and(|entry| entry.id.index <= through.index)
        {
            self.runs.pop_front();
        }
        if let Some(run) = self.runs.front_mut() {
            let purged_count = (through.index.0 + 1).saturating_sub(run[0].id.index.0) as usize;
            *run = run.slice(purged_count, run.len());
        }
        Ok(())
    }
}

/// Joins several runs into one. Copies no entries if there is only one run.
fn join(mut runs: impl Iterator<Item = Entries>) -> Entries {
    let Some(first) = runs.next() else {
        return Entries::empty();
    };
    let Some(second) = runs.next() else {
        return first;
    };
    let rest = runs.flat_map(|run| run.to_vec());
    first.iter().chain(second.iter()).cloned().chain(rest).collect::<Vec<Entry>>().into()
}

/// In-memory snapshot storage. It satisfies the contract of [`SnapshotStorage`], except that its contents are
/// lost when the process ends.
///
/// Clones share their contents, so a test can restart a node with a clone. No operation blocks. `write` calls
/// the view on the current thread.
#[derive(Clone, Debug, Default)]
pub struct MemorySnapshots {
    content: Arc<Mutex<SnapshotContent>>,
}

#[derive(Clone, Debug, Default)]
struct SnapshotContent {
    complete: BTreeMap<u64, (SnapshotMeta, Bytes)>,
    /// The snapshot that is being received.
    part: Option<(SnapshotMeta, Vec<u8>)>,
    /// A fully received snapshot that is neither adopted nor discarded yet.
    set_aside: Option<(SnapshotMeta, Bytes)>,
    /// The number of received snapshots that were adopted.
    received: u64,
}

impl MemorySnapshots {
    /// Creates empty snapshot storage.
    pub fn new() -> MemorySnapshots {
        MemorySnapshots::default()
    }

    /// Returns an independent copy of the storage, like a copy of a data directory.
    pub fn copy(&self) -> MemorySnapshots {
        MemorySnapshots { content: Arc::new(Mutex::new(self.content.lock().clone())) }
    }

    /// Returns all complete snapshots, sorted by the log position that they cover.
    pub fn all(&self) -> Vec<SnapshotMeta> {
        let mut all: Vec<SnapshotMeta> =
            self.content.lock().complete.values().map(|(snapshot, _)| snapshot.clone()).collect();
        all.sort_by_key(|snapshot| (snapshot.last.index, snapshot.id));
        all
    }

    /// Returns the number of adopted snapshots that came from other nodes.
    pub fn received(&self) -> u64 {
        self.content.lock().received
    }

    /// Returns whether a received snapshot is waiting to be adopted or discarded.
    pub fn is_one_set_aside(&self) -> bool {
        self.content.lock().set_aside.is_some()
    }
}

impl SnapshotContent {
    /// Returns the contents of the snapshot with this id, if it is complete.
    fn find(&self, id: u64) -> Option<&Bytes> {
        let set_aside = self.set_aside.iter().find(|(snapshot, _)| snapshot.id == id);
        self.complete.get(&id).or(set_aside).map(|(_, bytes)| bytes)
    }
}

#[async_trait]
impl SnapshotStorage for MemorySnapshots {
    async fn recover(&self) -> Result<Option<SnapshotMeta>, StorageError> {
        Ok(self.all().pop())
    }

    async fn write(
        &self,
        mut snapshot: SnapshotMeta,
        view: SnapshotView,
    ) -> Result<SnapshotMeta, StorageError> {
        let mut bytes = Vec::new();
        view(&mut bytes).map_err(|source| StorageError::Io {
            operation: "write a snapshot to",
            path: "memory".into(),
            source,
        })?;
        snapshot.size_bytes = bytes.len() as u64;
        self.content.lock().complete.insert(snapshot.id, (snapshot.clone(), bytes.into()));
        Ok(snapshot)
    }

    async fn read_chunk(&self, id: u64, offset: u64, bytes_max: u64) -> Result<Option<Bytes>, StorageError> {
        let content = self.content.lock();
        let Some((_, bytes)) = content.complete.get(&id) else { return Ok(None) };
        let start = offset.min(bytes.len() as u64) as usize;
        let end = offset.saturating_add(bytes_max).min(bytes.len() as u64) as usize;
        Ok(Some(bytes.slice(start..end)))
    }

    async fn receive_chunk(
        &self,
        snapshot: &SnapshotMeta,
        offset: u64,
        data: Bytes,
    ) -> Result<u64, StorageError> {
        let mut content = self.content.lock();
        if content.find(snapshot.id).is_some() {
            return Ok(snapshot.size_bytes);
        }
        content.set_aside = None;
        let part = content.part.take_if(|(other, _)| other == snapshot);
        let (_, bytes) = content.part.insert(part.unwrap_or_else(|| (snapshot.clone(), Vec::new())));
        let have = bytes.len() as u64;
        if offset <= have && offset.saturating_add(data.len() as u64) <= snapshot.size_bytes {
            let known = ((have - offset) as usize).min(data.len());
            bytes.extend_from_slice(&data[known..]);
        }
        Ok(bytes.len() as u64)
    }

    async fn finish_receive(&self, snapshot: &SnapshotMeta) -> Result<(), StorageError> {
        let mut content = self.content.lock();
        if content.find(snapshot.id).is_some() {
            return Ok(());
        }
        let is_whole = |(other, bytes): &mut (SnapshotMeta, Vec<u8>)| {
            other == snapshot && bytes.len() as u64 == snapshot.size_bytes
        };
        let Some((_, bytes)) = content.part.take_if(is_whole) else {
            let sentence = format!("the snapshot of {} is incomplete", snapshot.last);
            return Err(StorageError::Contract(sentence));
        };
        content.set_aside = Some((snapshot.clone(), bytes.into()));
        Ok(())
    }

    async fn adopt_received(&self, snapshot: &SnapshotMeta) -> Result<(), StorageError> {
        let mut content = self.content.lock();
        if let Some(received) = content.set_aside.take_if(|(other, _)| other == snapshot) {
            content.complete.insert(snapshot.id, received);
            content.received += 1;
        }
        match content.complete.contains_key(&snapshot.id) {
            true => Ok(()),
            false => Err(StorageError::Contract(format!("there is no snapshot {:016x}", snapshot.id))),
        }
    }

    async fn discard_received(&self, snapshot: &SnapshotMeta) -> Result<(), StorageError> {
        self.content.lock().set_aside.take_if(|(other, _)| other == snapshot);
        Ok(())
    }

    async fn open(&self, id: u64) -> Result<Box<dyn io::Read + Send>, StorageError> {
        match self.content.lock().find(id) {
            Some(bytes) => Ok(Box::new(io::Cursor::new(bytes.clone()))),
            None => Err(StorageError::Contract(format!("there is no snapshot {id:016x}"))),
        }
    }

    async fn retain(&self, ids: &[u64]) -> Result<(), StorageError> {
        let newest = self.all().pop().map(|snapshot| snapshot.id);
        self.content.lock().complete.retain(|id, _| Some(*id) == newest || ids.contains(id));
        Ok(())
    }

    async fn erase(&self) -> Result<(), StorageError> {
        Err(StorageError::Unsupported)
    }
}
