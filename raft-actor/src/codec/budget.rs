//! Counts the bytes that a snapshot or a digest serializes while commands wait, and ends it at a limit.
//!
//! Nothing else tells the size of a state: one small command can make it large. The budget belongs to the
//! thread, so it passes through every wrapper of a state machine, and work on a clone does not count.

use std::{
    cell::RefCell,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use serde::de::{Error as _, value::Error};

struct Budget {
    spent: u64,
    limit: u64,
    progress: Arc<AtomicBool>,
}

thread_local! {
    static BUDGET: RefCell<Option<Budget>> = const { RefCell::new(None) };
}

/// Runs `work`, and also returns the bytes that it has serialized. If they exceed `limit`, the result is
/// incomplete. Sets `progress` while the work advances.
pub(crate) fn with_budget<T>(limit: u64, progress: Arc<AtomicBool>, work: impl FnOnce() -> T) -> (T, u64) {
    /// The thread serves other nodes after a panic.
    struct Reset;

    impl Drop for Reset {
        fn drop(&mut self) {
            BUDGET.set(None);
        }
    }

    let _reset = Reset;
    BUDGET.set(Some(Budget { spent: 0, limit, progress }));
    let result = work();
    (result, BUDGET.take().map_or(0, |budget| budget.spent))
}

/// Fails if this thread has a budget, and has exceeded it.
pub(crate) fn spend(bytes: usize) -> Result<(), Error> {
    let is_exceeded = BUDGET.with_borrow_mut(|budget| {
        let Some(budget) = budget else { return false };
        budget.spent += bytes as u64;
        budget.progress.store(true, Ordering::Relaxed);
        budget.spent > budget.limit
    });
    if is_exceeded {
        Err(Error::custom("the state is large, so the node waits for its turn"))
    } else {
        Ok(())
    }
}
