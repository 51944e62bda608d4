//! The requests and responses of the metering service, which records what its tenants use.

use std::ops::Range;

use serde::{Deserialize, Serialize};

/// The subject of the event that ends a measurement of the feed or the outbox.
pub const LAST_SUBJECT: &str = "the-last-event";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    Record(Report),
    Erase {
        tenant: String,
    },
    Panic,
    /// Schedules these keys in as many seconds. Each adds a row when it is due.
    Remind {
        keys: Range<u64>,
        seconds: u64,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Report {
    pub tenant: String,
    /// How many events the tenant retains. So the tables keep their size during a measurement.
    pub retention: u64,
    pub queue: Option<Queue>,
    pub events: Vec<Usage>,
    /// Whether the write also moves the tenant's key in a schedule.
    #[serde(default)]
    pub reminds: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Queue {
    Feed,
    Outbox,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Usage {
    pub subject: String,
    pub quantity: u64,
    /// Only events with a kind enter the indexes. A subject with spaces enters the index of words.
    pub kind: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Account {
    pub tenant: String,
    pub events: u64,
    pub quantity: u64,
}

/// The account after the command.
pub type Output = Account;

/// Asks for a tenant's latest 20 events. With a kind, an index finds them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Latest {
    pub tenant: String,
    pub kind: Option<String>,
}
