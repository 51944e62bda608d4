//! Fills new indexes and empties dropped tables, a few rows per entry of the log.
//!
//! Before the switch, each replica must take the same steps at the same entries. So such a step counts rows,
//! and neither time nor bytes, and the constants here must never change.

use std::time::Duration;

use bytes::Bytes;
use raft_actor::{ClusterTime, Position, internal::execution::ROW_OVERHEAD};

use super::{
    catalog::{Dropped, IndexHead, Rebuild, Start},
    check::function_has_panicked,
    entries::{Entry, NoEntry, entries_of, guarded_entries, is_oversized, size_of_entries},
    error::{StoreError, advice_for_rows},
    key::{after, row_key},
    table::catalog::due_prefix,
    transaction::{Transaction, View},
};

pub(super) const STEP_ROWS: usize = 200;
pub(super) const PAUSE: Duration = Duration::from_millis(10);

impl View<'_> {
    pub(super) fn has_rows(&self, name: &str) -> Result<bool, StoreError> {
        let start: Vec<u8> = row_key(name, &());
        Ok(self.raw_scan(&start, Some(&after(start.clone())))?.next().transpose()?.is_some())
    }

    /// Returns when the store needs an entry for itself. `version` is in force after the entry at `time`.
    pub(super) fn own_deadline(
        &self,
        version: u32,
        time: ClusterTime,
    ) -> Result<Option<ClusterTime>, StoreError> {
        let catalog = self.catalog()?;
        Ok(catalog.next_start(self.schema, version).map(|_| time.after(PAUSE)).or(catalog.next_step()))
    }
}

