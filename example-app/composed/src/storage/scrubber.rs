//! Verifies the checksums of the rows in the background. It does not check the records, redb's own pages, or
//! the free space.

use std::{
    collections::BTreeSet,
    fs,
    sync::{Arc, Weak},
};

use raft_actor::{
    LogIndex,
    storage::{Findings, Scrubber, StorageError},
};
use redb::{ReadTransaction, ReadableTable};

use super::{
    engine::Engine,
    log::LOG,
    tables::{Key, ROWS, keys_from, verify},
};
use crate::AnyError;

/// Returns the series that the node needs: the log, or the newest snapshot.
type FindSeries = fn(&ReadTransaction) -> Result<Option<u64>, AnyError>;

pub(super) struct RowScrubber {
    /// A scrubber must not keep the file locked.
    engine: Weak<Engine>,
    find_series: FindSeries,
    next: Key,
    damaged: BTreeSet<Key>,
}

impl RowScrubber {
    pub(super) fn new(engine: &Arc<Engine>, find_series: FindSeries) -> RowScrubber {
        RowScrubber { engine: Arc::downgrade(engine), find_series, next: (0, 0), damaged: BTreeSet::new() }
    }

    fn scan(&mut self, engine: &Engine, bytes_max: u64) -> Result<Findings, AnyError> {
        // Writes to a deleted file succeed, but do not survive a restart.
        fs::metadata(&engine.path)?;
        let (view, mut findings) = (engine.view()?, Findings::default());
        findings.is_pass_complete = true;
        let Some(series) = (self.find_series)(&view.transaction)? else { return Ok(findings) };
        let rows = view.transaction.open_table(ROWS)?;
        for key in std::mem::take(&mut self.damaged) {
            if key.0 == series && rows.get(key)?.is_some_and(|value| verify(value.value()).is_err()) {
                self.damaged.insert(key);
            }
        }
        let start = if self.next.0 == series { self.next.1 } else { 0 };
        self.next = (series, 0);
        for row in rows.range(keys_from(series, start))? {
            let (key, value) = row?;
            if findings.bytes_read >= bytes_max {
                (self.next, findings.is_pass_complete) = (key.value(), false);
                break;
            }
            findings.bytes_read += value.value().1.len() as u64;
            self.damaged.extend(verify(value.value()).is_err().then(|| key.value()));
        }
        if let Some(&(_, position)) = self.damaged.last() {
            findings.damage = Some(format!("{} is damaged; check the disk", engine.path.display()));
            findings.purge_through = LogIndex(if series == LOG { position } else { 0 });
        }
        Ok(findings)
    }
}

impl Scrubber for RowScrubber {
    fn check(&mut self, bytes_max: u64) -> Result<Findings, StorageError> {
        let Some(engine) = self.engine.upgrade() else { return Ok(Findings::default()) };
        engine.guard(|| self.scan(&engine, bytes_max))
    }
}
