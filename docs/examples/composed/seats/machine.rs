//! The replicated state. Every node applies the same commands in the same order.

use std::{collections::BTreeMap, io::Read, time::Duration};

use raft_actor::{ClusterTime, Position, Queries, SnapshotView, StateMachine, StateMachineError};
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Seats(BTreeMap<String, Reservation>);

#[derive(Clone, Serialize, Deserialize)]
struct Reservation {
    customer: String,
    /// `None` after the customer has confirmed the seat.
    expires: Option<ClusterTime>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Command {
    Hold { seat: String, customer: String, seconds: u64 },
    Confirm { seat: String, customer: String },
}

impl StateMachine for Seats {
    type Command = Command;
    type Output = Result<(), String>;

    // The result must be the same on every node, so use `at.time` instead of a clock.
    fn apply(&mut self, at: Position, command: Command) -> Result<(), String> {
        match command {
            Command::Hold { seat, customer, seconds } => {
                if self.0.contains_key(&seat) {
                    return Err("the seat is taken".to_owned());
                }
                let expires = Some(at.time.after(Duration::from_secs(seconds)));
                self.0.insert(seat, Reservation { customer, expires });
            }
            Command::Confirm { seat, customer } => {
                let held = self.0.get_mut(&seat).filter(|held| held.customer == customer);
                held.ok_or("this customer does not hold the seat")?.expires = None;
            }
        }
        Ok(())
    }

    // The node calls this for every command. With thousands of seats, keep the deadlines in a `BTreeSet`.
    fn next_deadline(&self) -> Option<ClusterTime> {
        self.0.values().filter_map(|held| held.expires).min()
    }

    fn fire(&mut self, at: Position) {
        self.0.retain(|_, held| held.expires.is_none_or(|expires| expires > at.time));
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let copy = self.clone();
        Some(Box::new(move |writer| Ok(serde_json::to_writer(writer, &copy)?)))
    }

    fn restore(&mut self, reader: &mut dyn Read) -> Result<(), StateMachineError> {
        *self = serde_json::from_reader(reader)?;
        Ok(())
    }

    fn check_snapshot(reader: &mut dyn Read) -> Result<(), StateMachineError> {
        Self::default().restore(reader)
    }
}

/// Returns the customer of a seat.
impl Queries for Seats {
    type Query = String;
    type Answer = Option<String>;

    fn answer(&self, seat: String) -> Option<String> {
        self.0.get(&seat).map(|held| held.customer.clone())
    }
}
