//! Carries the output of a command to its client, through actors that don't know its type.
//!
//! Erasing the type of a tokio channel would need a second allocation per write, so a caller waits on a slot.

use std::{
    any::Any,
    future::poll_fn,
    mem,
    sync::Arc,
    task::{Poll, Waker},
};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::oneshot;
use tracing::Span;

use crate::{
    codec::guard::discard,
    model::{error::WriteError, types::LogId},
    state::state_machine::{Encoding, StateMachineError},
};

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
    /// Creates a reply and the caller's end of it. `encoding` is that of the state machine.
    pub(crate) fn new<O: Serialize + DeserializeOwned + Send + 'static>(
        encoding: Encoding,
    ) -> (Reply, Pending<O>) {
        let slot = Arc::new(Slot { encoding, state: Mutex::new(State::Waiting(None)) });
        (Reply(Some(slot.clone())), Pending(Some(slot), write_span()))
    }

    /// Passes the result to `receive`, or drops that function if the reply is dropped.
    #[cfg(feature = "actix")]
    pub(crate) fn calling<O: Serialize + DeserializeOwned + Send + 'static>(
        encoding: Encoding,
        receive: impl FnOnce(WriteResult<O>) + Send + 'static,
    ) -> Reply {
        Reply(Some(Arc::new(Callback {
            encoding,
            receive: Mutex::new(Some(receive)),
            output: std::marker::PhantomData,
        })))
    }

    pub(super) fn applied(mut self, id: LogId, output: &mut dyn AnyOutput) {
        if let Some(slot) = &self.0 {
            slot.applied(id, output);
        }
        self.0 = None;
    }

    /// Answers with an error, or with the encoded output of a forwarded write.
    pub(crate) fn answer(mut self, result: WriteResult<Bytes>) {
        if let Some(slot) = &self.0 {
            slot.answer(result);
        }
        self.0 = None;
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
pub(crate) struct Pending<O>(Option<Arc<Slot<O>>>, Span);

/// The span lasts until the caller has the result. Its `index` leads to the span `apply` on each node.
fn write_span() -> Span {
    tracing::debug_span!("write", index = tracing::field::Empty)
}

fn record_index(span: &Span, id: LogId) {
    span.record("index", id.index.0);
}

impl<O> Pending<O> {
    pub(crate) async fn result(mut self) -> WriteResult<O> {
        let answered = poll_fn(|task| {
            let Some(slot) = &self.0 else { return Poll::Pending };
            let mut state = slot.state.lock();
            match mem::replace(&mut *state, State::Waiting(None)) {
                State::Answered(result) => Poll::Ready(result),
                _ => {
                    *state = State::Waiting(Some(task.waker().clone()));
                    Poll::Pending
                }
            }
        });
        // The output need not be `Sync`, so it must be gone before the next `await`.
        let error = {
            let result = answered.await;
            self.0 = None;
            match result {
                Ok(done) => {
                    record_index(&self.1, done.0);
                    return Ok(done);
                }
                Err(error) => error,
            }
        };
        // A rejection needs no waiting, so a caller that retries at once could starve its thread. A closed
        // channel consumes tokio's budget, and needs none of its runtime features.
        let (_, closed) = oneshot::channel::<()>();
        let _ = closed.await;
        Err(error)
    }
}

impl<O> Drop for Pending<O> {
    /// Releases the waker, which would keep the caller's task in memory.
    fn drop(&mut self) {
        if let Some(slot) = &self.0 {
            let _previous = mem::replace(&mut *slot.state.lock(), State::Waiting(None));
        }
    }
}

struct Slot<O> {
    encoding: Encoding,
    state: Mutex<State<O>>,
}

enum State<O> {
    Waiting(Option<Waker>),
    Answered(WriteResult<O>),
}

/// If the caller has left, the applier drops the output.
impl<O> Drop for Slot<O> {
    fn drop(&mut self) {
        if mem::needs_drop::<O>() {
            discard(mem::replace(&mut *self.state.lock(), State::Waiting(None)));
        }
    }
}

impl<O> Slot<O> {
    #[inline]
    fn set(&self, result: WriteResult<O>) {
        let previous = mem::replace(&mut *self.state.lock(), State::Answered(result));
        if let State::Waiting(Some(waker)) = previous {
            waker.wake();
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
        self.set(Ok((id, take(output))));
    }

    fn answer(&self, result: WriteResult<Bytes>) {
        self.set(decode(self.encoding, result));
    }

    fn abandon(&self) {
        self.answer(Err(WriteError::Unknown));
    }
}

#[cfg(feature = "actix")]
struct Callback<O, F> {
    encoding: Encoding,
    receive: Mutex<Option<F>>,
    output: std::marker::PhantomData<fn(O)>,
}

#[cfg(feature = "actix")]
impl<O, F: FnOnce(WriteResult<O>)> Callback<O, F> {
    fn call(&self, result: WriteResult<O>) {
        let receive = self.receive.lock().take();
        if let Some(receive) = receive {
            receive(result);
        }
    }
}

#[cfg(feature = "actix")]
impl<O: Serialize + DeserializeOwned + 'static, F: FnOnce(WriteResult<O>) + Send> AnySlot for Callback<O, F> {
    fn applied(&self, id: LogId, output: &mut dyn AnyOutput) {
        self.call(Ok((id, take(output))));
    }

    fn answer(&self, result: WriteResult<Bytes>) {
        self.call(decode(self.encoding, result));
    }

    fn abandon(&self) {}
}

#[inline]
fn take<O: 'static>(output: &mut dyn AnyOutput) -> O {
    let output = (output as &mut dyn Any).downcast_mut().and_then(Option::take);
    output.expect("a handle has the type of its node's state machine")
}

