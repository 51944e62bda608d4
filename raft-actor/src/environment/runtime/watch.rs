//! A value whose changes tasks can wait for. Unlike `tokio::sync::watch`, it wakes them in a fixed order.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use parking_lot::RwLock;
use tokio::sync::Notify;

/// Owns the value. Each read clones it, so put large values into an `Arc`.
#[derive(Default)]
pub(crate) struct Watch<T>(Arc<Shared<T>>);

/// Waits for the value of a [`Watch`] that another task owns.
pub(crate) struct Watcher<T>(Arc<Shared<T>>);

#[derive(Default)]
struct Shared<T> {
    value: RwLock<T>,
    is_dropped: AtomicBool,
    changed: Notify,
}

impl<T: Clone> Watch<T> {
    pub(crate) fn get(&self) -> T {
        self.0.get()
    }

    pub(crate) fn set(&self, value: T) {
        *self.0.value.write() = value;
        self.wake();
    }

    /// Makes the waiting tasks check their conditions again.
    pub(crate) fn wake(&self) {
        self.0.changed.notify_waiters();
    }

    pub(crate) async fn wait_for(&self, condition: impl Fn(&T) -> bool) {
        self.watcher().wait_for(condition).await;
    }

    pub(crate) fn watcher(&self) -> Watcher<T> {
        Watcher(self.0.clone())
    }
}

impl<T: Clone> Watcher<T> {
    /// Returns the value once it meets the condition, or `None` once the [`Watch`] is dropped.
    pub(crate) async fn wait_for(&self, condition: impl Fn(&T) -> bool) -> Option<T> {
        loop {
            // Subscribe before the checks, so that no wake-up gets lost.
            let changed = self.0.changed.notified();
            if self.0.is_dropped.load(Ordering::Acquire) {
                return None;
            }
            if let Some(value) = Some(self.0.get()).filter(&condition) {
                return Some(value);
            }
            changed.await;
        }
    }
}

impl<T: Clone> Shared<T> {
    fn get(&self) -> T {
        self.value.read().clone()
    }
}

impl<T> Drop for Watch<T> {
    fn drop(&mut self) {
        self.0.is_dropped.store(true, Ordering::Release);
        self.0.changed.notify_waiters();
    }
}
