//! One limit for several groups, of which none can starve the others.

use std::sync::{Arc, Weak, atomic::Ordering};

use parking_lot::{Mutex, MutexGuard};

use super::{BYTES_MAX, COUNT_MAX, Permits, Pool, unpack};
use crate::model::types::GroupId;

/// All groups compete for the whole limit. On top of it, each group has a share of its own. Together, the
/// shares are half as large as the limit, unless they need more room for one large permit each.
pub(crate) struct Shares {
    pub(super) common: Permits,
    reserved_count: u64,
    reserved_bytes: u64,
    largest: u64,
    users: Mutex<Vec<User>>,
}

struct User {
    /// `None` after the group was removed. Its permits still count.
    group: Option<GroupId>,
    pool: Weak<Pool>,
}

impl Shares {
    /// Each share has room for a permit of `largest` bytes.
    pub(crate) fn new(count_max: u64, bytes_max: u64, largest: u64) -> Arc<Shares> {
        Arc::new(Shares {
            common: Permits::new(count_max, bytes_max),
            reserved_count: count_max.min(COUNT_MAX) / 2,
            reserved_bytes: bytes_max.min(BYTES_MAX) / 2,
            largest: largest.min(BYTES_MAX),
            users: Mutex::default(),
        })
    }

    /// Returns the permits of another group. The shares of the others shrink, but their permits stay valid.
    pub(crate) fn add(self: &Arc<Self>, group: GroupId) -> Permits {
        let pool: Arc<Pool> = Arc::new(Pool { shares: Some(self.clone()), ..Pool::default() });
        self.replace(group, Some(&pool));
        Permits(pool)
    }

    /// Divides the share of a group among the others.
    pub(crate) fn remove(&self, group: GroupId) {
        self.replace(group, None);
    }

    fn replace(&self, group: GroupId, pool: Option<&Arc<Pool>>) {
        let mut users: MutexGuard<'_, Vec<User>> = self.users.lock();
        users.retain(|user| user.pool.strong_count() > 0);
        users.iter_mut().filter(|user| user.group == Some(group)).for_each(|user| user.group = None);
        users.extend(pool.map(|pool| User { group: Some(group), pool: Arc::downgrade(pool) }));
        let groups: u64 = users.iter().filter(|user| user.group.is_some()).count() as u64;
        for user in users.iter() {
            let Some(pool) = user.pool.upgrade() else { continue };
            let (count, bytes): (u64, u64) = match user.group {
                Some(_) => (self.reserved_count / groups, (self.reserved_bytes / groups).max(self.largest)),
                None => (0, 0),
            };
            pool.count_max.store(count, Ordering::Relaxed);
            pool.bytes_max.store(bytes, Ordering::Relaxed);
        }
    }

    /// Returns the number and the size of the permits of all users.
    pub(super) fn usage(&self) -> (u64, u64) {
        let pools: Vec<Arc<Pool>> = self.users.lock().iter().filter_map(|user| user.pool.upgrade()).collect();
        let usages = pools.iter().map(|pool| unpack(pool.in_use.load(Ordering::Relaxed)));
        usages.fold(self.common.usage(), |sum, (count, bytes)| (sum.0 + count, sum.1 + bytes))
    }
}
