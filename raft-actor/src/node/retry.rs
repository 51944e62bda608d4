//! The backoff of a task that fails, and its report in the status of the node.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use super::Shared;
use crate::{
    runtime::{Backoff, sleep},
    types::Time,
};

const DELAY_MIN: Duration = Duration::from_millis(100);
const DELAY_MAX: Duration = Duration::from_secs(30);

/// The name and the last error of each failing task, by the id of its [`Retry`].
type Reports = BTreeMap<u64, (&'static str, String)>;

#[derive(Default)]
pub(super) struct Failures {
    reports: Mutex<Reports>,
    next_id: AtomicU64,
}

impl Failures {
    pub(super) fn by_name(&self) -> BTreeMap<String, String> {
        self.lock().values().map(|(name, reason)| ((*name).to_owned(), reason.clone())).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Reports> {
        // Only our own code runs under this lock, so the state is valid even if the lock is poisoned.
        self.reports.lock().unwrap_or_else(PoisonError::into_inner)
    }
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
        Retry { node, id, name, grace, backoff: Backoff::new(DELAY_MIN, DELAY_MAX), failing_since: None }
    }

    pub(super) fn is_failing(&self) -> bool {
        self.failing_since.is_some()
    }

    /// Records a failure, and waits until the next attempt is due.
    pub(super) async fn failed(&mut self, reason: String) {
        let Shared { runtime, failures, .. } = &*self.node;
        let now = runtime.now();
        if now.since(*self.failing_since.get_or_insert(now)) >= self.grace {
            failures.lock().insert(self.id, (self.name, reason));
        }
        sleep(runtime, self.backoff.next(runtime.random())).await;
    }

    pub(super) fn succeeded(&mut self) {
        if self.failing_since.take().is_some() {
            self.node.failures.lock().remove(&self.id);
            self.backoff.reset();
        }
    }
}

impl Drop for Retry {
    fn drop(&mut self) {
        self.succeeded();
    }
}
