//! The data of the metering service, for the Rust client and for wrk.

use std::ops::Range;

use raft_service::Interface;

use crate::{
    metering::{Command, Latest, Output, Queue, Report, Usage},
    program::CUSTOMERS,
};

pub type Api = Interface<Command, Output, Latest, Vec<Usage>>;

pub const TENANTS: u32 = 1000;

/// The events of these tenants have no kind, so they enter no index.
const PLAIN_TENANTS: Range<u32> = 0..TENANTS / 2;

/// Returns a report of `count` new events.
pub fn report(tenant: u32, retention: u64, count: u64) -> Report {
    let event = |number: u64| Usage {
        subject: format!("subject-{:09}", fastrand::u32(..1_000_000_000)),
        quantity: fastrand::u64(1..=1000),
        kind: (!PLAIN_TENANTS.contains(&tenant)).then(|| format!("kind-{}", number % 2)),
    };
    Report {
        tenant: format!("tenant-{tenant}"),
        retention,
        queue: None,
        reminds: false,
        events: (0..count).map(event).collect(),
    }
}

pub fn plain_write(retention: u64) -> Command {
    Command::Record(report(fastrand::u32(PLAIN_TENANTS), retention, 1))
}

pub fn plain_read() -> Latest {
    Latest { tenant: format!("tenant-{}", fastrand::u32(PLAIN_TENANTS)), kind: None }
}

/// The requests of wrk.
#[derive(Clone, Copy)]
pub struct Script {
    /// The number of events in a write, or 0 for a read.
    pub events: u32,
    pub is_indexed: bool,
    pub queue: Option<Queue>,
    pub has_words: bool,
    pub reminds: bool,
}

impl Script {
    pub const WRITE: Script =
        Script { events: 1, is_indexed: false, queue: None, has_words: false, reminds: false };
    pub const READ: Script = Script { events: 0, ..Script::WRITE };

    pub fn lua(self, retention: u64) -> String {
        let Script { events, is_indexed, queue, has_words, reminds } = self;
        let tenants = if is_indexed { PLAIN_TENANTS.end..TENANTS } else { PLAIN_TENANTS };
        let (first, last, queue) = (tenants.start, tenants.end - 1, serde_json::json!(queue));
        format!(
            "local customers, first, last, retention = {CUSTOMERS}, {first}, {last}, {retention}
            local events, is_indexed, queue = {events}, {is_indexed}, '{queue}'
            local has_words, reminds = {has_words}, '{reminds}'\n{}",
            include_str!("reports.lua")
        )
    }
}
