//! Limits the memory for the results of several requests, at the moment that the state machine produces them.
//!
//! A small command can have a large output, and the applier answers no client before the end of its batch.

use std::{
    cell::RefCell,
    future::poll_fn,
    mem::{self, ManuallyDrop},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering},
    },
};

use serde::Serialize;

use super::Encoding;

/// Smaller results neither count nor fail.
const SMALL_BYTES: usize = 16 << 10;

thread_local! {
    /// It is empty between polls. Without a destructor, each write reads it in a few instructions.
    static CURRENT: ManuallyDrop<RefCell<Option<Allowance>>> =
        const { ManuallyDrop::new(RefCell::new(None)) };
}

fn swap_current(other: &mut Option<Allowance>) {
    CURRENT.with(|current| mem::swap(&mut *current.borrow_mut(), other));
}

/// The bytes that large results may still have. This is public only for `raft-net-http`.
#[derive(Clone, Debug)]
pub struct Allowance(Arc<Share>);

/// The part of a limit that one request uses. Dropping it frees those bytes.
#[derive(Debug)]
struct Share {
    /// All shares of the limit have the same counter.
    left: Arc<AtomicI64>,
    spent: AtomicI64,
    has_refused: AtomicBool,
}

impl Drop for Share {
    fn drop(&mut self) {
        self.left.fetch_add(*self.spent.get_mut(), Ordering::Relaxed);
    }
}

/// Puts an allowance in force until it is dropped, even after a panic.
struct Entered<'a>(&'a mut Option<Allowance>);

impl Drop for Entered<'_> {
    fn drop(&mut self) {
        swap_current(self.0);
    }
}

impl Allowance {
    /// The result that exceeds `bytes` is the last large one.
    pub fn new(bytes: usize) -> Allowance {
        Allowance::from_counter(Arc::new(signed(bytes).into()))
    }

    /// Returns an allowance that spends the bytes of this one, and gives them back when it is dropped.
    pub(crate) fn share(&self) -> Allowance {
        Allowance::from_counter(self.0.left.clone())
    }

    fn from_counter(left: Arc<AtomicI64>) -> Allowance {
        Allowance(Arc::new(Share { left, spent: 0.into(), has_refused: false.into() }))
    }

    /// Charges the results of all writes and queries that `work` begins. Beyond the allowance, such a write
    /// has an unknown outcome, and a query is rejected.
    pub async fn scope<T>(&self, work: impl Future<Output = T>) -> T {
        let (mut work, mut own) = (pin!(work), Some(self.clone()));
        poll_fn(|task| {
            swap_current(&mut own);
            let _entered = Entered(&mut own);
            work.as_mut().poll(task)
        })
        .await
    }

    /// Returns whether this allowance has refused a result.
    pub fn has_refused(&self) -> bool {
        self.0.has_refused.load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn current() -> Option<Allowance> {
        CURRENT.with(|current| current.borrow().clone())
    }

    /// Charges a result, and returns whether the caller may keep it.
    pub(crate) fn admits<T: Serialize>(&self, encoding: Encoding, result: &T) -> bool {
        // A value without a destructor owns no further memory.
        !mem::needs_drop::<T>() || self.admits_bytes(encoding.encode(result).map_or(0, |it| it.len()))
    }

    pub(crate) fn admits_bytes(&self, bytes: usize) -> bool {
        if bytes <= SMALL_BYTES {
            return true;
        }
        let (Share { left, spent, has_refused }, bytes) = (&*self.0, signed(bytes));
        let spend = |left: i64| (left > 0).then(|| left - bytes);
        let fits = left.try_update(Ordering::Relaxed, Ordering::Relaxed, spend).is_ok();
        match fits {
            true => _ = spent.fetch_add(bytes, Ordering::Relaxed),
            false => has_refused.store(true, Ordering::Relaxed),
        }
        fits
    }
}

fn signed(bytes: usize) -> i64 {
    bytes.try_into().unwrap_or(i64::MAX)
}
