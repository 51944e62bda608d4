//! The replicated state. Every node applies the same commands in the same order.
//!
//! Replace the seats with your data. The other files need each `pub(crate)` name, and the outbox `webhook`.

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use raft_service::{
    ClusterTime, Error, ErrorKind, FeedView, NamedOutbox, Outbox, Position, Queries, StateMachine, outbox,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How many holds one call of `fire` ends. Commands wait for it.
const EXPIRIES_MAX: usize = 1000;

/// Two minutes of 500 sales per second. Snapshots contain this number, and as many of the latest events.
const EVENTS_MAX: usize = 60_000;

/// A snapshot is this struct, serialized.
#[derive(PartialEq, Serialize, Deserialize)]
pub(crate) struct State {
    seats: BTreeMap<String, Reservation>,
    /// The end and the seat of each hold that has no ticket yet.
    deadlines: BTreeSet<(ClusterTime, String)>,
    tickets: u64,
    last_ticket: u64,
    events: Outbox<Event>,
}

impl Default for State {
    fn default() -> State {
        State {
            seats: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            tickets: 0,
            last_ticket: 0,
            events: Outbox::new(EVENTS_MAX),
        }
    }
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Reservation {
    user: String,
    expires: ClusterTime,
    ticket: Option<u64>,
}

impl Reservation {
    /// If many holds end together, `fire` has not removed all of them before the next command.
    fn is_valid(&self, now: ClusterTime) -> bool {
        self.ticket.is_some() || self.expires > now
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(crate) enum Command {
    Hold { seat: String, seconds: u64 },
    Confirm { seat: String },
}

#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(crate) enum Output {
    Held,
    Sold { ticket: u64 },
    Taken,
    NotHeld,
    TryLater,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(crate) enum Query {
    Seat { seat: String },
    Sales,
}

#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(crate) enum Answer {
    Free,
    Taken,
    Yours { ticket: Option<u64> },
    Sales { tickets: u64 },
}

/// A command in the log. Clients send only the inner one, so they can't name another user.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct UserCommand {
    user: String,
    command: Command,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct UserQuery {
    user: String,
    query: Query,
}

/// The body of a request to the webhook, and a message of the feed.
#[derive(PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(crate) enum Event {
    Sold { ticket: u64, seat: String, user: String },
}

/// Runs before a command enters the log. A rule that depends on the state belongs in `apply`.
pub(crate) fn command_of(user: String, command: Command) -> Result<UserCommand, Error> {
    let problem = match &command {
        Command::Hold { seconds: 3601.., .. } => "a hold lasts at most an hour",
        Command::Hold { seat, .. } | Command::Confirm { seat } if !(1..=16).contains(&seat.len()) => {
            "the name of a seat has 1 to 16 bytes"
        }
        _ => return Ok(UserCommand { user, command }),
    };
    Err(Error::new(ErrorKind::Invalid, problem))
}

pub(crate) fn query_of(user: String, query: Query) -> Result<UserQuery, Error> {
    match query {
        Query::Sales if user != "admin" => Err(Error::new(ErrorKind::Forbidden, "only admin sees the sales")),
        Query::Sales | Query::Seat { .. } => Ok(UserQuery { user, query }),
    }
}

/// Returns what a user may see of an event in the feed.
pub(crate) fn event_for(user: &str, event: Event) -> Option<Event> {
    let Event::Sold { user: buyer, .. } = &event;
    (buyer == user).then_some(event)
}

impl State {
    fn hold(&mut self, at: Position, user: String, seat: String, seconds: u64) -> Output {
        if let Some(old) = self.seats.get(&seat) {
            if old.is_valid(at.time) {
                return Output::Taken;
            }
            // The old deadline would end the new reservation.
            self.deadlines.remove(&(old.expires, seat.clone()));
        }
        let expires = at.time.after(Duration::from_secs(seconds));
        self.deadlines.insert((expires, seat.clone()));
        self.seats.insert(seat, Reservation { user, expires, ticket: None });
        Output::Held
    }

    fn confirm(&mut self, at: Position, user: String, seat: String) -> Output {
        let Some(held) = self.seats.get_mut(&seat).filter(|it| it.user == user && it.is_valid(at.time))
        else {
            return Output::NotHeld;
        };
        if let Some(ticket) = held.ticket {
            return Output::Sold { ticket };
        }
        let ticket = self.last_ticket + 1;
        // The push comes first, so that a full outbox leaves the state unchanged.
        if self.events.push(at, Event::Sold { ticket, seat: seat.clone(), user }).is_err() {
            return Output::TryLater;
        }
        (self.tickets, self.last_ticket) = (self.tickets + 1, ticket);
        held.ticket = Some(ticket);
        self.deadlines.remove(&(held.expires, seat));
        Output::Sold { ticket }
    }
}

impl StateMachine for State {
    type Command = UserCommand;
    type Output = Output;
    const OUTBOXES: &[NamedOutbox<Self>] = &[outbox!("webhook" => events)];

    // The result must be the same on every node, so use `at.time` instead of a clock.
    fn apply(&mut self, at: Position, UserCommand { user, command }: UserCommand) -> Output {
        match command {
            Command::Hold { seat, seconds } => self.hold(at, user, seat, seconds),
            Command::Confirm { seat } => self.confirm(at, user, seat),
        }
    }

    // After this output, a retry with the same idempotency key runs the command again.
    fn is_retryable(output: &Output) -> bool {
        *output == Output::TryLater
    }

    fn change_feed(&self) -> Option<FeedView<'_>> {
        Some(self.events.view())
    }

    // A restore forgets the latest sales, but their buyers and the webhook have seen those numbers.
    fn raise_counters(&mut self, floor: u64) {
        self.last_ticket = self.last_ticket.max(floor);
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        self.deadlines.first().map(|(end, _)| *end)
    }

    // Once a cluster has data, change this only behind `at.version`, like `apply`.
    fn fire(&mut self, at: Position) {
        let not_due = (at.time.after(Duration::from_millis(1)), String::new());
        for (_, seat) in self.deadlines.extract_if(..not_due, |_| true).take(EXPIRIES_MAX) {
            self.seats.remove(&seat);
        }
    }
}

impl Queries for State {
    type Query = UserQuery;
    type Answer = Answer;

    fn answer(&self, UserQuery { user, query }: UserQuery) -> Answer {
        match query {
            Query::Seat { seat } => match self.seats.get(&seat) {
                Some(held) if held.user == user => Answer::Yours { ticket: held.ticket },
                Some(_) => Answer::Taken,
                None => Answer::Free,
            },
            Query::Sales => Answer::Sales { tickets: self.tickets },
        }
    }
}
