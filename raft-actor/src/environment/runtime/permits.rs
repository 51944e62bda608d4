//! Permits limit the number and the total size of requests in flight.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

mod shares;

pub(crate) use shares::Shares;

/// A pool of permits. Clones share the pool. Acquiring a permit never waits and takes no lock.
#[derive(Clone)]
pub(crate) struct Permits(Arc<Pool>);

#[derive(Default)]
struct Pool {
    count_max: AtomicU64,
    bytes_max: AtomicU64,
    /// The permits in use, packed by [`pack`].
    in_use: AtomicU64,
    refused: AtomicU64,
    /// Set if the pool is one share of a larger limit. Its numbers then describe that limit.
    shares: Option<Arc<Shares>>,
}

/// The lower bits of the word contain the number of bytes. The upper bits contain the number of permits.
const BYTES_BITS: u32 = 40;
const BYTES_MAX: u64 = (1 << BYTES_BITS) - 1;
const COUNT_MAX: u64 = (1 << (u64::BITS - BYTES_BITS)) - 1;

fn pack(count: u64, bytes: u64) -> u64 {
    count << BYTES_BITS | bytes
}

fn unpack(word: u64) -> (u64, u64) {
    (word >> BYTES_BITS, word & BYTES_MAX)
}

impl Permits {
    /// Creates a pool with at most `count_max` permits for at most `bytes_max` bytes in total. Values above
    /// 16,777,215 permits or 1 TiB have no effect.
    pub(crate) fn new(count_max: u64, bytes_max: u64) -> Permits {
        let (count_max, bytes_max) = (count_max.min(COUNT_MAX), bytes_max.min(BYTES_MAX));
        Permits(Arc::new(Pool {
            count_max: count_max.into(),
            bytes_max: bytes_max.into(),
            ..Pool::default()
        }))
    }

    /// Returns a permit for `bytes` bytes, or `None` if that would exceed a limit.
    pub(crate) fn try_acquire(&self, bytes: u64) -> Option<Permit> {
        let Pool { count_max, bytes_max, in_use, .. } = &*self.0;
        let (count_max, bytes_max) = (count_max.load(Ordering::Relaxed), bytes_max.load(Ordering::Relaxed));
        let more = |word| {
            let (count, held) = unpack(word);
            // A share can shrink below what is in use.
            (count < count_max && bytes <= bytes_max.saturating_sub(held)).then(|| word + pack(1, bytes))
        };
        // Relaxed is enough: the permits protect no other memory.
        if in_use.try_update(Ordering::Relaxed, Ordering::Relaxed, more).is_err() {
            return self.overflow(bytes);
        }
        Some(Permit { pool: self.0.clone(), bytes })
    }

    #[cold]
    fn overflow(&self, bytes: u64) -> Option<Permit> {
        if let Some(shares) = &self.0.shares {
            return shares.common.try_acquire(bytes);
        }
        self.0.refused.fetch_add(1, Ordering::Relaxed);
        None
    }

    fn usage(&self) -> (u64, u64) {
        self.0.shares.as_ref().map_or_else(|| unpack(self.0.in_use.load(Ordering::Relaxed)), |it| it.usage())
    }

    /// Returns the number of permits in use.
    pub(crate) fn in_use(&self) -> u64 {
        self.usage().0
    }

    /// Returns how often [`Permits::try_acquire`] has returned `None`, or a holder was refused later.
    pub(crate) fn refused(&self) -> u64 {
        self.0.shares.as_ref().map_or(self, |shares| &shares.common).0.refused.load(Ordering::Relaxed)
    }

    /// Returns the total size of the permits in use, in bytes.
    pub(crate) fn bytes_in_use(&self) -> u64 {
        self.usage().1
    }
}

impl fmt::Debug for Permits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Pool { count_max, bytes_max, .. } = &*self.0;
        let (count, bytes) = (self.in_use(), self.bytes_in_use());
        write!(f, "Permits({count} of {count_max:?} in use, {bytes} of {bytes_max:?} bytes)")
    }
}

/// Allows one request to be in flight. Dropping the permit returns it to the pool.
#[must_use = "dropping the permit returns it to the pool immediately"]
pub(crate) struct Permit {
    pool: Arc<Pool>,
    bytes: u64,
}

impl Permit {
    /// Adds the request to [`Permits::refused`], although it has got its permit.
    pub(crate) fn count_refusal(&self) {
        let pool: &Pool = self.pool.shares.as_ref().map_or(&self.pool, |shares| &shares.common.0);
        pool.refused.fetch_add(1, Ordering::Relaxed);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.pool.in_use.fetch_sub(pack(1, self.bytes), Ordering::Relaxed);
    }
}

impl fmt::Debug for Permit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Permit({} bytes)", self.bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn the_count_and_the_size_are_limited() {
        let permits = Permits::new(3, 100);
        let first = permits.try_acquire(60).expect("60 of 100 bytes are within the limit");
        assert!(permits.try_acquire(41).is_none(), "101 bytes exceed the limit");
        let second = permits.try_acquire(40).expect("100 of 100 bytes are within the limit");
        let third = permits.try_acquire(0).expect("three permits are within the limit");
        assert!(permits.try_acquire(0).is_none(), "four permits exceed the limit");
        assert_eq!((permits.in_use(), permits.bytes_in_use(), permits.refused()), (3, 100, 2));
        drop(first);
        assert_eq!((permits.in_use(), permits.bytes_in_use()), (2, 40));
        drop((second, third));
        assert_eq!((permits.in_use(), permits.bytes_in_use()), (0, 0));
    }

    #[test]
    fn a_permit_that_would_overflow_is_rejected() {
        let permits = Permits::new(10, u64::MAX);
        let held = permits.try_acquire(1).expect("one byte is within the limit");
        assert!(permits.try_acquire(u64::MAX).is_none());
        drop(held);
        assert_eq!((permits.in_use(), permits.bytes_in_use()), (0, 0));
    }

    #[test]
    fn limits_above_the_maximum_are_capped() {
        let permits = Permits::new(u64::MAX, u64::MAX);
        assert!(permits.try_acquire(BYTES_MAX + 1).is_none());
        let all = permits.try_acquire(BYTES_MAX).expect("the maximum size is within the limit");
        assert!(permits.try_acquire(1).is_none());
        let none = permits.try_acquire(0).expect("a permit without bytes is within the limit");
        assert_eq!((permits.in_use(), permits.bytes_in_use()), (2, BYTES_MAX));
        drop((all, none));
        assert_eq!((permits.in_use(), permits.bytes_in_use()), (0, 0));
    }

    #[test]
    fn the_limits_apply_to_all_threads_together() {
        let permits = Permits::new(3, 30);
        thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for _ in 0..20_000 {
                        let permit = permits.try_acquire(10);
                        assert!(permits.in_use() <= 3 && permits.bytes_in_use() <= 30);
                        drop(permit);
                    }
                });
            }
        });
        assert_eq!((permits.in_use(), permits.bytes_in_use()), (0, 0));
    }
}
