//! The size of the parts in which a shard is copied. Writes to other shards can run between two parts.
//!
//! A large part would silence a slow link for longer than an election timeout, and small ones would prolong
//! the move on a fast link. So the parts grow for as long as that adds little to their time.

use std::time::Duration;

use bytes::Bytes;

use crate::{config::Config, runtime::Runtime, types::Time};

const BYTES_MIN: u64 = 16 << 10;
const BYTES_MAX: u64 = 256 << 10;

pub(super) struct PartSize<'a> {
    runtime: &'a dyn Runtime,
    config: &'a Config,
    bytes: u64,
    began: Option<Time>,
    quickest: Duration,
}

impl<'a> PartSize<'a> {
    pub(super) fn new(runtime: &'a dyn Runtime, config: &'a Config) -> PartSize<'a> {
        PartSize { runtime, config, bytes: BYTES_MIN, began: None, quickest: Duration::MAX }
    }

    /// Call this when the previous part has arrived.
    pub(super) fn next_bytes(&mut self) -> u64 {
        let now = self.runtime.now();
        if let Some(took) = self.began.replace(now).map(|began| now.since(began)) {
            self.quickest = self.quickest.min(took);
            if took - self.quickest < self.config.election_timeout_min / 8 {
                self.bytes = BYTES_MAX.min(self.bytes * 2);
            }
        }
        self.bytes.min(self.config.command_bytes_max.div_ceil(2))
    }

    pub(super) fn split(mut self, mut data: Bytes) -> impl Iterator<Item = Bytes> {
        std::iter::from_fn(move || {
            (!data.is_empty()).then(|| data.split_to(data.len().min(self.next_bytes() as usize)))
        })
    }
}
