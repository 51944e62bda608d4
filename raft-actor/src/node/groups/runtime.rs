//! The runtime of a group, which adds the group to all log messages.

use tracing::{Instrument, Span};

use crate::{
    environment::runtime::{Affinity, BlockingWork, BoxFuture, Runtime, SharedRuntime, Timer},
    model::types::{GroupId, Time, Unsupported},
};

pub(super) struct GroupRuntime {
    runtime: SharedRuntime,
    span: Span,
}

impl GroupRuntime {
    pub(super) fn new(runtime: SharedRuntime, group: GroupId) -> GroupRuntime {
        GroupRuntime { runtime, span: tracing::error_span!("group", id = group.0) }
    }
}

impl Runtime for GroupRuntime {
    fn spawn(&self, name: &'static str, place: Affinity, task: BoxFuture<'static, ()>) {
        let task = if self.span.is_disabled() { task } else { Box::pin(task.instrument(self.span.clone())) };
        self.runtime.spawn(name, place, task);
    }

    fn spawn_apart(&self, name: &'static str, task: BoxFuture<'static, ()>) -> Result<(), Unsupported> {
        self.runtime.spawn_apart(name, Box::pin(task.instrument(self.span.clone())))
    }

    fn blocking(&self, name: &'static str, work: BlockingWork) -> BoxFuture<'static, ()> {
        let span = self.span.clone();
        self.runtime.blocking(name, Box::new(move || span.in_scope(work)))
    }

    fn now(&self) -> Time {
        self.runtime.now()
    }

    fn unix_time(&self) -> std::time::Duration {
        self.runtime.unix_time()
    }

    fn timer(&self) -> Box<dyn Timer> {
        self.runtime.timer()
    }

    fn random(&self) -> u64 {
        self.runtime.random()
    }

    fn coalesce(&self) -> bool {
        self.runtime.coalesce()
    }
}
