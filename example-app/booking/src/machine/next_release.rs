//! The next release, which adds an index of the paid bookings by their start.
//!
//! It wraps `Rooms`, so that its tests have both releases. A real service makes these changes in place.

mod tests;

use std::time::Duration;

use raft_service::{
    ClusterTime, Error, ErrorKind, Position,
    store::{AnyTable, Store, StoreResult, Table, Transaction, View},
};
use serde::{Deserialize, Serialize};

use super::{BOOKINGS, BY_CUSTOMER, BY_ROOM, CHANGES, COUNTERS, Command, EXPIRY, Output, Rooms, WEBHOOK};

// ANCHOR: fill
const BY_START: Table<(u64, u64), ()> = Table::new("by_start");
const FILLS: Table<String, Fill> = Table::new("fills");
/// Small batches let a test's writes and faults interrupt the fill.
const BATCH: usize = if cfg!(test) { 2 } else { 250 };

#[derive(PartialEq, Serialize, Deserialize)]
enum Fill {
    Running { below: u64, due: ClusterTime },
    Done,
}

fn fill(tables: &mut Transaction, at: Position, below: u64) -> StoreResult<()> {
    // It goes backwards, so new rows can't prolong it.
    let rows: Vec<_> = tables.range(BOOKINGS, ..below)?.rev().take(BATCH).collect::<StoreResult<_>>()?;
    for (id, row) in rows.iter().filter(|(_, row)| row.booking.paid) {
        tables.insert(BY_START, &(row.booking.from, *id), &())?;
    }
    let due = at.time.after(Duration::from_millis(50));
    let next = rows.last().map_or(Fill::Done, |(id, _)| Fill::Running { below: *id, due });
    tables.insert(FILLS, "by_start", &next)
}
// ANCHOR_END: fill

struct IndexedRooms;

impl Store for IndexedRooms {
    type Command = Command;
    type Output = Output;
    const TABLES: &[&dyn AnyTable] =
        &[&BOOKINGS, &BY_ROOM, &BY_CUSTOMER, &EXPIRY, &COUNTERS, &CHANGES, &WEBHOOK, &BY_START, &FILLS];
    // ANCHOR: store
    const VERSION: u32 = 2;

    fn apply(tables: &mut Transaction, at: Position, command: Command) -> StoreResult<Output> {
        let cancels = matches!(command, Command::Cancel { .. });
        let output = Rooms::apply(tables, at, command)?;
        if at.version >= 2 {
            match &output {
                Ok(booking) if cancels => _ = tables.remove(BY_START, &(booking.from, booking.id))?,
                Ok(booking) if booking.paid => tables.insert(BY_START, &(booking.from, booking.id), &())?,
                _ => {}
            }
            if tables.get(FILLS, "by_start")?.is_none() {
                fill(tables, at, u64::MAX)?;
            }
        }
        Ok(output)
    }

    fn next_deadline(tables: &View) -> StoreResult<Option<ClusterTime>> {
        let expiry = Rooms::next_deadline(tables)?;
        let Some(Fill::Running { due, .. }) = tables.get(FILLS, "by_start")? else { return Ok(expiry) };
        Ok(Some(expiry.unwrap_or(due).min(due)))
    }

    fn fire(tables: &mut Transaction, at: Position) -> StoreResult<()> {
        Rooms::fire(tables, at)?;
        match tables.get(FILLS, "by_start")? {
            Some(Fill::Running { below, due }) if due <= at.time => fill(tables, at, below),
            _ => Ok(()),
        }
    }
    // ANCHOR_END: store

    fn is_retryable(output: &Output) -> bool {
        Rooms::is_retryable(output)
    }

    fn raise_counters(tables: &mut Transaction, floor: u64) -> StoreResult<()> {
        Rooms::raise_counters(tables, floor)
    }
}

/// Returns the ids of the first `limit` paid bookings that start at `from` or later.
// ANCHOR: read
fn arrivals(tables: &View, from: u64, limit: usize) -> Result<Vec<u64>, Error> {
    if tables.get(FILLS, "by_start")? != Some(Fill::Done) {
        return Err(Error::new(ErrorKind::Unavailable, "the index of arrivals is not full yet; retry later"));
    }
    tables.range(BY_START, (from, 0)..)?.take(limit).map(|entry| Ok(entry?.0.1)).collect()
}
// ANCHOR_END: read
