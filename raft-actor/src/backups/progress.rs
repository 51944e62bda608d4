//! What the schedule reports to health and to the metrics.

use parking_lot::Mutex;

use crate::model::{
    status::problems::{Problem, ProblemKind},
    types::Time,
};

#[derive(Debug, Default)]
pub(super) struct Progress(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// When the missing backup becomes overdue. A step of the wall clock does not affect this.
    overdue_at: Option<Time>,
    error: Option<String>,
    /// In seconds since 1970.
    newest: Option<u64>,
    /// Why an old backup has stayed.
    retention_error: Option<String>,
    /// Set if the destination is on a disk of this machine.
    local_notice: Option<String>,
}

impl Progress {
    /// Call this before each attempt, so that the alarm also covers one that hangs.
    pub(super) fn expect_by(&self, deadline: Time) {
        self.0.lock().overdue_at.get_or_insert(deadline);
    }

    /// Runs a look at the destination outside of an attempt. If it hangs, a backup becomes overdue.
    pub(super) async fn watch<T>(&self, deadline: Time, look: impl Future<Output = T>) -> T {
        let before: Option<Time> = self.0.lock().overdue_at;
        self.expect_by(deadline);
        let result: T = look.await;
        self.0.lock().overdue_at = before;
        result
    }

    pub(super) fn is_expected(&self) -> bool {
        self.0.lock().overdue_at.is_some()
    }

    /// Unless `is_due`, the interval has its backup, and only the log archive wants another one.
    pub(super) fn fail(&self, error: String, is_due: bool) {
        let mut state = self.0.lock();
        (state.error, state.overdue_at) = (Some(error), state.overdue_at.filter(|_| is_due));
    }

    /// Records that no backup is due.
    pub(super) fn settle(&self, newest: Option<u64>, retention_error: Option<String>) {
        let mut state = self.0.lock();
        if let Some(error) = retention_error.as_ref().filter(|_| state.retention_error.is_none()) {
            tracing::warn!(error, "cannot delete old backups");
        }
        let local_notice = state.local_notice.take();
        *state = State { newest, retention_error, local_notice, ..State::default() };
    }

    pub(super) fn set_local_notice(&self, notice: Option<String>) {
        let before = std::mem::replace(&mut self.0.lock().local_notice, notice.clone());
        if let (None, Some(notice)) = (before, notice) {
            tracing::warn!("{notice}");
        }
    }

    pub(super) fn local_notice(&self) -> Option<String> {
        self.0.lock().local_notice.clone()
    }

    pub(super) fn newest(&self) -> Option<u64> {
        self.0.lock().newest
    }

    pub(super) fn alarm(&self, now: Time) -> Option<Problem> {
        let state = self.0.lock();
        if state.overdue_at.is_none_or(|at| at > now) {
            let message = format!(
                "Old backups pile up: {}. Let the node read and delete them, or move them away. If something \
                 else expires them, raise `backup_keep` above their number. The node retries at a restart, \
                 and at the latest with its next backup.",
                state.retention_error.as_ref()?
            );
            return Some(ProblemKind::BackupsNotDeleted.with(message));
        }
        let cause: &str = state.error.as_deref().unwrap_or("the attempt has not finished");
        let message = format!(
            "The scheduled backup is overdue: {cause}. The node retries by itself. Check the destination in \
             `backup_to`, and read the node's log."
        );
        Some(ProblemKind::BackupOverdue.with(message))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_look_that_hangs_raises_the_alarm_until_it_ends() {
        let progress = Progress::default();
        let during = progress.watch(Time(0), async { progress.alarm(Time(0)) }).now_or_never().flatten();
        assert_eq!((during.unwrap().kind.name(), progress.alarm(Time(0))), ("backup_overdue", None));
    }
}
