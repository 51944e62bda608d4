//! What the schedule reports to health and to the metrics.

use std::{
    sync::{Mutex, MutexGuard, Once, PoisonError},
    time::{Duration, Instant, SystemTime},
};

use raft_actor::status::{Alarm, Impact};

#[derive(Debug)]
pub(crate) struct Progress {
    pub(super) started: Once,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// When the missing backup becomes overdue. A step of the wall clock does not affect this.
    overdue_at: Option<Instant>,
    error: Option<String>,
    newest: Option<SystemTime>,
}

impl Progress {
    pub(crate) fn new() -> Progress {
        Progress { started: Once::new(), state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Call this before each attempt, so that the alarm also covers one that hangs.
    pub(super) fn expect_within(&self, grace: Duration) {
        self.state().overdue_at.get_or_insert(Instant::now() + grace);
    }

    pub(super) fn is_expected(&self) -> bool {
        self.state().overdue_at.is_some()
    }

    pub(super) fn fail(&self, error: String) {
        self.state().error = Some(error);
    }

    /// Records that no backup is due. `newest` is in seconds since 1970.
    pub(super) fn settle(&self, newest: Option<u64>) {
        let newest = newest.map(|seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds));
        *self.state() = State { newest, ..State::default() };
    }

    pub(crate) fn newest(&self) -> Option<SystemTime> {
        self.state().newest
    }

    pub(crate) fn alarm(&self) -> Option<Alarm> {
        let state = self.state();
        state.overdue_at.filter(|at| *at <= Instant::now())?;
        let cause: &str = state.error.as_deref().unwrap_or("the attempt has not finished");
        let message = format!(
            "The scheduled backup is overdue: {cause}. The node retries by itself. Check the destination in \
             `backup_to`, and read the node's log."
        );
        Some(Alarm::new(Impact::Warning, "backup_overdue", message))
    }
}
