//! What the commands with an idempotency key do to the table.

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    KeyUse, LoggedKey,
    receipts::{Found, Receipt},
    table::KeyTable,
};
use crate::{
    codec::guard::guarded,
    model::{error::SessionError, types::ClusterTime},
    state::{
        exactly_once::outcome::{Earlier, Outcome, explain_output, is_mark},
        state_machine::{BatchStateMachine, Encoding, Position},
    },
};

impl KeyTable {
    /// Fails if the key belongs to another request, or if it is new and there is no room for it.
    pub(in crate::state::exactly_once) fn earlier_output<O: Serialize + DeserializeOwned>(
        &mut self,
        now: ClusterTime,
        encoding: Encoding,
        key: &LoggedKey,
    ) -> Result<Earlier<O>, SessionError> {
        let Some(stored) = self.earlier(now, key)? else { return Ok(Earlier::None) };
        Earlier::of(encoding, stored.receipt().output()).map_err(output_is_gone)
    }

    /// Stores a key without an output. A retry renews it, because its write may be applied only now. The
    /// first claim returns its expiry, with which its sender can remove it unless a retry has renewed it.
    pub(crate) fn claim<O>(&mut self, now: ClusterTime, key: &LoggedKey) -> Outcome<O> {
        let is_first: bool = match self.earlier(now, key) {
            Ok(earlier) => earlier.is_none(),
            Err(refusal) => return Outcome::Refused(refusal),
        };
        self.record(now, key.key(), &[], u64::MAX);
        if is_first { Outcome::Expires(now.after(key.key().lifetime)) } else { Outcome::Done }
    }

    /// If the key stays although its output is retryable, returns its expiry. So this build's
    /// `is_retryable` decides only the response, and never the state. Otherwise, returns the wait for room.
    pub(crate) fn forget_retryable<S: BatchStateMachine>(
        &mut self,
        now: ClusterTime,
        key: &KeyUse,
        expires: ClusterTime,
    ) -> Outcome<S::Output> {
        let is_retryable =
            |it: &Receipt<'_>| guarded(|| Ok(S::is_retryable(&S::ENCODING.decode(it.output())?))) == Ok(true);
        let kept: Option<Found> = self.forget(now, key, expires);
        match kept.as_ref().map(Found::receipt).filter(|it| !is_mark(it.output()) && is_retryable(it)) {
            Some(receipt) => Outcome::Expires(receipt.expires()),
            None => Outcome::Wait(self.time_until_room(now, key)),
        }
    }

    pub(crate) fn applied(&mut self, at: Position, key: &KeyUse, output: &impl Serialize, budget: u64) {
        let stored: Bytes = at.encoding.encode(output).unwrap_or_else(|error| {
            output_is_gone(Some(explain_output("encode", &error)));
            Bytes::new()
        });
        self.record(at.time, key, &stored, budget);
    }
}

fn output_is_gone(reason: Option<String>) -> SessionError {
    if let Some(reason) = reason {
        // The reason can quote a client's text, so it is escaped.
        tracing::warn!(?reason, "a write with a key was applied, but a retry cannot return its output");
    }
    SessionError::AnswerGone
}
