//! The tables and their rules. The leader runs each command as a transaction.

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;

use std::time::Duration;

use raft_service::{
    ClusterTime, Position,
    store::{
        self, AnyTable, FeedTable, Index, OutboxTable, Schedule, Sequence, Store, StoreQueries, StoreResult,
        Table, Transaction, View,
    },
};
use serde::{Deserialize, Serialize};

use crate::api::{Answer, Command, Event, Output, Query, UserCommand, UserQuery};

// ANCHOR: tables
store::tables! {
    const SEATS: Table<String, Seat> = Table::new("seats").correctable();
    const BY_USER: Index<String, Seat, String> = SEATS.index("by_user", |_, seat| seat.user.clone());
    const EXPIRIES: Schedule<String> = Schedule::new("expiries", expire);
    const TOTALS: Table<String, u64> = Table::new("totals").correctable();
    const TICKETS: Sequence = Sequence::new("tickets");
    const EVENTS: FeedTable<Event> = FeedTable::new("events", 10_000);
    const WEBHOOK: OutboxTable<Event> = OutboxTable::named("webhook", 100_000);
}
// ANCHOR_END: tables

const PAGE_ROWS: usize = 100;

#[derive(PartialEq, Serialize, Deserialize)]
struct Seat {
    user: String,
    ticket: Option<u64>,
}

pub(crate) struct App;

impl Store for App {
    type Command = UserCommand;
    type Output = Output;
    const TABLES: &[&dyn AnyTable] = TABLES;

    /// Once a cluster has data, raise this for a new index, queue, schedule or stored field, and for a drop.
    const VERSION: u32 = 1;

    fn apply(tables: &mut Transaction, at: Position, request: UserCommand) -> StoreResult<Output> {
        match request.command {
            Command::Hold { seat, seconds } => hold(tables, request.user, seat, seconds),
            Command::Confirm { seat } => confirm(tables, at, request.user, seat),
        }
    }

    // These outputs undo the changes of their command.
    fn is_refusal(output: &Output) -> bool {
        matches!(output, Output::Taken | Output::NotHeld)
    }
}

// ANCHOR: schedule
fn hold(tables: &mut Transaction, user: String, name: String, seconds: u64) -> StoreResult<Output> {
    if tables.get(SEATS, &name)?.is_some() {
        return Ok(Output::Taken);
    }
    tables.create(SEATS, &name, &Seat { user, ticket: None })?;
    tables.schedule(EXPIRIES, &name, tables.now() + Duration::from_secs(seconds))?;
    Ok(Output::Held)
}

fn expire(tables: &mut Transaction, _: Position, name: String) -> StoreResult<()> {
    // An operator may have given the seat a ticket.
    if tables.get(SEATS, &name)?.is_some_and(|seat| seat.ticket.is_none()) {
        tables.remove(SEATS, &name)?;
    }
    Ok(())
}
// ANCHOR_END: schedule

// ANCHOR: confirm
fn confirm(tables: &mut Transaction, at: Position, user: String, name: String) -> StoreResult<Output> {
    let Some(seat) = tables.get(SEATS, &name)?.filter(|it| it.user == user) else {
        return Ok(Output::NotHeld);
    };
    if let Some(ticket) = seat.ticket {
        return Ok(Output::Sold { ticket });
    }
    let (ticket, sold) = (tables.next_id(TICKETS)?, tickets_sold(tables)?);
    tables.insert(SEATS, &name, &Seat { ticket: Some(ticket), ..seat })?;
    tables.cancel(EXPIRIES, &name)?;
    tables.insert(TOTALS, "tickets", &(sold + 1))?;
    let event = Event::Sold { ticket, seat: name, user };
    tables.publish(EVENTS, at, &event)?;
    tables.enqueue(WEBHOOK, at, &event)??;
    Ok(Output::Sold { ticket })
}
// ANCHOR_END: confirm

fn tickets_sold(tables: &View) -> StoreResult<u64> {
    Ok(tables.get(TOTALS, "tickets")?.unwrap_or(0))
}

impl StoreQueries for App {
    type Query = UserQuery;
    type Answer = Answer;

    fn answer(tables: &View, _: ClusterTime, query: UserQuery) -> StoreResult<Answer> {
        answer(tables, query)
    }
}

pub(crate) fn answer(tables: &View, UserQuery { user, query }: UserQuery) -> StoreResult<Answer> {
    Ok(match query {
        Query::Seat { seat } => match tables.get(SEATS, &seat)? {
            Some(seat) if seat.user == user => Answer::Yours { ticket: seat.ticket },
            Some(_) => Answer::Taken,
            None => Answer::Free,
        },
        // ANCHOR: page
        Query::Mine { after } => {
            let page = tables.index(BY_USER)??.prefix(&user).page(after, PAGE_ROWS)?;
            Answer::Mine { seats: page.rows.into_iter().map(|(name, _)| name).collect(), next: page.next }
        }
        // ANCHOR_END: page
        Query::Sales => Answer::Sales { tickets: tickets_sold(tables)? },
    })
}
