//! Carries the output of a command to its client, through actors that don't know its type.

use std::any::Any;

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::oneshot;

use crate::{
    error::WriteError,
    state_machine::{Encoding, StateMachineError},
    types::LogId,
};

/// Log filters of released programs name this target.
const LOG_TARGET: &str = "raft_actor::actors::messages::waiter";

/// The result of a write: its log ID and output, or an error.
pub(crate) type WriteResult<O> = Result<(LogId, O), WriteError>;

pub(crate) enum Output<'a> {
    /// This node has applied the command.
    Applied(&'a mut dyn AnyOutput),
    /// The leader has sent the output of a forwarded write, for a state machine with this encoding.
    Encoded(Encoding, Bytes),
}

impl Output<'_> {
    pub(super) fn encode(self, encoding: Encoding) -> Result<Bytes, WriteError> {
        match self {
            Output::Applied(output) => output.encode(encoding).map_err(|error| lost_output("encode", &error)),
            Output::Encoded(_, bytes) => Ok(bytes),
        }
    }
}

/// An output in an `Option`, from which its receiver takes it. So an output needs no allocation.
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

/// A caller on this node that waits for a write.
pub(crate) trait Reply: Send {
    fn send(self: Box<Self>, result: WriteResult<Output<'_>>);
}

impl<O: Serialize + DeserializeOwned + Send + 'static> Reply for oneshot::Sender<WriteResult<O>> {
    fn send(self: Box<Self>, result: WriteResult<Output<'_>>) {
        let result = match result {
            Ok((id, Output::Applied(output))) => match (output as &mut dyn Any).downcast_mut() {
                Some(output) => Option::take(output).map(|output| (id, output)).ok_or(WriteError::Unknown),
                None => unreachable!("a handle has the type of its node's state machine"),
            },
            Ok((id, Output::Encoded(encoding, bytes))) => match encoding.decode(&bytes) {
                Ok(output) => Ok((id, output)),
                Err(error) => Err(lost_output("decode", &error)),
            },
            Err(error) => Err(error),
        };
        // The caller may have stopped waiting. That is not an error.
        let _ = oneshot::Sender::send(*self, result);
    }
}

/// Logs why the output of an applied write can't reach its client. The error has no field for the reason.
fn lost_output(verb: &str, error: &StateMachineError) -> WriteError {
    tracing::warn!(
        target: LOG_TARGET,
        reason = ?error.to_string(),
        "a forwarded write was applied, but this node cannot {verb} its output; if postcard does not support \
         the type, set `ENCODING` to `Encoding::MessagePack`"
    );
    WriteError::Unknown
}
