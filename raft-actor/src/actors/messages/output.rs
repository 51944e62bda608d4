//! Carries the output of a command to its client, through actors that don't know its type.
//!
//! A channel of tokio would need a box to lose its type. A slot needs only one allocation per write.

use std::{
    any::Any,
    future::poll_fn,
    mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Poll, Waker},
};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    error::WriteError,
    state_machine::{Encoding, StateMachineError},
    types::LogId,
};

/// Log filters of released programs name this target.
const LOG_TARGET: &str = "raft_actor::actors::messages::waiter";

/// The result of a write: its log ID and output, or an error.
pub(crate) type WriteResult<O> = Result<(LogId, O), WriteError>;

/// An output in an `Option`, from which its receiver takes it.
pub(crate) trait AnyOutput: Any {
    fn encode(&self, encoding: Encoding) -> Result<Bytes, StateMachineError>;
}

impl<O: Serialize + 'static> AnyOutput for Option<O> {
    fn encode(&self, encoding: Encoding) -> Result<Bytes, StateMachineError> {
        match self {
            Some(output) => encoding.encode(output),
            None => Err("the command has no output".into()),
        }
    }
}

/// Answers a caller on this node. If it is dropped instead, the outcome is unknown.
pub(crate) struct Reply(Option<Arc<dyn AnySlot>>);

impl Reply {
    /// Also returns the future of the result. `encoding` is that of the state machine.
    pub(crate) fn new<O: Serialize + DeserializeOwned + Send + 'static>(
        encoding: Encoding,
    ) -> (Reply, Pending<O>) {
        let slot = Arc::new(Slot { encoding, state: Mutex::new(State::Waiting(None)) });
        (Reply(Some(slot.clone())), Pending(Some(slot)))
    }

    /// Passes the result to `receive`, or drops that function if the reply is dropped.
    #[cfg(feature = "actix")]
    pub(crate) fn calling<O: Serialize + DeserializeOwned + Send + 'static>(
        encoding: Encoding,
        receive: impl FnOnce(WriteResult<O>) + Send + 'static,
    ) -> Reply {
        Reply(Some(Arc::new(Slot { encoding, state: Mutex::new(State::Calling(Box::new(receive))) })))
    }

    pub(super) fn applied(mut self, id: LogId, output: &mut dyn AnyOutput) {
        if let Some(slot) = self.0.take() {
            slot.applied(id, output);
        }
    }

    /// Answers with an error, or with the encoded output of a forwarded write.
    pub(crate) fn answer(mut self, result: WriteResult<Bytes>) {
        if let Some(slot) = self.0.take() {
            slot.answer(result);
        }
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        if let Some(slot) = self.0.take() {
            slot.abandon();
        }
    }
}

/// The caller's end of a [`Reply`].
pub(crate) struct Pending<O>(Option<Arc<Slot<O>>>);

impl<O> Pending<O> {
    pub(crate) async fn result(mut self) -> WriteResult<O> {
        let result = poll_fn(|task| {
            let Some(slot) = &self.0 else { return Poll::Pending };
            let mut state = slot.lock();
            match mem::replace(&mut *state, State::Waiting(None)) {
                State::Answered(result) => Poll::Ready(result),
                _ => {
                    *state = State::Waiting(Some(task.waker().clone()));
                    Poll::Pending
                }
            }
        })
        .await;
        self.0 = None;
        // A rejection needs no waiting, so a caller that retries at once could starve its thread.
        #[cfg(any(feature = "actix", feature = "tokio"))]
        if result.is_err() {
            tokio::task::coop::consume_budget().await;
        }
        result
    }
}

impl<O> Drop for Pending<O> {
    /// A caller that has stopped waiting must not be woken.
    fn drop(&mut self) {
        if let Some(slot) = &self.0 {
            let _previous = mem::replace(&mut *slot.lock(), State::Waiting(None));
        }
    }
}

struct Slot<O> {
    encoding: Encoding,
    state: Mutex<State<O>>,
}

enum State<O> {
    Waiting(Option<Waker>),
    #[cfg(feature = "actix")]
    Calling(Box<dyn FnOnce(WriteResult<O>) + Send>),
    Answered(WriteResult<O>),
}

impl<O> Slot<O> {
    #[inline]
    fn lock(&self) -> MutexGuard<'_, State<O>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    #[inline]
    fn set(&self, result: WriteResult<O>) {
        let previous = mem::replace(&mut *self.lock(), State::Answered(result));
        match previous {
            State::Waiting(Some(waker)) => waker.wake(),
            #[cfg(feature = "actix")]
            State::Calling(receive) => self.call(receive),
            _ => {}
        }
    }

    #[cfg(feature = "actix")]
    #[inline(never)]
    fn call(&self, receive: Box<dyn FnOnce(WriteResult<O>) + Send>) {
        let state = mem::replace(&mut *self.lock(), State::Waiting(None));
        if let State::Answered(result) = state {
            receive(result);
        }
    }
}

trait AnySlot: Send + Sync {
    fn applied(&self, id: LogId, output: &mut dyn AnyOutput);
    fn answer(&self, result: WriteResult<Bytes>);
    fn abandon(&self);
}

impl<O: Serialize + DeserializeOwned + Send + 'static> AnySlot for Slot<O> {
    fn applied(&self, id: LogId, output: &mut dyn AnyOutput) {
        let output = (output as &mut dyn Any).downcast_mut().and_then(Option::take);
        self.set(Ok((id, output.expect("a handle has the type of its node's state machine"))));
    }

    fn answer(&self, result: WriteResult<Bytes>) {
        self.set(result.and_then(|(id, bytes)| match self.encoding.decode(&bytes) {
            Ok(output) => Ok((id, output)),
            Err(error) => Err(lost_output("decode", &error)),
        }));
    }

    fn abandon(&self) {
        if matches!(*self.lock(), State::Waiting(_)) {
            self.answer(Err(WriteError::Unknown));
        }
    }
}

/// Logs why the output of an applied write can't reach its client. The error has no field for the reason.
pub(super) fn lost_output(verb: &str, error: &StateMachineError) -> WriteError {
    tracing::warn!(
        target: LOG_TARGET,
        reason = ?error.to_string(),
        "a forwarded write was applied, but this node cannot {verb} its output; if postcard does not support \
         the type, set `ENCODING` to `Encoding::MessagePack`"
    );
    WriteError::Unknown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_outcome_is_unknown_if_the_reply_is_dropped() {
        let (reply, pending) = Reply::new::<u8>(Encoding::Postcard);
        tokio::spawn(async { drop(reply) });
        assert_eq!(pending.result().await, Err(WriteError::Unknown));
    }

    #[tokio::test]
    async fn a_caller_that_retries_rejected_writes_lets_other_tasks_run() {
        let other = tokio::spawn(async {});
        for _ in 0..1000 {
            let (reply, pending) = Reply::new::<u8>(Encoding::Postcard);
            reply.answer(Err(WriteError::Overloaded));
            assert_eq!(pending.result().await, Err(WriteError::Overloaded));
        }
        assert!(other.is_finished());
    }
}
