//! Deletes old versions of keys, and decides when that is necessary.

use std::sync::Arc;

use super::{Store, StoreError, bytes, limits::COMPACTION_STEP};

impl Store {
    /// Deletes every version that cannot be read at `revision` or later.
    pub(super) fn compact(&mut self, revision: i64) -> Result<(), StoreError> {
        if revision <= self.compacted {
            return Err(StoreError::Compacted);
        }
        if revision > self.revision {
            return Err(StoreError::FutureRevision);
        }
        let changes = self.history.partition_point(|change| change.mod_revision <= revision);
        for change in self.history.range(..changes) {
            let Some(versions) = self.keys.get_mut(&change.key) else { continue };
            // The last version up to `revision` is still readable, unless it is an earlier deletion.
            let last = versions.partition_point(|version| version.mod_revision <= revision).saturating_sub(1);
            let is_gone = versions[last].version == 0 && versions[last].mod_revision < revision;
            let unreadable = last + usize::from(is_gone);
            if unreadable > 0 {
                let dropped = Arc::make_mut(versions).drain(..unreadable);
                self.bytes -= dropped.map(|version| bytes(&version)).sum::<u64>();
            }
            if versions.is_empty() {
                self.keys.remove(&change.key);
            }
        }
        let old = self.history.partition_point(|change| change.mod_revision < revision);
        self.history.drain(..old);
        self.compacted = revision;
        Ok(())
    }

    /// Returns the revisions at which to compact before `revision`, so that no compaction handles more than
    /// about [`COMPACTION_STEP`] changes. Other commands wait for each compaction.
    pub fn compaction_steps(&self, revision: i64) -> Vec<i64> {
        if revision > self.revision {
            // The compaction will fail, so it must delete nothing.
            return Vec::new();
        }
        let steps = (COMPACTION_STEP..self.history.len()).step_by(COMPACTION_STEP);
        steps.map(|at| self.history[at].mod_revision).take_while(|step| *step < revision).collect()
    }

    /// Returns the revision at which to compact if old versions take too much memory.
    ///
    /// If the store uses three quarters of `bytes_max`, the older half of its history is deleted, unless that
    /// would free little. If `revisions` is above 0, the store also keeps at most twice as many old
    /// revisions.
    pub fn due_compaction(&self, bytes_max: u64, revisions: i64) -> Option<i64> {
        let old_bytes = self.bytes - self.live_bytes;
        let is_large = self.bytes > bytes_max / 4 * 3 && old_bytes > bytes_max / 8;
        let half = self.history.get(self.history.len() / 2).filter(|_| is_large);
        let half = half.map_or(0, |change| change.mod_revision);
        let is_long = revisions > 0 && (self.revision - self.compacted) / 2 >= revisions;
        let revision = if is_long { half.max(self.revision - revisions) } else { half };
        (revision > self.compacted).then_some(revision)
    }
}
