//! The replicated state. Every node applies the same commands in the same order.

use std::{collections::BTreeMap, time::Duration};

use raft_service::{ClusterTime, Feed, FeedView, Position, Queries, StateMachine};
use serde::{Deserialize, Serialize};

/// A snapshot is this struct, serialized.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Seats {
    taken: BTreeMap<String, Reservation>,
    /// The latest 1,000 changes, which clients can follow on any node.
    changes: Feed<Change>,
}

#[derive(Serialize, Deserialize)]
struct Reservation {
    customer: String,
    /// `None` after the customer has confirmed the seat.
    expires: Option<ClusterTime>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Command {
    Hold { seat: String, customer: String, seconds: u64 },
    Confirm { seat: String, customer: String },
}

/// What has happened to a seat.
#[derive(Serialize, Deserialize)]
pub(crate) enum Change {
    Held(String),
    Confirmed(String),
    Expired(String),
}

impl Seats {
    /// Returns when the hold of a seat ends, unless the seat is free or confirmed.
    pub(crate) fn expires(&self, seat: &str) -> Option<ClusterTime> {
        self.taken.get(seat)?.expires
    }
}

impl StateMachine for Seats {
    type Command = Command;
    type Output = Result<(), String>;

    // The result must be the same on every node, so use `at.time` instead of a clock.
    fn apply(&mut self, at: Position, command: Command) -> Result<(), String> {
        match command {
            Command::Hold { seat, customer, seconds } => {
                if self.taken.contains_key(&seat) {
                    return Err("the seat is taken".to_owned());
                }
                let expires = Some(at.time.after(Duration::from_secs(seconds)));
                self.taken.insert(seat.clone(), Reservation { customer, expires });
                self.changes.push(at, Change::Held(seat));
            }
            Command::Confirm { seat, customer } => {
                let held = self.taken.get_mut(&seat).filter(|held| held.customer == customer);
                if held.ok_or("this customer does not hold the seat")?.expires.take().is_some() {
                    self.changes.push(at, Change::Confirmed(seat));
                }
            }
        }
        Ok(())
    }

    // The node calls this for every command. With thousands of seats, keep the deadlines in a `BTreeSet`.
    fn next_deadline(&self) -> Option<ClusterTime> {
        self.taken.values().filter_map(|held| held.expires).min()
    }

    fn fire(&mut self, at: Position) {
        for (seat, _) in self.taken.extract_if(.., |_, held| held.expires.is_some_and(|end| end <= at.time)) {
            self.changes.push(at, Change::Expired(seat));
        }
    }

    fn change_feed(&self) -> Option<FeedView<'_>> {
        Some(self.changes.view())
    }
}

/// Returns the customer of a seat.
impl Queries for Seats {
    type Query = String;
    type Answer = Option<String>;

    fn answer(&self, seat: String) -> Option<String> {
        self.taken.get(&seat).map(|held| held.customer.clone())
    }
}
