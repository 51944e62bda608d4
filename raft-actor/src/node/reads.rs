//! Runs the functions of callers on the state, which has no type here.

use std::{
    any::{Any, type_name_of_val},
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::atomic::Ordering,
};

use tokio::sync::oneshot;

use super::{Consistency, Node, Shared};
use crate::{
    actors::messages::{Read, Reader, ToApplier, ToConsensus, Veto},
    environment::runtime::mailbox::Addr,
    model::{error::ReadError, types::ClusterTime},
    state::state_machine::BatchStateMachine,
};

impl<S: BatchStateMachine> Node<S> {
    /// A read of the framework or of a leader task. It bypasses the queue of the clients, so its waiting time
    /// never causes a refusal.
    pub(crate) async fn read_any<R: Send + 'static>(
        &self,
        consistency: Consistency,
        look: impl FnOnce(&dyn Any) -> R + Send + 'static,
    ) -> Result<R, ReadError> {
        let reader = Reader { name: type_name_of_val(&look), is_refusable: false, takes_view: false };
        self.submit_read(consistency, reader, |state, _| look(state)).await
    }

    /// Describes a read of a client.
    pub(crate) fn client(&self, name: &'static str) -> Reader {
        Reader { name, is_refusable: self.0.machine_type.has_clients, takes_view: false }
    }

    /// Does the same as [`Node::read_with_time`]. But if the state machine has views, `look` gets one instead
    /// of the state machine, and runs beside the commands. This is public only for our other crates.
    #[doc(hidden)]
    pub fn read_beside<R: Send + 'static>(
        &self,
        consistency: Consistency,
        name: &'static str,
        look: impl FnOnce(&dyn Any, ClusterTime) -> R + Send + 'static,
    ) -> impl Future<Output = Result<R, ReadError>> {
        self.submit_read(consistency, Reader { takes_view: true, ..self.client(name) }, look)
    }

    /// Does the same for a linearizable read of an operator, whose waiting time never causes a refusal. This
    /// is public only for our other crates.
    #[doc(hidden)]
    pub fn read_for_operator<R: Send + 'static>(
        &self,
        name: &'static str,
        look: impl FnOnce(&dyn Any) -> R + Send + 'static,
    ) -> impl Future<Output = Result<R, ReadError>> {
        let reader = Reader { name, is_refusable: false, takes_view: true };
        self.submit_read(Consistency::Linearizable, reader, |seen, _| look(seen))
    }

    pub(crate) async fn submit_read<R: Send + 'static>(
        &self,
        consistency: Consistency,
        reader: Reader,
        look: impl FnOnce(&dyn Any, ClusterTime) -> R + Send + 'static,
    ) -> Result<R, ReadError> {
        let permit = self.0.read_permits.try_acquire(0).ok_or(ReadError::Overloaded)?;
        let (reply, result) = oneshot::channel();
        self.0.consensus.send(ToConsensus::Read(Read::new(consistency, reader, look, reply, permit)));
        match result.await.unwrap_or(Err(ReadError::Stopped))? {
            Ok(seen) => Ok(seen),
            Err(panic) => resume_unwind(panic),
        }
    }

    /// See [`Node::wait_for`].
    pub(crate) async fn wait_for_any<R: Send + 'static>(
        &self,
        mut look: impl FnMut(&dyn Any) -> Option<R> + Send + 'static,
    ) -> Result<R, ReadError> {
        let Shared { applier, condition_permits, next_condition, .. } = &*self.0;
        let permit = condition_permits.try_acquire(0).ok_or(ReadError::Overloaded)?;
        let (reply, result) = oneshot::channel();
        let mut caller = Some((reply, permit));
        let condition = move |state: &dyn Any, veto: Veto<'_>| {
            if caller.as_ref().is_none_or(|(reply, _)| reply.is_closed()) {
                return false;
            }
            // A panic of the caller's closure belongs to the caller.
            let seen = catch_unwind(AssertUnwindSafe(|| look(state))).transpose();
            if let Some(seen) = seen
                && veto().is_none()
                && let Some((reply, permit)) = caller.take()
            {
                drop(permit);
                // The caller may have stopped waiting. That is not an error.
                let _ = reply.send(seen);
            }
            caller.is_some()
        };
        let id = next_condition.fetch_add(1, Ordering::Relaxed);
        applier.send(ToApplier::WaitFor { id, condition: Box::new(condition) });
        let mut waiting = Waiting { id, result, applier };
        match (&mut waiting.result).await.map_err(|_| ReadError::Stopped)? {
            Ok(seen) => Ok(seen),
            Err(panic) => resume_unwind(panic),
        }
    }

    /// A local read that can take a snapshot. `look` must neither panic nor change the replicated state.
    /// Returns `None` if the node has stopped.
    pub(crate) async fn inspect<R: Send + 'static>(
        &self,
        look: impl FnOnce(&mut dyn Any) -> R + Send + 'static,
    ) -> Option<R> {
        let (reply, result) = oneshot::channel();
        self.0.applier.send(ToApplier::Inspect(Box::new(move |state| {
            if !reply.is_closed() {
                // The caller may have stopped waiting. That is not an error.
                let _ = reply.send(look(state));
            }
        })));
        result.await.ok()
    }
}

/// A call of [`Node::wait_for`]. If it is dropped, the applier drops its function.
struct Waiting<'a, R> {
    id: u64,
    result: oneshot::Receiver<R>,
    applier: &'a Addr<ToApplier>,
}

impl<R> Drop for Waiting<'_, R> {
    fn drop(&mut self) {
        // If the applier has not called the function yet, it drops it because the channel is closed.
        self.result.close();
        self.applier.send(ToApplier::StopWaiting { id: self.id });
    }
}
