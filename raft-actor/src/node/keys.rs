//! Remembers the refusals of idempotency keys for the status and the meters.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use super::Shared;
use crate::{
    environment::runtime::Runtime as _,
    model::{error::SessionError, meters::Meters, status::Status},
};

/// How long the status reports that a key was refused.
const REPORT_TIME: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Refusals {
    of_all: Limit,
    of_user: Limit,
}

#[derive(Default)]
struct Limit {
    refused: AtomicU64,
    reported_until: AtomicU64,
}

impl Shared {
    pub(crate) fn note_refusal(&self, error: &SessionError) {
        let limit = match error {
            SessionError::TooManyKeys => &self.key_refusals.of_all,
            SessionError::TooManyKeysOfUser => &self.key_refusals.of_user,
            _ => return,
        };
        limit.refused.fetch_add(1, Ordering::Relaxed);
        limit.reported_until.store(self.runtime.now().after(REPORT_TIME).0, Ordering::Relaxed);
    }

    pub(super) fn with_key_meters(&self, meters: Meters) -> Meters {
        let [keys_percent, user_keys_percent] = self.deadline_meter.key_usage(self.runtime.now());
        Meters {
            keys_refused: self.key_refusals.of_all.refused.load(Ordering::Relaxed),
            user_keys_refused: self.key_refusals.of_user.refused.load(Ordering::Relaxed),
            keys_percent,
            user_keys_percent,
            ..meters
        }
    }

    pub(super) fn with_refusals(&self, status: Status) -> Status {
        let is_recent = |limit: &Limit| self.runtime.now().0 < limit.reported_until.load(Ordering::Relaxed);
        Status {
            lacks_room_for_keys: is_recent(&self.key_refusals.of_all),
            lacks_room_for_user_keys: is_recent(&self.key_refusals.of_user),
            ..status
        }
    }
}
