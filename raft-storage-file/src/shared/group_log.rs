//! One group's part of the shared log. It checks and encodes writes on the thread of the caller.

use std::sync::Arc;

use async_trait::async_trait;
use raft_actor::{
    entry::{Entries, LogState, LogWrite, TermMap},
    storage::{Erasure, LogStorage, Scrubber, StorageError},
    types::{GroupId, HardState, LogId, LogIndex, Unsupported},
};

use super::{
    member::Member,
    read::{Place, Read},
    record::{Key, OVERHEAD_BYTES, Record, State, records},
    scrub::{GroupScrubber, Scrub},
    threads::{SharedLog, Urgency},
};
use crate::{
    disk::Disk,
    log::{
        applied::AppliedFile,
        frame::BODY_BYTES_MAX,
        frame_index::FrameIndex,
        live_files::check_in_place,
        store::{WriteGroup, refuse},
    },
};

/// The maximum size of one write. The rest of a frame is for other groups, and for copies.
const WRITE_BYTES_MAX: u64 = BODY_BYTES_MAX / 4 * 3;

/// The hard state, the last purged entry, and the terms.
type Saved = (HardState, LogId, TermMap);

pub(super) struct GroupLog {
    log: Arc<SharedLog>,
    scrub: Arc<Scrub>,
    disk: Arc<dyn Disk>,
    member: Member,
    applied: Arc<AppliedFile>,
    /// The result of `recover`, until that is called.
    recovered: Option<LogState>,
    /// The terms of the entries, including those of a write in progress. It has no frames.
    index: FrameIndex,
    hard_state: HardState,
    /// The first error.
    failure: Option<String>,
}

impl GroupLog {
    pub(super) fn new(
        (log, scrub): (Arc<SharedLog>, Arc<Scrub>),
        disk: Arc<dyn Disk>,
        member: Member,
        state: LogState,
    ) -> GroupLog {
        let index: FrameIndex =
            FrameIndex { purged: state.purged(), terms: state.terms.clone(), ..FrameIndex::default() };
        GroupLog {
            log,
            scrub,
            applied: AppliedFile::new(disk.clone(), &member.layout, state.incarnation),
            disk,
            member,
            index,
            hard_state: state.hard_state,
            recovered: Some(state),
            failure: None,
        }
    }

    fn check_usable(&self) -> Result<(), StorageError> {
        match &self.failure {
            Some(first) => Err(StorageError::Poisoned { first: first.clone() }),
            None if self.recovered.is_some() => refuse("the log was used before `recover`; call that first"),
            None => Ok(()),
        }
    }

    fn keep_failure<T>(&mut self, result: Result<T, StorageError>) -> Result<T, StorageError> {
        result.inspect_err(|error| self.failure = (!error.is_no_space()).then(|| error.to_string()))
    }

    async fn read_range(
        &self,
        first: LogIndex,
        last: LogIndex,
        bytes_max: u64,
    ) -> Result<Entries, StorageError> {
        let (key, mut read): (Key, Read) = (self.member.key, Read::new(first, last, bytes_max));
        while let Some(next) = read.next() {
            let places: Vec<Place> = self.log.ask(move |shared| shared.find(key, next, last)).await?;
            read = self.log.read(move || read.add(places).map(|()| read)).await?;
        }
        Ok(read.entries.into())
    }

    /// Waits for the flushes of a simulated disk, whose calls return before them.
    async fn settle(&self) {
        if let Some(settled) = self.disk.settled() {
            settled.await;
        }
    }

    fn save(&self) -> Saved {
        (self.hard_state, self.index.purged, self.index.terms.clone())
    }

    /// Writes the current state, with these entries. Returns to the state `before` if the disk is full.
    async fn store(&mut self, runs: &[Entries], urgency: Urgency, before: Saved) -> Result<(), StorageError> {
        let (key, last): (Key, LogIndex) = (self.member.key, self.index.last().index);
        let state: State = State { hard_state: self.hard_state, purged: self.index.purged, last };
        let records: Vec<Record> = match runs {
            [entries] => records(key, state, entries),
            _ => records(
                key,
                state,
                &runs.iter().flat_map(|run| run.iter().cloned()).collect::<Vec<_>>().into(),
            ),
        };
        let written: Result<(), StorageError> = self.log.write(records, urgency).await;
        self.settle().await;
        if written.as_ref().is_err_and(StorageError::is_no_space) {
            (self.hard_state, self.index.purged, self.index.terms) = before;
        }
        self.keep_failure(written)
    }
}

#[async_trait]
impl LogStorage for GroupLog {
    async fn recover(&mut self) -> Result<LogState, StorageError> {
        if let Some(state) = self.recovered.take() {
            self.settle().await;
            return Ok(state);
        }
        self.check_usable()?;
        refuse("`recover` was called twice; call it once, before all other methods")
    }

