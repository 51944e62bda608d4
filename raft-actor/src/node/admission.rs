//! The checks that a command passes before the consensus actor receives it. They run on the caller's thread.

use bytes::Bytes;
use tokio::sync::oneshot;

use super::{Node, Shared};
use crate::{
    actors::messages::{ToConsensus, Waiter, WriteResult},
    error::WriteError,
    runtime::Permit,
    state_machine::{BatchStateMachine, check_decodable, encode_or_explain},
    types::Term,
};

impl<S: BatchStateMachine> Node<S> {
    /// Encodes and submits a command. The result arrives through `reply`.
    pub(crate) fn submit_with_reply(&self, command: &S::Command, reply: oneshot::Sender<WriteResult<S>>) {
        self.submit_in(None, command, reply);
    }

    /// Submits a command. With a `term`, it enters the log only while this node leads that term.
    pub(super) fn submit_in(
        &self,
        term: Option<Term>,
        command: &S::Command,
        reply: oneshot::Sender<WriteResult<S>>,
    ) {
        let since = S::since(command);
        let (command, permit) = match self.admit(command) {
            Ok(admitted) => admitted,
            // The caller may have stopped waiting. That is not an error.
            Err(error) => return drop(reply.send(Err(error))),
        };
        // In the log, a command that cannot be decoded would block all later ones.
        let write = match (check_decodable::<S>(&command), term) {
            (Ok(()), None) => ToConsensus::Write { command, since, waiter: Waiter::local(reply, permit) },
            (Ok(()), Some(term)) => {
                ToConsensus::WriteInTerm { term, command, since, waiter: Waiter::leader_task(reply, permit) }
            }
            (Err(reason), _) => {
                self.log_rejection(&reason);
                ToConsensus::Undecodable { reason, waiter: Waiter::local(reply, permit) }
            }
        };
        if let Err(
            ToConsensus::Write { waiter, .. }
            | ToConsensus::WriteInTerm { waiter, .. }
            | ToConsensus::Undecodable { waiter, .. },
        ) = self.0.consensus.send_or_return(write)
        {
            waiter.answer(Err(WriteError::Stopped));
        }
    }

    /// Encodes a command, and reserves room for it within the limits for writes in progress.
    fn admit(&self, command: &S::Command) -> Result<(Bytes, Permit), WriteError> {
        let Shared { config, write_permits, .. } = &*self.0;
        let command = encode_or_explain::<S>(command).map_err(|reason| {
            self.log_rejection(&reason);
            S::ENCODING.rejection(reason)
        })?;
        let (bytes, bytes_max) = (command.len() as u64, config.command_bytes_max);
        if bytes > bytes_max {
            return Err(WriteError::TooLarge { bytes, bytes_max });
        }
        let permit = write_permits.try_acquire(bytes).ok_or(WriteError::Overloaded)?;
        Ok((command, permit))
    }

    fn log_rejection(&self, reason: &str) {
        // The reason can quote the client's text, so it is escaped.
        tracing::warn!(node = %self.id(), ?reason, "rejected a command");
    }
}
