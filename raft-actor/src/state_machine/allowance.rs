//! Limits the memory for the results of several requests, at the moment that the state machine produces them.
//!
//! A small command can have a large output, and the applier answers no client before the end of its batch.

use std::{
    cell::RefCell,
    future::poll_fn,
    mem,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use serde::Serialize;

use super::{Encoding, guarded};

/// Smaller results neither count nor fail.
const SMALL_BYTES: usize = 16 << 10;

thread_local! {
    static CURRENT: RefCell<Option<Allowance>> = const { RefCell::new(None) };
}

/// The bytes that large results may still have. This is public only for `raft-net-http`.
#[derive(Clone, Debug)]
pub struct Allowance(Arc<AtomicUsize>);

/// Puts an allowance in force until it is dropped, even after a panic.
struct Entered<'a>(&'a mut Option<Allowance>);

impl Drop for Entered<'_> {
    fn drop(&mut self) {
        CURRENT.with_borrow_mut(|current| mem::swap(current, self.0));
    }
}

impl Allowance {
    /// The result that exceeds `bytes` is the last large one.
    pub fn new(bytes: usize) -> Allowance {
        Allowance(Arc::new(bytes.into()))
    }

    /// Charges the results of all writes and queries that `work` begins. Beyond the allowance, such a write
    /// has an unknown outcome, and a query is rejected.
    pub async fn scope<T>(&self, work: impl Future<Output = T>) -> T {
        let (mut work, mut own) = (pin!(work), Some(self.clone()));
        poll_fn(|task| {
            CURRENT.with_borrow_mut(|current| mem::swap(current, &mut own));
            let _entered = Entered(&mut own);
            work.as_mut().poll(task)
        })
        .await
    }

    /// Returns whether large results fail from now on.
    pub fn is_spent(&self) -> bool {
        self.0.load(Ordering::Relaxed) == 0
    }

    #[inline]
    pub(crate) fn current() -> Option<Allowance> {
        CURRENT.with_borrow(Clone::clone)
    }

    /// Charges a result, and returns whether the caller may keep it.
    pub(crate) fn admits<T: Serialize>(&self, encoding: Encoding, result: &T) -> bool {
        // A value without a destructor owns no further memory.
        !mem::needs_drop::<T>() || self.admits_size(&|| encoding.encode(result).map_or(0, |it| it.len()))
    }

    fn admits_size(&self, measure: &dyn Fn() -> usize) -> bool {
        self.admits_bytes(guarded(|| Ok(measure())).unwrap_or(0))
    }

    pub(crate) fn admits_bytes(&self, bytes: usize) -> bool {
        let spend = |left: usize| (left > 0).then(|| left.saturating_sub(bytes));
        bytes <= SMALL_BYTES || self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, spend).is_ok()
    }
}
