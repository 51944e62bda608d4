//! Tells a failure of a command from one of a deadline, which a skip would not remove.
//!
//! The mark is a thread-local variable, because it must pass through state machines that wrap others.

use std::{cell::Cell, mem};

use super::deadline_meter::FireCall;

thread_local! {
    static HAS_FAILED_OUTSIDE: Cell<bool> = const { Cell::new(false) };
}

struct Mark;

impl Drop for Mark {
    fn drop(&mut self) {
        HAS_FAILED_OUTSIDE.set(true);
    }
}

/// Runs a part of `apply_batch` whose error or panic is not that of a command, and counts its time as that of
/// `fire`. This is public only for the store of `raft-service`.
#[inline]
pub fn outside_command<T, E>(work: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
    let _call = FireCall::begin();
    let mark = Mark;
    work().inspect(|_| mem::forget(mark))
}

/// Returns whether [`outside_command`] has failed on this thread since the last call.
pub(crate) fn take_failed_outside() -> bool {
    HAS_FAILED_OUTSIDE.take()
}