fn decode<O: Serialize + DeserializeOwned>(encoding: Encoding, result: WriteResult<Bytes>) -> WriteResult<O> {
    let (id, bytes) = result?;
    Ok((id, encoding.decode(&bytes).map_err(|error| lost_output("decode", &error))?))
}

/// Logs why the output of an applied write can't reach its client. The error has no field for the reason.
pub(super) fn lost_output(verb: &str, error: &StateMachineError) -> WriteError {
    tracing::warn!(
        reason = ?error.to_string(),
        "a forwarded write was applied, but this node cannot {verb} its output; if postcard does not support \
         the type, set `ENCODING` to `Encoding::MessagePack`"
    );
    WriteError::Unknown
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, future::join};

    use super::*;

    #[tokio::test]
    async fn the_outcome_is_unknown_if_the_reply_is_dropped() {
        let (reply, pending) = Reply::new::<u8>(Encoding::Postcard);
        assert_eq!(join(pending.result(), async { drop(reply) }).await.0, Err(WriteError::Unknown));
    }

    #[tokio::test]
    async fn the_outcome_is_unknown_if_decoding_the_output_panics() {
        #[derive(Serialize)]
        struct Panics(std::cell::Cell<u8>);

        impl<'de> serde::Deserialize<'de> for Panics {
            fn deserialize<D: serde::Deserializer<'de>>(_: D) -> Result<Panics, D::Error> {
                panic!("the application has a bug")
            }
        }

        let (reply, pending) = Reply::new::<Panics>(Encoding::Postcard);
        reply.answer(Ok((LogId::ZERO, Bytes::new())));
        let result = pending.result();
        let _: &dyn Sync = &result;
        assert_eq!(result.now_or_never().unwrap().err(), Some(WriteError::Unknown));
    }

    #[tokio::test]
    async fn a_caller_that_retries_rejected_writes_lets_other_tasks_run() {
        let retries = async {
            for _ in 0..1000 {
                let (reply, pending) = Reply::new::<u8>(Encoding::Postcard);
                reply.answer(Err(WriteError::Overloaded));
                assert_eq!(pending.result().await, Err(WriteError::Overloaded));
            }
        };
        assert_eq!(retries.now_or_never(), None);
    }
}
