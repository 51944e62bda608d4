//! Remembers for the status that an idempotency key was refused.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use super::Shared;
use crate::runtime::Runtime as _;

/// How long the status reports that a key was refused.
const REPORT_TIME: Duration = Duration::from_secs(60);

/// The time until which the status reports it.
#[derive(Default)]
pub(super) struct Refusals(AtomicU64);

impl Shared {
    pub(crate) fn note_refused_key(&self) {
        self.key_refusals.0.store(self.runtime.now().after(REPORT_TIME).0, Ordering::Relaxed);
    }

    pub(super) fn has_refused_keys(&self) -> bool {
        self.runtime.now().0 < self.key_refusals.0.load(Ordering::Relaxed)
    }
}
