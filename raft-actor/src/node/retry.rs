//! The backoff of a task that fails, and its report in the status of the node.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;

use super::Shared;
use crate::{
    environment::runtime::{Backoff, sleep},
    model::types::Time,
};

const DELAY_MIN: Duration = Duration::from_millis(100);
const DELAY_MAX: Duration = Duration::from_secs(30);

/// The name and the last error of each task, and from when it counts as failing, by the id of its [`Retry`].
type Reports = BTreeMap<u64, (&'static str, String, Time)>;

#[derive(Default)]
pub(super) struct Failures {
    reports: Mutex<Reports>,
    next_id: AtomicU64,
}

impl Failures {
    pub(super) fn by_name(&self, now: Time) -> BTreeMap<String, String> {
        let reports = self.reports.lock();
        let failing = reports.values().filter(|(.., from)| *from <= now);
        failing.map(|(name, reason, _)| ((*name).to_owned(), reason.clone())).collect()
    }
}

pub(super) fn backoff() -> Backoff {
    Backoff::new(DELAY_MIN, DELAY_MAX)
}

/// Counts the failures of a task in a row. Dropping it ends their report.
pub(super) struct Retry {
    node: Arc<Shared>,
    id: u64,
    name: &'static str,
    /// How long the task may fail before the status reports it.
    grace: Duration,
    backoff: Backoff,
    failing_since: Option<Time>,
}

impl Retry {
    pub(super) fn new(node: Arc<Shared>, name: &'static str, grace: Duration) -> Retry {
        let id = node.failures.next_id.fetch_add(1, Ordering::Relaxed);
        Retry { node, id, name, grace, backoff: backoff(), failing_since: None }
    }

    pub(super) fn is_failing(&self) -> bool {
        self.failing_since.is_some()
    }

    /// Records a failure, and waits until the next attempt is due.
    pub(super) async fn failed(&mut self, reason: String) {
        let now = self.node.runtime.now();
        let since = *self.failing_since.get_or_insert(now);
        if now.since(since) >= self.grace {
            self.node.failures.reports.lock().insert(self.id, (self.name, reason, now));
        }
        let runtime = &self.node.runtime;
        sleep(runtime, self.backoff.next(runtime.random())).await;
    }

    /// Reports a failure if this value still exists after `time`. That works while the task's thread is
    /// blocked.
    pub(super) fn fails_after(mut self, time: Duration, reason: &str) -> Retry {
        let from = *self.failing_since.insert(self.node.runtime.now().after(time));
        self.node.failures.reports.lock().insert(self.id, (self.name, reason.to_owned(), from));
        self
    }

    pub(super) fn succeeded(&mut self) {
        if self.failing_since.take().is_some() {
            self.node.failures.reports.lock().remove(&self.id);
            self.backoff.reset();
        }
    }
}

impl Drop for Retry {
    fn drop(&mut self) {
        self.succeeded();
    }
}
