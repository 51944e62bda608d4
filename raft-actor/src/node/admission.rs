//! The checks that a command passes before the consensus actor receives it. They run on the caller's thread.

use bytes::Bytes;

use super::{Node, Shared};
use crate::{
    actors::messages::{Pending, Reply, ToConsensus, Waiter},
    environment::runtime::Permit,
    model::{
        error::WriteError,
        types::{NodeId, Term},
    },
    state::state_machine::{
        BatchStateMachine, StateMachineError, check_encoded, explain_decoding, explain_encoding,
    },
};

/// Fails if the state machine can't decode a command, or decodes another one.
type Check<'a> = &'a dyn Fn(&Bytes) -> Result<(), StateMachineError>;

impl<S: BatchStateMachine> Node<S> {
    /// Returns the node to which this one passes its writes. This is public only for `raft-net-http`.
    #[doc(hidden)]
    pub fn last_known_leader(&self) -> Option<NodeId> {
        self.0.turns.leader.get()
    }

    /// Encodes and submits a command. With a `term`, it enters the log only while this node leads that term.
    ///
    /// This drops the command, so that it takes no memory while the caller waits for the result.
    pub(crate) fn submit(&self, term: Option<Term>, command: S::Command) -> Pending<S::Output> {
        let check = |encoded: &Bytes| check_encoded::<S>(&command, encoded);
        self.submit_checked(term, S::since(&command), S::encode_command(&command), &check)
    }

    #[inline]
    pub(crate) fn submit_encoded(
        &self,
        term: Option<Term>,
        since: u32,
        command: Result<Bytes, StateMachineError>,
    ) -> Pending<S::Output> {
        self.submit_checked(term, since, command, &self.0.machine_type.check_command)
    }

    pub(crate) fn submit_checked(
        &self,
        term: Option<Term>,
        since: u32,
        command: Result<Bytes, StateMachineError>,
        check: Check<'_>,
    ) -> Pending<S::Output> {
        let (reply, pending) = Reply::new(S::ENCODING);
        self.0.submit(term, since, command, check, reply);
        pending
    }

    /// Submits a command that the caller has decoded from these bytes, so they need no check.
    pub(crate) fn submit_decodable(
        &self,
        since: u32,
        command: Result<Bytes, StateMachineError>,
    ) -> Pending<S::Output> {
        self.submit_checked(None, since, command, &|_| Ok(()))
    }

    /// Encodes and submits a command, and passes the result to `receive`.
    #[cfg(feature = "actix")]
    pub(crate) fn submit_calling(
        &self,
        command: &S::Command,
        receive: impl FnOnce(Result<(crate::model::types::LogId, S::Output), WriteError>) + Send + 'static,
    ) {
        self.0.submit(
            None,
            S::since(command),
            S::encode_command(command),
            &|encoded| check_encoded::<S>(command, encoded),
            Reply::calling(S::ENCODING, receive),
        );
    }
}

impl Shared {
    fn submit(
        &self,
        term: Option<Term>,
        since: u32,
        command: Result<Bytes, StateMachineError>,
        check: Check<'_>,
        reply: Reply,
    ) {
        let (command, permit) = match self.admit(command) {
            Ok(admitted) => admitted,
            Err(error) => return reply.answer(Err(error)),
        };
        // In the log, a command that cannot be decoded would block all later ones.
        let write = match (check(&command), term) {
            (Ok(()), None) => ToConsensus::Write { command, since, waiter: Waiter::local(reply, permit) },
            (Ok(()), Some(term)) => {
                ToConsensus::WriteInTerm { term, command, since, waiter: Waiter::leader_task(reply, permit) }
            }
            (Err(error), _) => {
                let reason = explain_decoding(error);
                self.log_rejection(&reason);
                ToConsensus::Undecodable { reason, waiter: Waiter::local(reply, permit) }
            }
        };
        if let Err(
            ToConsensus::Write { waiter, .. }
            | ToConsensus::WriteInTerm { waiter, .. }
            | ToConsensus::Undecodable { waiter, .. },
        ) = self.consensus.send_or_return(write)
        {
            waiter.answer(Err(WriteError::Stopped));
        }
    }

    /// Reserves room for an encoded command within the limits for writes in progress.
    #[inline(always)]
    fn admit(&self, command: Result<Bytes, StateMachineError>) -> Result<(Bytes, Permit), WriteError> {
        let Shared { config, write_permits, .. } = self;
        let command = command.map_err(|error| {
            let reason = explain_encoding(error);
            self.log_rejection(&reason);
            self.machine_type.encoding.rejection(reason)
        })?;
        let (bytes, bytes_max) = (command.len() as u64, config.command_bytes_max);
        // A correction has both the old and the new value of a row that a command has written.
        let is_correction = || (self.machine_type.is_correction)(&command) && bytes / 3 < bytes_max;
        if bytes > bytes_max && !is_correction() {
            return Err(WriteError::TooLarge { bytes, bytes_max });
        }
        let permit = write_permits.try_acquire(bytes).ok_or(WriteError::Overloaded)?;
        Ok((command, permit))
    }

    fn log_rejection(&self, reason: &str) {
        // The reason can quote the client's text, so it is escaped.
        tracing::warn!(node = %self.id, ?reason, "rejected a command");
    }
}
