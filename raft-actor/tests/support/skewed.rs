//! A machine whose wall clock can step.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
    time::Duration,
};

use raft_actor::{
    Unsupported,
    runtime::{Affinity, BlockingWork, BoxFuture, Runtime, SharedRuntime, Timer},
    types::Time,
};

/// Adds milliseconds to the wall clock of a machine.
pub(crate) struct Skewed(pub(crate) SharedRuntime, pub(crate) Arc<AtomicI64>);

impl Runtime for Skewed {
    fn spawn(&self, name: &'static str, place: Affinity, task: BoxFuture<'static, ()>) {
        self.0.spawn(name, place, task);
    }

    fn blocking(&self, name: &'static str, work: BlockingWork) -> BoxFuture<'static, ()> {
        self.0.blocking(name, work)
    }

    fn now(&self) -> Time {
        self.0.now()
    }

    fn unix_time(&self) -> Duration {
        Duration::from_millis((self.0.unix_time().as_millis() as i64 + self.1.load(Relaxed)) as u64)
    }

    fn timer(&self) -> Box<dyn Timer> {
        self.0.timer()
    }

    fn random(&self) -> u64 {
        self.0.random()
    }

    fn spawn_apart(&self, name: &'static str, task: BoxFuture<'static, ()>) -> Result<(), Unsupported> {
        self.spawn(name, Affinity::Any, task);
        Err(Unsupported)
    }
}
