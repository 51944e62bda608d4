//! A fair semaphore for work that can hang.

use std::{sync::Arc, time::Duration};

use tokio::sync::{Mutex, MutexGuard, OwnedSemaphorePermit, Semaphore};

use super::{Runtime, timeout};

/// Limits how many tasks do some work at a time. Tasks get their slots in the order in which they ask.
pub(crate) struct Slots {
    count: usize,
    stall_max: Duration,
    /// The task at the head of the queue holds this lock.
    semaphore: Mutex<Arc<Semaphore>>,
}

/// Dropping a slot frees it.
pub(crate) struct Slot {
    _permit: OwnedSemaphorePermit,
}

impl Slots {
    /// If a task waits and no slot becomes free for `stall_max`, the slots in use no longer count.
    pub(crate) fn new(count: usize, stall_max: Duration) -> Slots {
        Slots { count, stall_max, semaphore: Mutex::new(Arc::new(Semaphore::new(count))) }
    }

    /// Returns a slot if one is free, and no task waits.
    pub(crate) fn try_acquire(&self) -> Option<Slot> {
        let semaphore: Arc<Semaphore> = self.semaphore.try_lock().ok()?.clone();
        Some(Slot { _permit: semaphore.try_acquire_owned().ok()? })
    }

    pub(crate) async fn acquire(&self, runtime: &dyn Runtime) -> Slot {
        if let Some(slot) = self.try_acquire() {
            return slot;
        }
        let mut semaphore: MutexGuard<'_, Arc<Semaphore>> = self.semaphore.lock().await;
        loop {
            match timeout(runtime, self.stall_max, semaphore.clone().acquire_owned()).await {
                Some(Ok(permit)) => return Slot { _permit: permit },
                _ => *semaphore = Arc::new(Semaphore::new(self.count)),
            }
        }
    }
}