    async fn write(&mut self, writes: &[LogWrite]) -> Result<(), StorageError> {
        self.check_usable()?;
        let group: WriteGroup = WriteGroup::new(&self.index, self.hard_state, writes)?;
        let size = |run: &Entries| run.size_bytes() + OVERHEAD_BYTES;
        let bytes: u64 = group.entries.iter().map(size).sum();
        if bytes > WRITE_BYTES_MAX {
            return refuse(format!(
                "a write of {bytes} bytes is too large; the maximum is {WRITE_BYTES_MAX}"
            ));
        }
        if group.hard_state.is_some_and(HardState::is_retired) {
            // The writer's thread must not do this, because its errors stop all groups.
            let (disk, member) = (self.disk.clone(), self.member.clone());
            let noted = self.log.read(move || member.note_retirement(&*disk)).await;
            self.keep_failure(noted)?;
        }
        let before: Saved = self.save();
        self.hard_state = group.hard_state.unwrap_or(self.hard_state);
        group.truncate_from.into_iter().for_each(|from| self.index.truncate(from));
        group.entries.iter().flat_map(|run| run.iter()).for_each(|entry| self.index.terms.push(entry.id));
        let urgency: Urgency = match (group.is_urgent, self.member.key.group) {
            (false, _) => Urgency::Nothing,
            (true, GroupId(0)) => Urgency::All,
            (true, _) => Urgency::Half,
        };
        self.store(&group.entries, urgency, before).await
    }

    async fn read(
        &mut self,
        first: LogIndex,
        last: LogIndex,
        bytes_max: u64,
    ) -> Result<Entries, StorageError> {
        self.check_usable()?;
        self.index.check_read(first, last)?;
        let entries: Result<Entries, StorageError> = self.read_range(first, last, bytes_max).await;
        let Err(StorageError::Corrupt { path, .. }) = &entries else { return self.keep_failure(entries) };
        let path = path.clone();
        self.log.ask(move |shared| shared.store.report_damage(&path)).await?;
        entries
    }

    async fn purge(&mut self, through: LogId) -> Result<(), StorageError> {
        self.check_usable()?;
        if through.index <= self.index.purged.index {
            return Ok(());
        }
        self.index.check_purge(through)?;
        let before: Saved = self.save();
        self.index.purge(through);
        self.store(&[], Urgency::All, before).await
    }

    async fn erase(&mut self, step: Erasure) -> Result<bool, StorageError> {
        self.check_usable()?;
        if step == Erasure::Begin {
            return self.log.ask(|shared| shared.must_erase = true).await.map(|()| false);
        }
        let erased = self.log.change(|shared| shared.erase_purged()).await;
        self.settle().await;
        self.keep_failure(erased)?
    }

    async fn record_handover(&mut self, bytes: Vec<u8>) {
        let applied = self.applied.clone();
        let _ = self.log.ask(move |_| applied.write_handover(&bytes)).await;
    }

    async fn last_handover(&mut self) -> Result<Vec<u8>, Unsupported> {
        let applied = self.applied.clone();
        Ok(self.log.ask(move |_| applied.read_handover()).await.ok().flatten().unwrap_or_default())
    }

    async fn record_applied(&mut self, last: LogId) {
        let applied: Arc<AppliedFile> = self.applied.clone();
        if last == LogId::ZERO {
            let (record, group, layout) =
                (applied.clone(), self.member.key.group, self.member.layout.clone());
            let _ = self.log.ask(move |it| it.store.keep_lost_entries(&record, Some((group, &layout)))).await;
        }
        // The work runs after the next frame, and the next write of this group does not wait for it.
        drop(self.log.ask(move |_| applied.write(last)));
    }

    async fn last_applied(&mut self) -> Result<LogId, Unsupported> {
        let applied: Arc<AppliedFile> = self.applied.clone();
        Ok(self.log.ask(move |_| applied.read()).await.unwrap_or_default())
    }

    fn scrubber(&self) -> Option<Box<dyn Scrubber>> {
        let (shared, disk) = (self.scrub.clone(), self.disk.clone());
        let (key, meta) = (self.member.key, self.member.layout.meta());
        Some(Box::new(GroupScrubber { shared, key, disk, meta, reported: None }))
    }
}

impl Drop for GroupLog {
    fn drop(&mut self) {
        let key: Key = self.member.key;
        // The operator is told to move a missing directory back, so its entries must stay.
        let is_missing: bool = check_in_place(&*self.disk, &self.member.layout.meta(), None).is_err();
        drop(self.log.ask(move |shared| {
            shared.open.remove(&key);
            shared.awaited.extend(is_missing.then_some(key));
        }));
    }
}
