//! Runs the due keys of the schedules, each as a transaction with an entry of its own.

use std::time::Duration;

use raft_actor::{
    Position,
    internal::execution::{DueKey, HEADER_BYTES_MAX, Verdict},
};

use super::{Fault, Running, describe};
use crate::store::{StoreResult, key::row_key};

/// The schedule, and the stored form of the key.
type DueName = (&'static str, Vec<u8>);

impl Running<'_, '_> {
    /// Returns the next key, and how long it still waits.
    pub(super) fn next_key(&self) -> StoreResult<Option<(Duration, DueName)>> {
        let now: u64 = self.tables.date.unwrap_or(0);
        let first = self.tables.first_due()?;
        Ok(first.map(|(date, name, key)| (Duration::from_millis(date.0.saturating_sub(now)), (name, key))))
    }

    pub(in crate::store) fn call_key(
        &mut self,
        at: Position,
        name: &str,
        key: &[u8],
    ) -> StoreResult<Result<Vec<u8>, Fault>> {
        let at: Position = self.in_stored_version(at)?;
        let room: usize =
            self.entry_bytes_max.saturating_sub(HEADER_BYTES_MAX + row_key(name, &()).len() + key.len());
        self.transact(at.id.index, room, &mut |tables| tables.run_due(at, name, key).map(|()| true))
    }

    /// After a failure, the rows of the entry postpone the key. Its cause stays in the key's row.
    pub(super) fn run_key(&mut self, at: Position, (name, key): DueName) -> StoreResult<DueKey> {
        let logged: Vec<u8> = [&row_key(name, &())[..], &key].concat();
        let cause: String = match self.call_key(at, name, &key)? {
            Ok(rows) => return Ok(DueKey { key: logged, verdict: Verdict::Applied, rows }),
            Err(fault) => describe(fault),
        };
        let rows = self.transact(at.id.index, usize::MAX, &mut |tables| {
            if tables.postpone(name, &key, &cause)? == 1 {
                tracing::error!(index = %at.id.index, "a key of the schedule `{name}` {cause}");
            }
            Ok(true)
        })?;
        // This has run no code of the application, so any fault is one of the database.
        let rows: Vec<u8> =
            rows.map_err(|fault| fault.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))?;
        Ok(DueKey { key: logged, verdict: Verdict::Failed, rows })
    }

    /// A build that lacks a schedule has a notice about its rows instead.
    pub(super) fn failing_keys(&self) -> Option<String> {
        let mut failing = self.tables.catalog().ok()?.failing.keys();
        let name: &String = failing.find(|name| self.tables.schema.named(name).is_some())?;
        Some(format!(
            "keys of the schedule `{name}` fail, and run again with backoff; list them and their errors with \
             `raftctl table faulty {name}`"
        ))
    }
}
