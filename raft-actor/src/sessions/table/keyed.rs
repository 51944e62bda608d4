//! The writes with an idempotency key, and how the session table stores the keys.

use std::io;

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::{Admission, SKIPPED, SessionTable, decode_output, explain_output};
use crate::{
    error::SessionError,
    sessions::{
        SessionCommand, SessionId, SessionOutput,
        keys::{KeyId, KeyTable, KeyUse, LoggedKey, Receipt},
    },
    state_machine::{BatchStateMachine, Encoding, Position},
    types::ClusterTime,
};

/// The version of the keys in a snapshot. They follow the sessions, where older releases accept nothing.
const FORMAT: u8 = 1;

/// Begins the record of a key. To older releases, it is an output without a session, which they refuse.
pub(super) const RECORD_PREFIX: &[u8] = b"session/\xff\xff\xff\xff\xff\xff\xff\xff";

pub(super) fn record_key(id: KeyId) -> Vec<u8> {
    [RECORD_PREFIX, &id].concat()
}

/// The output of a built-in command that has no other one.
pub(crate) const fn done<O>() -> SessionOutput<O> {
    SessionOutput::Opened(SessionId(0))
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

    /// If the key stays although its output is retryable, returns its expiry in `Resumed`. So this build's
    /// `is_retryable` decides only the response, and never the state.
    pub(crate) fn forget_key<S: BatchStateMachine>(
        &mut self,
        at: Position,
        key: &KeyUse,
        expires: ClusterTime,
    ) -> SessionOutput<S::Output> {
        let is_retryable =
            |it: &Receipt| S::ENCODING.decode(it.output()).is_ok_and(|it| S::is_retryable(&it));
        let kept =
            self.keys.forget(at.time, key, expires).filter(|it| it.output() != SKIPPED && is_retryable(it));
        kept.map_or_else(done, |receipt| SessionOutput::Resumed(SessionId(receipt.expires().0)))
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

/// Appends nothing if there are no keys, so that older releases can read the snapshot.
pub(super) fn append_keys(keys: &KeyTable, encoded: Vec<u8>) -> io::Result<Vec<u8>> {
    if keys.receipts.is_empty() {
        return Ok(encoded);
    }
    let mut encoded =
        postcard::to_extend(&(FORMAT, keys.receipts.len()), encoded).map_err(io::Error::other)?;
    for receipt in &keys.receipts {
        encoded = postcard::to_extend(&receipt.bytes().len(), encoded).map_err(io::Error::other)?;
        encoded.extend_from_slice(receipt.bytes());
    }
    Ok(encoded)
}

/// Reverses [`append_keys`].
pub(super) fn decode_keys(bytes: &[u8]) -> Option<KeyTable> {
    match bytes {
        [] => Some(KeyTable::default()),
        [FORMAT, rest @ ..] => table_of(
            postcard::take_from_bytes::<Vec<&[u8]>>(rest)
                .ok()
                .and_then(|(receipts, rest)| rest.is_empty().then_some(receipts))?,
        ),
        _ => None,
    }
}

/// Returns `None` if a receipt is too short, or if two have the same key.
pub(super) fn table_of(receipts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Option<KeyTable> {
    let mut keys = KeyTable::default();
    for bytes in receipts {
        keys.insert(Receipt::of(bytes.as_ref())?).then(|| keys.changed.clear())?;
    }
    Some(keys)
}
