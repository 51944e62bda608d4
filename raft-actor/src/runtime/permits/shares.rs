//! One limit for several users, of which none can starve the others.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak, atomic::Ordering};

use super::{BYTES_MAX, COUNT_MAX, Permits, Pool, unpack};

/// Half of the limit is divided into equal shares. A user that has exhausted its share competes for the other
/// half.
pub(crate) struct Shares {
    pub(super) common: Permits,
    reserved_count: u64,
    reserved_bytes: u64,
    users: Mutex<Vec<Weak<Pool>>>,
}

impl Shares {
    /// The common part has room for a permit of `largest` bytes, even if that is more than half.
    pub(crate) fn new(count_max: u64, bytes_max: u64, largest: u64) -> Arc<Shares> {
        let (count_max, bytes_max): (u64, u64) = (count_max.min(COUNT_MAX), bytes_max.min(BYTES_MAX));
        let reserved_count: u64 = count_max / 2;
        let reserved_bytes: u64 = (bytes_max / 2).min(bytes_max.saturating_sub(largest));
        let common: Permits = Permits::new(count_max - reserved_count, bytes_max - reserved_bytes);
        Arc::new(Shares { common, reserved_count, reserved_bytes, users: Mutex::default() })
    }

    /// Returns the permits of another user. The shares of the others shrink, but their permits stay valid.
    pub(crate) fn add(self: &Arc<Self>) -> Permits {
        let pool: Arc<Pool> = Arc::new(Pool { shares: Some(self.clone()), ..Pool::default() });
        let mut users: MutexGuard<'_, Vec<Weak<Pool>>> = self.users();
        users.retain(|user| user.strong_count() > 0);
        users.push(Arc::downgrade(&pool));
        for user in users.iter().filter_map(Weak::upgrade) {
            user.count_max.store(self.reserved_count / users.len() as u64, Ordering::Relaxed);
            user.bytes_max.store(self.reserved_bytes / users.len() as u64, Ordering::Relaxed);
        }
        Permits(pool)
    }

    /// Returns the number and the size of the permits of all users.
    pub(super) fn usage(&self) -> (u64, u64) {
        let pools: Vec<Arc<Pool>> = self.users().iter().filter_map(Weak::upgrade).collect();
        let usages = pools.iter().map(|pool| unpack(pool.in_use.load(Ordering::Relaxed)));
        usages.fold(self.common.usage(), |sum, (count, bytes)| (sum.0 + count, sum.1 + bytes))
    }

    fn users(&self) -> MutexGuard<'_, Vec<Weak<Pool>>> {
        // Only our own code runs under this lock, so the list is valid even if the lock is poisoned.
        self.users.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
