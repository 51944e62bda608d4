//! What the schedule reports to health and to the metrics.

use std::{
    sync::{Arc, Mutex, MutexGuard, Once, PoisonError},
    time::{Duration, Instant, SystemTime},
};

use raft_actor::{internal::ProblemKind, status::Alarm};

use super::{LOG_TARGET, archive::state::Archiving};

#[derive(Debug)]
pub(crate) struct Progress {
    pub(super) started: Once,
    pub(crate) archive: Arc<Archiving>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// When the missing backup becomes overdue. A step of the wall clock does not affect this.
    overdue_at: Option<Instant>,
    error: Option<String>,
    newest: Option<SystemTime>,
    /// Why an old backup has stayed.
    retention_error: Option<String>,
    /// Set if the destination is on a disk of this machine.
    local_notice: Option<String>,
}

impl Progress {
    pub(crate) fn new() -> Progress {
        Progress { started: Once::new(), archive: Arc::default(), state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Call this before each attempt, so that the alarm also covers one that hangs.
    pub(super) fn expect_within(&self, grace: Duration) {
        self.state().overdue_at.get_or_insert(Instant::now() + grace);
    }

    /// Runs a look at the destination outside of an attempt. If it hangs, a backup becomes overdue.
    pub(super) fn watch<T>(&self, grace: Duration, look: impl FnOnce() -> T) -> T {
        let before: Option<Instant> = self.state().overdue_at;
        self.expect_within(grace);
        let result: T = look();
        self.state().overdue_at = before;
        result
    }

    pub(super) fn is_expected(&self) -> bool {
        self.state().overdue_at.is_some()
    }

    /// Unless `is_due`, the interval has its backup, and only the log archive wants another one.
    pub(super) fn fail(&self, error: String, is_due: bool) {
        let mut state = self.state();
        (state.error, state.overdue_at) = (Some(error), state.overdue_at.filter(|_| is_due));
    }

    /// Records that no backup is due. `newest` is in seconds since 1970.
    pub(super) fn settle(&self, newest: Option<u64>, retention_error: Option<String>) {
        let newest = newest.map(|seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds));
        let mut state = self.state();
        if let Some(error) = retention_error.as_ref().filter(|_| state.retention_error.is_none()) {
            tracing::warn!(target: LOG_TARGET, error, "cannot delete old backups");
        }
        let local_notice = state.local_notice.take();
        *state = State { newest, retention_error, local_notice, ..State::default() };
    }

    pub(super) fn set_local_notice(&self, notice: Option<String>) {
        let before = std::mem::replace(&mut self.state().local_notice, notice.clone());
        if let (None, Some(notice)) = (before, notice) {
            tracing::warn!(target: LOG_TARGET, "{notice}");
        }
    }

    pub(crate) fn local_notice(&self) -> Option<String> {
        self.state().local_notice.clone()
    }

    pub(crate) fn newest(&self) -> Option<SystemTime> {
        self.state().newest
    }

    pub(crate) fn alarm(&self) -> Option<Alarm> {
        let state = self.state();
        if state.overdue_at.is_none_or(|at| at > Instant::now()) {
            let message = format!(
                "Old backups pile up: {}. Let the node read and delete them, or move them away. If something \
                 else expires them, raise `backup_keep` above their number. The node retries at a restart, \
                 and at the latest with its next backup.",
                state.retention_error.as_ref()?
            );
            return Some(ProblemKind::BackupsNotDeleted.alarm(message));
        }
        let cause: &str = state.error.as_deref().unwrap_or("the attempt has not finished");
        let message = format!(
            "The scheduled backup is overdue: {cause}. The node retries by itself. Check the destination in \
             `backup_to`, and read the node's log."
        );
        Some(ProblemKind::BackupOverdue.alarm(message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_look_that_hangs_raises_the_alarm_until_it_ends() {
        let progress = Progress::new();
        assert_eq!(progress.watch(Duration::ZERO, || progress.alarm()).unwrap().name, "backup_overdue");
        assert_eq!(progress.alarm(), None);
    }
}
