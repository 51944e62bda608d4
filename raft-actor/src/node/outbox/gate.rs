//! Lets the backups of shards hold the deliveries of a process.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{
    environment::runtime::{SharedRuntime, timeout},
    model::types::Time,
};

#[derive(Default)]
pub(crate) struct Gate {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    /// When the hold of each backup expires.
    holds: BTreeMap<u64, Time>,
    /// Changes whenever a delivery passes. It is 0 only before the first one.
    stamp: u64,
}

impl Gate {
    /// Sets the end of a backup's hold. Returns the stamp of the last delivery.
    pub(crate) fn hold(&self, backup: u64, now: Time, until: Time) -> u64 {
        let mut state = self.state.lock();
        state.holds.insert(backup, until);
        state.holds.retain(|_, until| *until > now);
        self.changed.notify_waiters();
        state.stamp
    }

    /// Waits until no backup holds the deliveries. Returns whether one did.
    pub(super) async fn pass(&self, runtime: &SharedRuntime) -> bool {
        let mut has_waited = false;
        loop {
            let (changed, now) = (self.changed.notified(), runtime.now());
            let Err(until) = self.try_pass(now) else { return has_waited };
            timeout(runtime, until.since(now), changed).await;
            has_waited = true;
        }
    }

    fn try_pass(&self, now: Time) -> Result<(), Time> {
        let mut state = self.state.lock();
        if let Some(until) = state.holds.values().max().filter(|until| **until > now) {
            return Err(*until);
        }
        // With a plain count, a restarted process would repeat its stamps.
        state.stamp = now.0.max(state.stamp + 1);
        Ok(())
    }
}
