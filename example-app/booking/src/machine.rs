//! The bookings, in the store. Their times are seconds since 1970, and `to` is exclusive.

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;

use std::time::Duration;

use raft_service::{
    ClusterTime, Error, Position,
    store::{
        self, AnyTable, Cursor, FeedTable, Index, OutboxTable, Sequence, Store, StoreResult, Table,
        Transaction, View,
    },
};
use serde::{Deserialize, Serialize};

store::tables! {
    const BOOKINGS: Table<u64, Row> = Table::new("bookings").correctable();
    /// The room, the start and the end.
    const BY_ROOM: Index<u64, Row, (String, u64, u64)> = BOOKINGS
        .index("rooms", |_, Row { booking, .. }| (booking.room.clone(), booking.from, booking.to))
        .since(2);
    const BY_CUSTOMER: Index<u64, Row, String> =
        BOOKINGS.index("customers", |_, row| row.booking.customer.clone()).since(2);
    /// The unpaid bookings.
    const BY_DEADLINE: Index<u64, Row, ClusterTime> =
        BOOKINGS.partial_index("deadlines", |_, row| row.expires).since(2);
    const IDS: Sequence<String> = Sequence::in_row("counters", || "booking".to_owned());
    const CHANGES: FeedTable<Change> = FeedTable::new("changes", 10_000);
    const WEBHOOK: OutboxTable<Event> = OutboxTable::named("webhook", 100_000);

    // Version 1 has kept its indexes by hand. A new service needs none of these tables, and no `since`.
    // ANCHOR: dropped
    const OLD_BY_ROOM: Table<(String, u64), u64> = Table::new("by_room").until(3);
    const OLD_BY_CUSTOMER: Table<(String, u64), ()> = Table::new("by_customer").until(3);
    const OLD_EXPIRY: Table<(ClusterTime, u64), ()> = Table::new("expiry").until(3);
    // ANCHOR_END: dropped
}

/// How many holds one call of `fire` ends. Commands wait for it.
const EXPIRIES_MAX: usize = 250;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Booking {
    id: u64,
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

#[derive(Serialize)]
pub(crate) struct Page {
    items: Vec<Booking>,
    /// The value of `after` for the next page, if there is one.
    next: Option<Cursor>,
}

pub(crate) struct Rooms;

impl Store for Rooms {
    type Command = Command;
    type Output = Output;
    const TABLES: &[&dyn AnyTable] = TABLES;
    const VERSION: u32 = 3;

    fn apply(tables: &mut Transaction, at: Position, command: Command) -> StoreResult<Output> {
        if at.version < 2 {
            require_indexes(tables)?;
        }
        match command {
            Command::Hold { customer, wanted } => hold(tables, at, customer, wanted),
            Command::Pay { customer, id } => match own_row(tables, at, &customer, id)? {
                Some(row) => pay(tables, at, id, row),
                None => Ok(Err(Refusal::NotFound)),
            },
            Command::Cancel { customer, id } => match own_row(tables, at, &customer, id)? {
                Some(row) => remove(tables, at, id, &row).map(|()| Ok(row.booking)),
                None => Ok(Err(Refusal::NotFound)),
            },
        }
    }

    fn is_refusal(output: &Output) -> bool {
        output.is_err()
    }

    // ANCHOR: deadlines
    fn next_deadline(tables: &View) -> StoreResult<Option<ClusterTime>> {
        tables.index(BY_DEADLINE)??.keys()?.next().transpose()
    }

    fn fire(tables: &mut Transaction, at: Position) -> StoreResult<()> {
        let due = tables.index(BY_DEADLINE)??.range(..=at.time).page(None, EXPIRIES_MAX)?;
        due.rows.iter().try_for_each(|(id, row)| remove(tables, at, *id, row))
    }
    // ANCHOR_END: deadlines
}

/// Until all indexes are ready, an earlier release can lead again. Its old tables must then match the rows.
fn require_indexes(tables: &View) -> StoreResult<()> {
    _ = (tables.index(BY_ROOM)??, tables.index(BY_CUSTOMER)??, tables.index(BY_DEADLINE)??);
    Ok(())
}

fn hold(tables: &mut Transaction, at: Position, customer: String, wanted: NewBooking) -> StoreResult<Output> {
    let NewBooking { room, from, to, hold_seconds } = wanted;
    // An expired hold blocks its room until `fire` removes it, so no two rows ever overlap.
    if !busy(tables, &room, Span { from, to }, 1)?.is_empty() {
        return Ok(Err(Refusal::Taken));
    }
    let booking = Booking { id: tables.next_id(IDS)?, customer, room: room.clone(), from, to, paid: false };
    let mut row = Row { booking, expires: Some(at.time.after(Duration::from_secs(hold_seconds))) };
    loop {
        match tables.create(BOOKINGS, &row.booking.id, &row) {
            // An operator has added this row. Status 409 would undo `next_id`, so every hold would meet it.
            Err(error) if error.is_duplicate() => row.booking.id = tables.next_id(IDS)?,
            result => break result?,
        }
    }
    tables.publish(CHANGES, at, &Change { room, from, to, busy: true })?;
    Ok(Ok(row.booking))
}

fn pay(tables: &mut Transaction, at: Position, id: u64, mut row: Row) -> StoreResult<Output> {
    if row.expires.take().is_some() {
        row.booking.paid = true;
        tables.insert(BOOKINGS, &id, &row)?;
        tables.enqueue(WEBHOOK, at, &Event::Confirmed(row.booking.clone()))??;
    }
    Ok(Ok(row.booking))
}

/// `id` is the row's key. After an operator's correction, the booking in it can have another one.
fn remove(tables: &mut Transaction, at: Position, id: u64, row: &Row) -> StoreResult<()> {
    let Booking { room, from, to, .. } = row.booking.clone();
    tables.remove(BOOKINGS, &id)?;
    tables.publish(CHANGES, at, &Change { room, from, to, busy: false }).map(drop)
}

/// If many holds end together, `fire` has not removed all of them before the next command.
fn own_row(tables: &View, at: Position, customer: &str, id: u64) -> StoreResult<Option<Row>> {
    let row = tables.get(BOOKINGS, &id)?.filter(|row| row.booking.customer == customer);
    Ok(row.filter(|row| row.expires.is_none_or(|expires| expires > at.time)))
}

/// Returns the last `limit` bookings of a room that overlap `window`, the earliest first.
pub(crate) fn busy(tables: &View, room: &str, window: Span, limit: usize) -> StoreResult<Vec<Span>> {
    let mut spans = Vec::new();
    for key in tables.index(BY_ROOM)??.prefix(room).range(..window.to).rev().keys()?.take(limit) {
        let (_, from, to) = key?;
        if to <= window.from {
            break;
        }
        spans.push(Span { from, to });
    }
    spans.reverse();
    Ok(spans)
}

/// Returns a customer's next `limit` bookings, in the order of their ids.
pub(crate) fn bookings_of(
    tables: &View,
    customer: &str,
    after: Option<Cursor>,
    limit: usize,
) -> Result<Page, Error> {
    let page = tables.index(BY_CUSTOMER)??.prefix(customer).page(after, limit)?;
    Ok(Page { items: page.rows.into_iter().map(|(_, row)| row.booking).collect(), next: page.next })
}

pub(crate) fn last_change(tables: &View) -> StoreResult<u64> {
    tables.last_event_number(CHANGES)
}
