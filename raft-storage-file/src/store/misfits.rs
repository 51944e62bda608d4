//! The tables and indexes that do not fit this build, as far as the node knows.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering},
};

use parking_lot::{Mutex, MutexGuard};

/// A table or an index, and what its misfit does.
pub(super) type Subject = (&'static str, Effect);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Effect {
    /// It would give wrong answers, so no request may use it.
    Blocks,
    /// Only the requests that meet such a row fail.
    FailsRows,
}

#[derive(Clone, Debug)]
struct Misfit {
    message: String,
    /// The row that has shown it. `None` once that row fits: the misfit then lasts until a pass has ended.
    key: Option<Vec<u8>>,
}

#[derive(Debug, Default)]
pub(super) struct Misfits {
    all: Mutex<BTreeMap<Subject, Misfit>>,
    /// Spares each access to a table the lock.
    has_any: AtomicBool,
    wants_pass: AtomicBool,
}

impl Misfits {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Subject, Misfit>> {
        self.all.lock()
    }

    fn change(&self, change: impl FnOnce(&mut BTreeMap<Subject, Misfit>)) {
        let mut all = self.lock();
        change(&mut all);
        self.has_any.store(!all.is_empty(), Ordering::Release);
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.has_any.load(Ordering::Acquire)
    }

    pub(super) fn add(&self, subject: Subject, key: &[u8], message: String) {
        self.change(|all| drop(all.insert(subject, Misfit { message, key: Some(key.to_vec()) })));
    }

    /// Takes over those of the database that a new one replaces.
    pub(super) fn inherit(&self, old: &Misfits) {
        self.change(|all| all.extend(old.lock().clone()));
    }

    /// Returns whether a row shows this misfit, so that other rows need no check.
    pub(super) fn is_shown(&self, subject: Subject) -> bool {
        !self.is_empty() && self.lock().get(&subject).is_some_and(|it| it.key.is_some())
    }

    pub(super) fn blocks(&self, name: &str) -> bool {
        !self.is_empty() && self.lock().keys().any(|it| *it == (name, Effect::Blocks))
    }

    /// Returns each misfit with its row, and doubts it until a check adds it again.
    pub(super) fn doubt_all(&self) -> Vec<(Subject, Vec<u8>)> {
        self.lock().iter_mut().filter_map(|(subject, it)| Some((*subject, it.key.take()?))).collect()
    }

    pub(super) fn remove_doubted(&self, selects: impl Fn(&str) -> bool) {
        self.change(|all| all.retain(|(name, _), it| it.key.is_some() || !selects(name)));
    }

    /// Asks the scrub to check all rows again.
    pub(super) fn request_pass(&self) {
        self.wants_pass.store(true, Ordering::Release);
    }

    pub(super) fn wants_pass(&self) -> bool {
        self.wants_pass.load(Ordering::Acquire)
    }

    pub(super) fn take_request(&self) -> bool {
        self.wants_pass.swap(false, Ordering::AcqRel)
    }

    pub(super) fn describe(&self) -> Option<String> {
        let messages: Vec<String> = self.lock().values().map(|it| it.message.clone()).collect();
        (!messages.is_empty()).then(|| messages.join("; also, "))
    }
}
