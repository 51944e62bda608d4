//! Lets the view of a large serde state do the check of `check_snapshot` on the copy that it has anyway.
//!
//! Otherwise, that check would decode a second copy on another thread, and the allocator would keep both.
//! Wrappers of a state machine pass on only bytes, so thread-locals connect the view and the check. Only the
//! first state of a snapshot takes part, so that a group does not keep a copy of each shard.

use std::{
    cell::Cell,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

thread_local! {
    static OFFERED: Cell<Option<OwnCheck>> = const { Cell::new(None) };
}

/// Says whether the view of one snapshot has checked its own bytes.
#[derive(Clone, Default)]
pub(crate) struct OwnCheck(Arc<AtomicBool>);

impl OwnCheck {
    /// Runs `snapshot` or `check_snapshot`, which must not unwind.
    pub(crate) fn offer<T>(&self, work: impl FnOnce() -> T) -> T {
        OFFERED.set(Some(self.clone()));
        let result: T = work();
        OFFERED.set(None);
        result
    }

    pub(crate) fn take() -> Option<OwnCheck> {
        OFFERED.take()
    }

    /// Call this before the first byte of the state is written.
    pub(super) fn pass(self) {
        self.0.store(true, Ordering::Release);
    }

    pub(super) fn has_passed(self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}
