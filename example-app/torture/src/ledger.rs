//! Checks each response and event when it arrives.
//!
//! An increment returns its count, so the results alone order all calls on a key. The history is linearizable
//! if no call returns less than a call that had ended before it began, and no two increments return the same.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(crate) struct Ledger {
    pub(crate) counters: BTreeMap<String, Counter>,
    idempotency_keys: BTreeSet<String>,
    /// The first failed check.
    pub(crate) violation: Option<String>,
}

#[derive(Default)]
pub(crate) struct Counter {
    /// The number of increments that the clients have sent.
    pub(crate) sent: u64,
    pub(crate) acknowledged: BTreeSet<u64>,
    /// The highest count in any response.
    pub(crate) seen: u64,
    pub(crate) reads: u64,
    /// The last count from the feed.
    pub(crate) followed: u64,
    /// The idempotency key of each count from the outbox, and from the one with a name.
    pub(crate) delivered: [BTreeMap<u64, String>; 2],
}

impl Ledger {
    pub(crate) fn counter(&mut self, key: &str) -> &mut Counter {
        self.counters.entry(key.to_owned()).or_default()
    }

    pub(crate) fn fail(&mut self, violation: String) {
        self.violation.get_or_insert(violation);
    }

    /// `before` is [`Counter::seen`] at the start of the call.
    pub(crate) fn incremented(&mut self, key: &str, before: u64, count: u64) {
        self.responded(key, before + 1, count);
        if !self.counter(key).acknowledged.insert(count) {
            self.fail(format!("linearizability: two increments of {key} have returned {count}"));
        }
    }

    pub(crate) fn read(&mut self, key: &str, before: u64, count: u64) {
        self.counter(key).reads += 1;
        self.responded(key, before, count);
    }

    fn responded(&mut self, key: &str, least: u64, count: u64) {
        let Counter { sent, seen, .. } = *self.counter(key);
        self.counter(key).seen = seen.max(count);
        if count < least {
            self.fail(format!("linearizability: {key} is {count}, but must be at least {least}"));
        } else if count > sent {
            self.fail(format!("exactly once: {key} is {count} after {sent} increments"));
        }
    }

    pub(crate) fn followed(&mut self, key: &str, count: u64) {
        let last = std::mem::replace(&mut self.counter(key).followed, count);
        if count != last + 1 {
            self.fail(format!("feed: event {count} of {key} follows event {last}"));
        }
    }

    pub(crate) fn delivered(&mut self, key: &str, count: u64, idempotency_key: &str) {
        let is_new = self.idempotency_keys.insert(idempotency_key.to_owned());
        let delivered = &mut self.counter(key).delivered[usize::from(idempotency_key.starts_with("audit-"))];
        let problem = match delivered.insert(count, idempotency_key.to_owned()) {
            Some(earlier) if earlier != idempotency_key => "is repeated with another idempotency key",
            None if !is_new => "has the idempotency key of another event",
            None if count != delivered.len() as u64 => "has arrived before its predecessor",
            _ => return,
        };
        self.fail(format!("outbox: event {count} of {key} {problem}"));
    }
}
