//! What clients send and receive, and the checks that need no table.

use raft_service::{Error, ErrorKind, store::Cursor};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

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
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(crate) enum Query {
    Seat {
        seat: String,
    },
    Mine {
        #[schemars(with = "Option<String>")]
        after: Option<Cursor>,
    },
    Sales,
}

#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(crate) enum Answer {
    Free,
    Taken,
    Yours {
        ticket: Option<u64>,
    },
    Mine {
        seats: Vec<String>,
        /// The value of `after` for the next page, if there is one.
        #[schemars(with = "Option<String>")]
        next: Option<Cursor>,
    },
    Sales {
        tickets: u64,
    },
}

/// The body of a request to the webhook, and a message of the feed.
#[derive(PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(crate) enum Event {
    Sold { ticket: u64, seat: String, user: String },
}

/// A command in the log. Clients send only the inner one, so they can't name another user.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct UserCommand {
    pub(crate) user: String,
    pub(crate) command: Command,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct UserQuery {
    pub(crate) user: String,
    pub(crate) query: Query,
}

/// Runs before a command enters the log. A rule that depends on the tables belongs in `apply`.
pub(crate) fn check(command: &Command) -> Result<(), &'static str> {
    match command {
        Command::Hold { seconds: 3601.., .. } => Err("a hold lasts at most an hour"),
        Command::Hold { seat, .. } | Command::Confirm { seat } => check_name(seat),
    }
}

pub(crate) fn command_of(user: String, command: Command) -> Result<UserCommand, Error> {
    check(&command).map_err(invalid)?;
    Ok(UserCommand { user, command })
}

pub(crate) fn query_of(user: String, query: Query) -> Result<UserQuery, Error> {
    match &query {
        Query::Sales if user != "admin" => {
            return Err(Error::new(ErrorKind::Forbidden, "only admin sees the sales"));
        }
        Query::Seat { seat } => check_name(seat).map_err(invalid)?,
        Query::Sales | Query::Mine { .. } => {}
    }
    Ok(UserQuery { user, query })
}

fn check_name(seat: &str) -> Result<(), &'static str> {
    if (1..=16).contains(&seat.len()) { Ok(()) } else { Err("the name of a seat has 1 to 16 bytes") }
}

fn invalid(problem: &str) -> Error {
    Error::new(ErrorKind::Invalid, problem)
}

/// Returns what a user may see of an event in the feed.
pub(crate) fn event_for(user: &str, event: Event) -> Option<Event> {
    let Event::Sold { user: buyer, .. } = &event;
    (buyer == user).then_some(event)
}
