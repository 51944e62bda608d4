//! The writes with an idempotency key.

use std::time::Duration;

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::{Admission, SKIPPED, SessionTable, decode_output, explain_output};
use crate::{
    error::SessionError,
    sessions::{
        SessionCommand, SessionId, SessionOutput,
        keys::{KeyUse, LoggedKey, receipts::Receipt},
    },
    state_machine::{BatchStateMachine, Encoding, Position},
    types::ClusterTime,
};

/// The output of a built-in command that has no other one.
pub(crate) const fn done<O>() -> SessionOutput<O> {
    SessionOutput::Opened(SessionId(0))
}

impl<O> SessionOutput<O> {
    /// The output of `Forget` for a key that would be refused. Older releases read it as [`done`].
    fn of_wait(wait: Duration) -> SessionOutput<O> {
        SessionOutput::Opened(SessionId(wait.as_millis() as u64))
    }

    pub(crate) fn as_wait(&self) -> Option<Duration> {
        let SessionOutput::Opened(SessionId(millis @ 1..)) = self else { return None };
        Some(Duration::from_millis(*millis))
    }

    /// The output of `Forget` for a key that stays although its output is retryable.
    fn of_expiry(expires: ClusterTime) -> SessionOutput<O> {
        SessionOutput::Resumed(SessionId(expires.0))
    }

    pub(crate) fn as_expiry(&self) -> Option<ClusterTime> {
        let SessionOutput::Resumed(SessionId(time)) = self else { return None };
        Some(ClusterTime(*time))
    }
}

impl SessionTable {
    pub(crate) fn admit_keyed<C, O: Serialize + DeserializeOwned>(
        &mut self,
        at: Position,
        encoding: Encoding,
        key: &LoggedKey,
        command: SessionCommand<C>,
    ) -> Admission<C, O> {
        let output = match (self.keys.earlier(at.time, key), command) {
            (Ok(None), SessionCommand::InSession { command, .. }) => {
                return Admission::Apply { command, write: None };
            }
            (Ok(None), _) => Err(SessionError::SessionExpired),
            (Ok(Some(SKIPPED)), _) => return Admission::Skipped,
            (Ok(Some(stored)), _) => decode_output(encoding, stored).map_err(output_is_gone),
            (Err(refusal), _) => Err(refusal),
        };
        Admission::Answered(output.map_or_else(SessionOutput::Refused, SessionOutput::Output))
    }

    /// Stores a key without an output. A retry renews it, because its write may be applied only now.
    pub(crate) fn claim<O>(&mut self, at: Position, key: &LoggedKey) -> SessionOutput<O> {
        if let Err(refusal) = self.keys.earlier(at.time, key) {
            return SessionOutput::Refused(refusal);
        }
        self.keys.record(at.time, key.key(), &[], u64::MAX);
        done()
    }

    /// If the key stays although its output is retryable, returns its expiry. So this build's
    /// `is_retryable` decides only the response, and never the state. Otherwise, returns the wait for room.
    pub(crate) fn forget_key<S: BatchStateMachine>(
        &mut self,
        at: Position,
        key: &KeyUse,
        expires: ClusterTime,
    ) -> SessionOutput<S::Output> {
        let is_retryable =
            |it: &Receipt<'_>| S::ENCODING.decode(it.output()).is_ok_and(|it| S::is_retryable(&it));
        let kept =
            self.keys.forget(at.time, key, expires).filter(|it| it.output() != SKIPPED && is_retryable(it));
        match kept {
            Some(receipt) => SessionOutput::of_expiry(receipt.expires()),
            None => SessionOutput::of_wait(self.keys.time_until_room(at.time, key)),
        }
    }

    pub(crate) fn applied_keyed(&mut self, at: Position, key: &KeyUse, output: &impl Serialize, budget: u64) {
        let stored: Bytes = at.encoding.encode(output).unwrap_or_else(|error| {
            output_is_gone(Some(explain_output("encode", &error)));
            Bytes::new()
        });
        self.keys.record(at.time, key, &stored, budget);
    }
}

fn output_is_gone(reason: Option<String>) -> SessionError {
    if let Some(reason) = reason {
        // The reason can quote a client's text, so it is escaped.
        tracing::warn!(?reason, "a write with a key was applied, but a retry cannot return its output");
    }
    SessionError::AnswerGone
}
