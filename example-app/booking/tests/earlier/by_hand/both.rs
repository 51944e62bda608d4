//! The first release of the changeover. It declares the indexes, and runs the old code until they are ready.
//!
//! It wraps the two other releases. A real service makes these changes in place.

use raft_service::{
    ClusterTime, Position,
    store::{AnyTable, Index, Store, StoreResult, Transaction, View},
};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    BOOKINGS, BY_CUSTOMER, BY_ROOM, CHANGES, COUNTERS, Command, EXPIRY, Output, Rooms, Row, WEBHOOK,
};
use crate::current::machine::Rooms as Declared;

type ByHand = Rooms<true>;

const ROOMS: Index<u64, Row, (String, u64, u64)> = BOOKINGS
    .index("rooms", |_, Row { booking, .. }| (booking.room.clone(), booking.from, booking.to))
    .since(2);
const CUSTOMERS: Index<u64, Row, String> =
    BOOKINGS.index("customers", |_, row| row.booking.customer.clone()).since(2);
const DEADLINES: Index<u64, Row, ClusterTime> =
    BOOKINGS.partial_index("deadlines", |_, row| row.expires).since(2);

// ANCHOR: ready
pub(crate) fn is_ready(tables: &View) -> StoreResult<bool> {
    Ok(tables.index(ROOMS)?.is_ok() && tables.index(CUSTOMERS)?.is_ok() && tables.index(DEADLINES)?.is_ok())
}
// ANCHOR_END: ready

/// Each of the wrapped releases has its own copy of the types.
fn convert<T: DeserializeOwned>(value: impl Serialize) -> T {
    serde_json::to_value(value).and_then(serde_json::from_value).expect("the releases have the same types")
}

pub(crate) struct Both;

impl Store for Both {
    type Command = Command;
    type Output = Output;
    const TABLES: &[&dyn AnyTable] = &[
        &BOOKINGS,
        &BY_ROOM,
        &BY_CUSTOMER,
        &EXPIRY,
        &COUNTERS,
        &CHANGES,
        &WEBHOOK,
        &ROOMS,
        &CUSTOMERS,
        &DEADLINES,
    ];
    const VERSION: u32 = 2;

    fn apply(tables: &mut Transaction, at: Position, command: Command) -> StoreResult<Output> {
        if is_ready(tables)? {
            Declared::apply(tables, at, convert(command)).map(convert)
        } else {
            ByHand::apply(tables, at, command)
        }
    }

    // ANCHOR: switch
    fn fire(tables: &mut Transaction, at: Position) -> StoreResult<()> {
        if is_ready(tables)? { Declared::fire(tables, at) } else { ByHand::fire(tables, at) }
    }
    // ANCHOR_END: switch

    fn next_deadline(tables: &View) -> StoreResult<Option<ClusterTime>> {
        if is_ready(tables)? { Declared::next_deadline(tables) } else { ByHand::next_deadline(tables) }
    }

    fn is_refusal(output: &Output) -> bool {
        output.is_err()
    }

    fn is_retryable(output: &Output) -> bool {
        ByHand::is_retryable(output)
    }

    fn raise_counters(tables: &mut Transaction, floor: u64) -> StoreResult<()> {
        ByHand::raise_counters(tables, floor)
    }
}
