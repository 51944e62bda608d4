//! The size of the parts in which a shard is copied. Writes to other shards can run between two parts.
//!
//! A large part would silence a slow link for longer than an election timeout, and small ones would prolong
//! the move on a fast link. So the parts grow for as long as that adds little to their time.

use std::time::Duration;

use bytes::Bytes;

use crate::{config::Config, runtime::Runtime, types::Time};

const BYTES_MIN: u64 = 16 << 10;
const BYTES_MAX: u64 = 256 << 10;

/// What the earlier parts have shown about a link.
#[derive(Clone, Copy)]
pub(crate) struct Pace {
    bytes: u64,
    quickest: Duration,
}

pub(crate) struct PartSize<'a> {
    runtime: &'a dyn Runtime,
    config: &'a Config,
    pub(crate) pace: Pace,
    began: Option<Time>,
}

impl<'a> PartSize<'a> {
    pub(crate) fn new(runtime: &'a dyn Runtime, config: &'a Config) -> PartSize<'a> {
        PartSize { runtime, config, pace: Pace { bytes: BYTES_MIN, quickest: Duration::MAX }, began: None }
    }

    /// Call this when the previous part has arrived.
    pub(crate) fn next_bytes(&mut self) -> u64 {
        let now = self.runtime.now();
        if let Some(took) = self.began.replace(now).map(|began| now.since(began)) {
            self.pace.quickest = self.pace.quickest.min(took);
            if took - self.pace.quickest < self.config.election_timeout_min / 8 {
                self.pace.bytes = BYTES_MAX.min(self.pace.bytes * 2);
            }
        }
        self.pace.bytes.min(self.config.command_bytes_max.div_ceil(2))
    }

    pub(crate) fn split(&mut self, mut data: Bytes) -> impl Iterator<Item = Bytes> {
        std::iter::from_fn(move || {
            (!data.is_empty()).then(|| data.split_to(data.len().min(self.next_bytes() as usize)))
        })
    }
}
