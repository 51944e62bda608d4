//! Chooses the limit of idempotency keys, and remembers their refusals for the status and the meters.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use super::{Node, Shared};
use crate::{
    error::SessionError, meters::Meters, runtime::Runtime as _, state_machine::BatchStateMachine,
    status::Status,
};

/// How long the status reports that a key was refused.
const REPORT_TIME: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Refusals {
    of_all: Limit,
    of_user: Limit,
    /// Saves each write the request for the membership. The record never disappears.
    is_upgraded: AtomicBool,
}

#[derive(Default)]
struct Limit {
    refused: AtomicU64,
    reported_until: AtomicU64,
}

impl<S: BatchStateMachine> Node<S> {
    /// Returns whether the membership has recorded that no member runs release 0.1.6, whose store has all
    /// keys in memory.
    pub(crate) async fn is_cluster_upgraded(&self) -> bool {
        let known: &AtomicBool = &self.0.key_refusals.is_upgraded;
        if !known.load(Ordering::Relaxed) && Box::pin(self.membership()).await.is_upgraded() {
            known.store(true, Ordering::Relaxed);
        }
        known.load(Ordering::Relaxed)
    }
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
