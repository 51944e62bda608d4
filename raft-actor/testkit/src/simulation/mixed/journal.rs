//! Records when each feature, fault and automatic action was in effect.

use std::{fmt, time::Duration};

use super::ingredients::{Ingredient, Pairs};
use parking_lot::{Mutex, MutexGuard};
use raft_actor::{GroupId, NodeId, runtime::SharedRuntime, types::Time};

/// An automatic action counts as in effect for this long.
const ACTION_TIME: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Journal {
    records: Mutex<Vec<Record>>,
    transfers: Mutex<Vec<(GroupId, NodeId, NodeId)>>,
}

struct Record {
    ingredient: Ingredient,
    began: Time,
    ended: Option<Time>,
    /// Empty for a feature.
    text: String,
}

/// Ends a record when it is dropped.
pub(super) struct InEffect<'a>(&'a Journal, usize, &'a SharedRuntime);

impl Drop for InEffect<'_> {
    fn drop(&mut self) {
        self.0.records.lock()[self.1].ended = Some(self.2.now());
    }
}

impl Journal {
    /// The planned transfers that no check has seen yet: the group, its leader, and the successor.
    pub(super) fn transfers(&self) -> MutexGuard<'_, Vec<(GroupId, NodeId, NodeId)>> {
        self.transfers.lock()
    }

    pub(super) fn record(&self, ingredient: Ingredient, began: Time, ended: Option<Time>, text: String) {
        self.records.lock().push(Record { ingredient, began, ended, text });
    }

    pub(super) fn action(&self, action: Ingredient, now: Time, text: String) {
        self.record(action, now, Some(now.after(ACTION_TIME)), text);
    }

    pub(super) fn begin<'a>(
        &'a self,
        fault: Ingredient,
        clock: &'a SharedRuntime,
        text: String,
    ) -> InEffect<'a> {
        self.record(fault, clock.now(), None, text);
        InEffect(self, self.records.lock().len() - 1, clock)
    }

    pub(super) fn count(&self, ingredient: Ingredient) -> usize {
        self.records.lock().iter().filter(|it| it.ingredient == ingredient).count()
    }

    pub(super) fn pairs(&self) -> Pairs {
        let records = self.records.lock();
        let reaches = |one: &Record, other: &Record| one.ended.is_none_or(|end| other.began <= end);
        let pairs = records.iter().flat_map(|one| records.iter().map(move |other| (one, other)));
        let met = pairs.filter(|(a, b)| a.ingredient < b.ingredient && reaches(a, b) && reaches(b, a));
        Pairs(met.map(|(one, other)| ((one.ingredient, other.ingredient), 1)).collect())
    }
}

impl fmt::Display for Journal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let records = self.records.lock();
        let mut shown = Vec::from_iter(records.iter().filter(|it| !it.text.is_empty()));
        shown.sort_by_key(|it| it.began);
        shown.into_iter().try_for_each(|Record { ingredient, began, ended, text }| {
            let [began, ended] = [*began, ended.unwrap_or(*began)].map(|it| it.since(Time(0)).as_secs_f64());
            write!(f, "\n  {began:.3} to {ended:.3} s, {ingredient:?}: {text}")
        })
    }
}
