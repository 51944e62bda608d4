//! Fills new indexes and empties dropped tables, a few rows per entry of the log.
//!
//! Each replica must take the same steps at the same entries. So a step counts rows, and neither time nor
//! bytes, and the constants here must never change.

use std::time::Duration;

use raft_actor::{ClusterTime, Position};

use super::{
    catalog::{Dropped, IndexHead, Start},
    entries::entries_of,
    error::StoreError,
    key::{after, row_key},
    transaction::{Transaction, View},
};

const STEP_ROWS: usize = 200;
const PAUSE: Duration = Duration::from_millis(10);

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
    /// Called before each entry. Returns whether an index may have become ready, or has gone.
    pub(super) fn maintain(&mut self, at: Position) -> Result<bool, StoreError> {
        let has_started: bool = self.start_in(at.version)?;
        if self.catalog()?.next_step().is_none_or(|due| due > at.time) {
            return Ok(has_started);
        }
        self.step(at.time.after(PAUSE), STEP_ROWS).map(|()| true)
    }

    /// Begins what this version asks for, and returns whether there was anything.
    pub(super) fn start_in(&mut self, version: u32) -> Result<bool, StoreError> {
        let mut has_started: bool = false;
        while self.started_version != version
            && let Some(start) = self.catalog()?.next_start(self.schema, version)
        {
            has_started = true;
            match start {
                Start::Fill(index) => {
                    let (table, is_unique): (&str, bool) = (index.info().table, index.info().is_unique);
                    let below = self.has_rows(table)?.then(|| after(row_key(table, &())).into());
                    let head =
                        IndexHead { table: table.to_owned(), is_unique, below, rows: 0, duplicates: 0 };
                    self.change_catalog(|it| drop(it.indexes.insert(index.info().name.to_owned(), head)))?;
                }
                Start::Drop(name, version) => {
                    let dropped = Dropped { version, has_rows: self.has_rows(name)?, rows: 0 };
                    self.change_catalog(|catalog| {
                        catalog.indexes.remove(name);
                        catalog.dropped.insert(name.to_owned(), dropped);
                    })?;
                }
            }
        }
        self.started_version = version;
        Ok(has_started)
    }

    /// Takes one step, and sets the time of the next. Indexes come first, because requests wait for them.
    pub(super) fn step(&mut self, due: ClusterTime, rows: usize) -> Result<(), StoreError> {
        let catalog = self.catalog()?;
        if let Some((name, head)) = catalog.indexes.iter().find(|(_, head)| head.below.is_some()) {
            let (name, mut head): (String, IndexHead) = (name.clone(), head.clone());
            self.fill(&name, &mut head, rows)?;
            self.change_catalog(|it| (it.due, _) = (due, it.indexes.insert(name, head)))
        } else if let Some((name, dropped)) = catalog.dropped.iter().find(|(_, it)| it.has_rows) {
            let (name, mut dropped): (String, Dropped) = (name.clone(), dropped.clone());
            self.empty(&name, &mut dropped, rows)?;
            self.change_catalog(|it| (it.due, _) = (due, it.dropped.insert(name, dropped)))
        } else {
            Ok(())
        }
    }

    /// Goes backwards, so that new rows with ascending keys can't prolong it.
    fn fill(&mut self, name: &str, head: &mut IndexHead, rows: usize) -> Result<(), StoreError> {
        let index = self.schema.named(name).and_then(|it| it.as_index());
        let index =
            index.ok_or_else(|| StoreError::new(format!("`Store::TABLES` lacks the index `{name}`")))?;
        let (mut entries, mut last) = (Vec::new(), None);
        for row in self.raw_scan(&row_key(&head.table, &()), head.below.as_deref())?.rev().take(rows) {
            let (key, value) = row?;
            entries.append(&mut entries_of(&[index], &key, Some(&value))?);
            last = Some(key.into());
        }
        head.rows += entries.len() as u64;
        head.below = last.filter(|_| entries.len() == rows);
        head.duplicates += self.fill_entries(index, entries.into_iter().flatten().collect())?;
        Ok(())
    }

    fn empty(&mut self, name: &str, dropped: &mut Dropped, count: usize) -> Result<(), StoreError> {
        let start: Vec<u8> = row_key(name, &());
        let rows = self.raw_scan(&start, Some(&after(start.clone())))?.take(count);
        let keys: Vec<Vec<u8>> = rows.map(|row| Ok(row?.0)).collect::<Result<_, StoreError>>()?;
        (dropped.rows, dropped.has_rows) = (dropped.rows + keys.len() as u64, keys.len() == count);
        keys.iter().try_for_each(|key| self.set_derived(key, None).map(drop))
    }
}
