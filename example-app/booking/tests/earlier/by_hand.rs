//! The machine of release 0.1.6, with the steps of the changelog. It keeps its indexes by hand.

pub(crate) mod both;

use std::time::Duration;

use raft_service::{
    ClusterTime, Position,
    store::{AnyTable, FeedTable, OutboxTable, Store, StoreResult, Table, Transaction, View},
};
use serde::{Deserialize, Serialize};

const BOOKINGS: Table<u64, Row> = Table::new("bookings");
/// The end of each booking, by its room and its start.
const BY_ROOM: Table<(String, u64), u64> = Table::new("by_room");
const BY_CUSTOMER: Table<(String, u64), ()> = Table::new("by_customer");
/// The deadline and the id of each unpaid booking.
const EXPIRY: Table<(ClusterTime, u64), ()> = Table::new("expiry");
const COUNTERS: Table<String, u64> = Table::new("counters");
const CHANGES: FeedTable<Change> = FeedTable::new("changes", 10_000);
const WEBHOOK: OutboxTable<Event> = OutboxTable::named("webhook", 100_000);

/// The key of the last id in `COUNTERS`.
const LAST_ID: &str = "booking";

/// How many holds one call of `fire` ends. Commands wait for it.
const EXPIRIES_MAX: usize = 250;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Booking {
    pub(crate) id: u64,
    customer: String,
    room: String,
    from: u64,
    to: u64,
    paid: bool,
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Row {
    booking: Booking,
    /// `None` after the payment.
    expires: Option<ClusterTime>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct NewBooking {
    pub(crate) room: String,
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) hold_seconds: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Command {
    Hold { customer: String, wanted: NewBooking },
    Pay { customer: String, id: u64 },
    Cancel { customer: String, id: u64 },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Refusal {
    Taken,
    NotFound,
    TryLater,
}

/// The booking that a command has created, paid or cancelled.
pub(crate) type Output = Result<Booking, Refusal>;

/// A message of the feed. Everyone may read it, so it names no customer.
#[derive(PartialEq, Serialize, Deserialize)]
pub(crate) struct Change {
    pub(crate) room: String,
    from: u64,
    to: u64,
    busy: bool,
}

/// The body of a request to the webhook.
#[derive(PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(crate) enum Event {
    Confirmed(Booking),
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Span {
    pub(crate) from: u64,
    pub(crate) to: u64,
}

/// Without `LOGS_ROWS`, it behaves like a build with the library of 0.2.0.
pub(crate) struct Rooms<const LOGS_ROWS: bool>;

impl<const LOGS_ROWS: bool> Store for Rooms<LOGS_ROWS> {
    type Command = Command;
    type Output = Output;
    const TABLES: &[&dyn AnyTable] =
        &[&BOOKINGS, &BY_ROOM, &BY_CUSTOMER, &EXPIRY, &COUNTERS, &CHANGES, &WEBHOOK];
    const LOGS_ROWS: bool = LOGS_ROWS;

    fn apply(tables: &mut Transaction, at: Position, command: Command) -> StoreResult<Output> {
        match command {
            Command::Hold { customer, wanted } => hold(tables, at, customer, wanted),
            Command::Pay { customer, id } => match own_row(tables, at, &customer, id)? {
                Some(row) => pay(tables, at, row),
                None => Ok(Err(Refusal::NotFound)),
            },
            Command::Cancel { customer, id } => match own_row(tables, at, &customer, id)? {
                Some(row) => remove(tables, at, &row).map(|()| Ok(row.booking)),
                None => Ok(Err(Refusal::NotFound)),
            },
        }
    }

    fn is_refusal(output: &Output) -> bool {
        output.is_err()
    }

    // After this output, a retry with the same idempotency key runs the command again.
    fn is_retryable(output: &Output) -> bool {
        *output == Err(Refusal::TryLater)
    }

    // A restore forgets the latest bookings, but their customers and the webhook have seen those ids.
    fn raise_counters(tables: &mut Transaction, floor: u64) -> StoreResult<()> {
        let last = tables.get(COUNTERS, LAST_ID)?.unwrap_or(0);
        tables.insert(COUNTERS, LAST_ID, &last.max(floor))
    }

    fn next_deadline(tables: &View) -> StoreResult<Option<ClusterTime>> {
        Ok(tables.range(EXPIRY, ..)?.next().transpose()?.map(|((time, _), ())| time))
    }

    fn fire(tables: &mut Transaction, at: Position) -> StoreResult<()> {
        let due = tables.range(EXPIRY, ..=(at.time, u64::MAX))?.take(EXPIRIES_MAX);
        for ((_, id), ()) in due.collect::<StoreResult<Vec<_>>>()? {
            let row = indexed_row(tables, id)?;
            remove(tables, at, &row)?;
        }
        Ok(())
    }
}

fn hold(tables: &mut Transaction, at: Position, customer: String, wanted: NewBooking) -> StoreResult<Output> {
    let NewBooking { room, from, to, hold_seconds } = wanted;
    // An expired hold blocks its room until `fire` removes it, so no two rows ever overlap.
    if !busy(tables, &room, Span { from, to }, 1)?.is_empty() {
        return Ok(Err(Refusal::Taken));
    }
    let id = tables.get(COUNTERS, LAST_ID)?.unwrap_or(0) + 1;
    let expires = at.time.after(Duration::from_secs(hold_seconds));
    let booking = Booking { id, customer: customer.clone(), room: room.clone(), from, to, paid: false };
    let row = Row { booking, expires: Some(expires) };
    tables.insert(COUNTERS, LAST_ID, &id)?;
    tables.insert(BOOKINGS, &id, &row)?;
    tables.insert(BY_ROOM, &(room.clone(), from), &to)?;
    tables.insert(BY_CUSTOMER, &(customer, id), &())?;
    tables.insert(EXPIRY, &(expires, id), &())?;
    tables.publish(CHANGES, at, &Change { room, from, to, busy: true })?;
    Ok(Ok(row.booking))
}

fn pay(tables: &mut Transaction, at: Position, mut row: Row) -> StoreResult<Output> {
    if let Some(expires) = row.expires.take() {
        row.booking.paid = true;
        // The event comes first, so that a full outbox leaves the tables unchanged.
        if tables.enqueue(WEBHOOK, at, &Event::Confirmed(row.booking.clone()))?.is_err() {
            return Ok(Err(Refusal::TryLater));
        }
        tables.remove(EXPIRY, &(expires, row.booking.id))?;
        tables.insert(BOOKINGS, &row.booking.id, &row)?;
    }
    Ok(Ok(row.booking))
}

fn remove(tables: &mut Transaction, at: Position, row: &Row) -> StoreResult<()> {
    let Booking { id, customer, room, from, to, .. } = row.booking.clone();
    tables.remove(BOOKINGS, &id)?;
    tables.remove(BY_ROOM, &(room.clone(), from))?;
    tables.remove(BY_CUSTOMER, &(customer, id))?;
    if let Some(expires) = row.expires {
        tables.remove(EXPIRY, &(expires, id))?;
    }
    tables.publish(CHANGES, at, &Change { room, from, to, busy: false }).map(drop)
}

/// If many holds end together, `fire` has not removed all of them before the next command.
fn own_row(tables: &View, at: Position, customer: &str, id: u64) -> StoreResult<Option<Row>> {
    let row = tables.get(BOOKINGS, &id)?.filter(|row| row.booking.customer == customer);
    Ok(row.filter(|row| row.expires.is_none_or(|expires| expires > at.time)))
}

fn indexed_row(tables: &View, id: u64) -> StoreResult<Row> {
    Ok(tables.get(BOOKINGS, &id)?.expect("each entry of an index has its row"))
}

/// Returns the last `limit` bookings of a room that overlap `window`, the earliest first.
pub(crate) fn busy(tables: &View, room: &str, window: Span, limit: usize) -> StoreResult<Vec<Span>> {
    let mut spans = Vec::new();
    for row in tables.range(BY_ROOM, (room.to_owned(), 0)..(room.to_owned(), window.to))?.rev().take(limit) {
        let ((_, from), to) = row?;
        if to <= window.from {
            break;
        }
        spans.push(Span { from, to });
    }
    spans.reverse();
    Ok(spans)
}

/// Returns the first `limit` bookings of a customer whose id is above `after`.
pub(crate) fn bookings_of(
    tables: &View,
    customer: &str,
    after: u64,
    limit: usize,
) -> StoreResult<Vec<Booking>> {
    let keys = (customer.to_owned(), after.saturating_add(1))..=(customer.to_owned(), u64::MAX);
    let entries = tables.range(BY_CUSTOMER, keys)?.take(limit);
    entries.map(|entry| Ok(indexed_row(tables, entry?.0.1)?.booking)).collect()
}

pub(crate) fn last_change(tables: &View) -> StoreResult<u64> {
    tables.last_event_number(CHANGES)
}