impl Transaction<'_> {
    /// Called before each plain entry. Returns whether an index may have become ready, or has gone.
    pub(super) fn maintain(&mut self, at: Position) -> Result<bool, StoreError> {
        let has_started: bool = self.start_in(at.version)?;
        if self.catalog()?.next_step().is_none_or(|due| due > at.time) {
            return Ok(has_started);
        }
        self.step(at.time.after(PAUSE), STEP_ROWS, usize::MAX).map(|()| true)
    }

    /// Begins what this version asks for, and returns whether there was anything.
    pub(super) fn start_in(&mut self, version: u32) -> Result<bool, StoreError> {
        let mut has_started: bool = false;
        while self.started_version != version
            && let Some(start) = self.catalog()?.next_start(self.schema, version)
        {
            has_started = true;
            self.start(start)?;
        }
        self.started_version = version;
        Ok(has_started)
    }

    fn start(&mut self, start: Start) -> Result<(), StoreError> {
        match start {
            Start::Fill(index) => {
                let (table, is_unique): (&str, bool) = (index.info().table, index.info().is_unique);
                let below = self.has_rows(table)?.then(|| after(row_key(table, &())).into());
                let table: String = table.to_owned();
                let head = IndexHead { table, is_unique, below, rows: 0, duplicates: 0, rebuild: None };
                self.change_catalog(|it| drop(it.indexes.insert(index.info().name.to_owned(), head)))
            }
            Start::Drop(name, version) => {
                let dropped = Dropped { version, has_rows: self.has_rows(name)?, rows: 0 };
                self.change_catalog(|catalog| {
                    catalog.indexes.remove(name);
                    catalog.failing.remove(name);
                    catalog.dropped.insert(name.to_owned(), dropped);
                })
            }
        }
    }

    /// Begins a version at once, together with its fills and drops.
    pub(super) fn begin_version(&mut self, version: u32) -> Result<(), StoreError> {
        self.start_in(version)?;
        self.change_catalog(|catalog| catalog.version = version)
    }

    /// Fills the indexes that the membership's version keeps, and begins it once all of them are ready. Until
    /// then, it drops nothing that works, so a replaced unique index keeps its constraint. Returns a
    /// description if duplicates delay the version.
    pub(super) fn approach_version(&mut self, version: u32) -> Result<Option<String>, StoreError> {
        match self.catalog()?.version {
            // The plain entries have already seen this version.
            0 => return self.begin_version(version).map(|()| None),
            stored if stored >= version => return Ok(None),
            _ => {}
        }
        let (mut is_ready, mut delay): (bool, Option<String>) = (true, None);
        for index in self.schema.indexes().filter(|it| it.info().since <= version) {
            let (name, until) = (index.info().name, index.info().until.filter(|until| *until <= version));
            match (self.catalog()?.indexes.get(name), until) {
                // Its fill may be stuck, and would then block the others. But requests wait for a rebuild.
                (Some(head), Some(until)) if head.below.is_some() && !self.is_awaited(index.info())? => {
                    self.start(Start::Drop(name, until))?
                }
                (None, None) => self.start(Start::Fill(index))?,
                _ => {}
            }
            if let Some(head) = self.catalog()?.indexes.get(name).filter(|_| until.is_none()) {
                is_ready &= head.is_ready();
                if head.below.is_none() && head.duplicates > 0 {
                    delay = Some(format!(
                        "version {version} waits, because the unique index `{name}` has duplicates; list \
                         them with `raftctl table duplicates {name}`, and correct their rows"
                    ));
                }
            }
        }
        if is_ready { self.begin_version(version).map(|()| None) } else { Ok(delay) }
    }

    /// Takes one step, and sets the time of the next. Indexes come first, because requests wait for them.
    /// `bytes_max` is half of an entry, and only a single row exceeds it.
    pub(super) fn step(&mut self, due: ClusterTime, rows: usize, bytes_max: usize) -> Result<(), StoreError> {
        let catalog = self.catalog()?;
        // A new index can be stuck, and nobody relies on it yet.
        let filling = catalog.indexes.iter().filter(|(_, head)| head.below.is_some());
        if let Some((name, head)) = filling.min_by_key(|(_, head)| head.rebuild.is_none()) {
            let (name, mut head): (String, IndexHead) = (name.clone(), head.clone());
            if !head.is_emptying() {
                self.fill(&name, &mut head, rows, bytes_max)?;
            } else if let (_, false) = self.remove_rows(row_key(&name, &()), rows, bytes_max)? {
                head.rebuild = Some(Rebuild::Emptied);
            }
            self.change_catalog(|it| (it.due, _) = (due, it.indexes.insert(name, head)))
        } else if let Some((name, dropped)) = catalog.dropped.iter().find(|(_, it)| it.has_rows) {
            let (name, dropped): (String, Dropped) = (name.clone(), dropped.clone());
            // A schedule loses its order first.
            let (removed, has_rows) = match self.remove_rows(due_prefix(&name), rows, bytes_max)? {
                (0, _) => self.remove_rows(row_key(&name, &()), rows, bytes_max)?,
                _ => (0, true),
            };
            let dropped = Dropped { rows: dropped.rows + removed, has_rows, ..dropped };
            self.change_catalog(|it| (it.due, _) = (due, it.dropped.insert(name, dropped)))
        } else {
            Ok(())
        }
    }

    /// Goes backwards, so that new rows with ascending keys can't prolong it.
    fn fill(
        &mut self,
        name: &str,
        head: &mut IndexHead,
        rows: usize,
        bytes_max: usize,
    ) -> Result<(), StoreError> {
        let index = self.schema.named(name).and_then(|it| it.as_index());
        let index =
            index.ok_or_else(|| StoreError::new(format!("`Store::TABLES` lacks the index `{name}`")))?;
        let (mut entries, mut last): (Vec<Entry>, Option<Bytes>) = Default::default();
        let (mut count, mut bytes): (usize, usize) = (0, 0);
        for row in self.raw_scan(&row_key(&head.table, &()), head.below.as_deref())?.rev().take(rows) {
            let (key, value) = row?;
            let own: Vec<Entry> = match guarded_entries(index, &key, &value) {
                Ok(entries) => entries,
                // The report of a failed plain entry quotes the panic.
                Err(_) if self.is_plain() => entries_of(&[index], &key, Some(&value))?,
                Err(NoEntry::Undecodable(error)) => return Err(error),
                Err(NoEntry::Panicked) => return Err(StoreError::new(function_has_panicked(index.info()))),
            };
            if is_oversized(&own, bytes_max.saturating_mul(2)) {
                let advice: String = advice_for_rows(&head.table);
                let cause =
                    format!("the keys of a row in the index `{name}` exceed the size of an entry; {advice}");
                return Err(StoreError::new(cause));
            }
            bytes += size_of_entries(&own);
            if count > 0 && bytes > bytes_max {
                break;
            }
            entries.extend(own);
            (count, last) = (count + 1, Some(key.into()));
        }
        head.rows += count as u64;
        head.below = last.filter(|_| count == rows || bytes > bytes_max);
        head.duplicates += self.fill_entries(index, entries)?;
        Ok(())
    }

    /// Begins to replace all entries of an index. Returns whether the index exists.
    pub(super) fn reindex(&mut self, name: &str) -> Result<bool, StoreError> {
        let Some(head) = self.catalog()?.indexes.get(name).cloned() else { return Ok(false) };
        let below = Some(after(row_key(&head.table, &())).into());
        let head = IndexHead { below, rows: 0, duplicates: 0, rebuild: Some(Rebuild::Emptying), ..head };
        self.change_catalog(|it| drop(it.indexes.insert(name.to_owned(), head))).map(|()| true)
    }

    /// Removes the first rows with this prefix. Returns their number, and whether more may follow.
    pub(super) fn remove_rows(
        &mut self,
        start: Vec<u8>,
        count: usize,
        bytes_max: usize,
    ) -> Result<(u64, bool), StoreError> {
        let (mut keys, mut bytes): (Vec<Vec<u8>>, usize) = (Vec::new(), 0);
        for row in self.raw_scan(&start, Some(&after(start.clone())))?.take(count) {
            let (key, _) = row?;
            bytes += key.len() + ROW_OVERHEAD;
            keys.push(key);
            if bytes >= bytes_max {
                break;
            }
        }
        keys.iter().try_for_each(|key| self.set_derived(key, None).map(drop))?;
        Ok((keys.len() as u64, keys.len() == count || bytes >= bytes_max))
    }
}
