//! The operations that are measured.

use crate::{append, booking, cluster, commit, frame, put};

/// An operation that can be repeated any number of times.
#[derive(Clone, Copy)]
pub(crate) struct Operation {
    pub(crate) name: &'static str,
    pub(crate) description: &'static str,
    /// Executes the operation this many times. Returns an error if the result is wrong.
    pub(crate) run: fn(u64) -> Result<(), String>,
    /// Another operation, which is a part of this one, and does not count.
    pub(crate) without: Option<&'static str>,
    /// How often the operation is executed before the measurement, so that caches and vectors are filled.
    pub(crate) warm_up: u64,
    pub(crate) counted: u64,
}

impl Operation {
    pub(crate) const ALL: [Operation; 13] = [
        Operation {
            name: "commit-1",
            description: "one command, proposed, committed and applied by three cores",
            run: |times| commit::run(times, 1),
            without: None,
            warm_up: 200,
            counted: 2_000,
        },
        Operation {
            name: "commit-64",
            description: "a batch of 64 commands, proposed, committed and applied by three cores",
            run: |times| commit::run(times, 64),
            without: None,
            warm_up: 20,
            counted: 200,
        },
        Operation {
            name: "encode-1",
            description: "a frame with an AppendEntries of one entry of 128 bytes, encoded",
            run: |times| frame::encode(times, 1),
            without: None,
            warm_up: 100,
            counted: 10_000,
        },
        Operation {
            name: "encode-64",
            description: "a frame with 64 such entries, encoded",
            run: |times| frame::encode(times, 64),
            without: None,
            warm_up: 20,
            counted: 1_000,
        },
        Operation {
            name: "decode-1",
            description: "a frame with one such entry, checked and decoded",
            run: |times| frame::decode(times, 1),
            without: None,
            warm_up: 100,
            counted: 10_000,
        },
        Operation {
            name: "decode-64",
            description: "a frame with 64 such entries, checked and decoded",
            run: |times| frame::decode(times, 64),
            without: None,
            warm_up: 20,
            counted: 1_000,
        },
        Operation {
            name: "append-1",
            description: "one entry of 128 bytes, appended to the file log and flushed",
            run: |times| append::run(times, 1),
            without: None,
            warm_up: 20,
            counted: 200,
        },
        Operation {
            name: "append-64",
            description: "64 such entries, appended to the file log and flushed at once",
            run: |times| append::run(times, 64),
            without: None,
            warm_up: 20,
            counted: 200,
        },
        Operation {
            name: "put",
            description: "a put of 128 bytes, decoded and applied to the example app's store of 1,000 keys",
            run: put::run,
            without: None,
            warm_up: put::KEYS,
            counted: 5_000,
        },
        Operation {
            name: "write-1-client",
            description: "a write of one client, acknowledged by three nodes in memory",
            run: |times| cluster::run(times, 1),
            without: None,
            warm_up: 100,
            counted: 1_000,
        },
        Operation {
            name: "write-1024-clients",
            description: "a write of one of 1,024 clients, acknowledged by three nodes in memory",
            run: |times| cluster::run(times, 1024),
            without: None,
            warm_up: 2 * 1024,
            counted: 16 * 1024,
        },
        Operation {
            name: "booking-leader",
            description: "a booking with a key from one of 64 clients, on the only node of a cluster",
            run: |times| booking::run(times, 1),
            without: None,
            // This fills the feed.
            warm_up: 160 * booking::CLIENTS,
            counted: 160 * booking::CLIENTS,
        },
        Operation {
            name: "booking-follower",
            description: "what a second node adds to that booking",
            run: |times| booking::run(times, 2),
            without: Some("booking-leader"),
            warm_up: 160 * booking::CLIENTS,
            counted: 160 * booking::CLIENTS,
        },
    ];

    pub(crate) fn named(name: &str) -> Option<Operation> {
        Operation::ALL.into_iter().find(|operation| operation.name == name)
    }
}

/// Returns an error if `is` differs from `should_be`. Otherwise, an operation that skips some of its
/// work would look fast.
pub(crate) fn check(what: &str, is: u64, should_be: u64) -> Result<(), String> {
    if is == should_be { Ok(()) } else { Err(format!("{what}: {is} instead of {should_be}")) }
}
