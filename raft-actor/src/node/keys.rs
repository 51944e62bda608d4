//! Remembers for the status that an idempotency key was refused.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use super::Shared;
use crate::{error::SessionError, runtime::Runtime as _, status::Status};

/// How long the status reports that a key was refused.
const REPORT_TIME: Duration = Duration::from_secs(60);

/// The times until which the status reports each limit.
#[derive(Default)]
pub(super) struct Refusals {
    of_all: AtomicU64,
    of_user: AtomicU64,
}

impl Shared {
    pub(crate) fn note_refusal(&self, error: &SessionError) {
        let until = match error {
            SessionError::TooManyKeys => &self.key_refusals.of_all,
            SessionError::TooManyKeysOfUser => &self.key_refusals.of_user,
            _ => return,
        };
        until.store(self.runtime.now().after(REPORT_TIME).0, Ordering::Relaxed);
    }

    pub(super) fn with_refusals(&self, status: Status) -> Status {
        let is_recent = |until: &AtomicU64| self.runtime.now().0 < until.load(Ordering::Relaxed);
        Status {
            lacks_room_for_keys: is_recent(&self.key_refusals.of_all),
            lacks_room_for_user_keys: is_recent(&self.key_refusals.of_user),
            ..status
        }
    }
}
