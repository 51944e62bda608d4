//! The sessions and the idempotency keys as an export shows them.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Owner, Session, SessionId, SessionLimits, SessionTable};
use crate::{
    model::types::{ClusterTime, LogIndex},
    state::exactly_once::keys::{receipts::Receipt, table::KeyTable},
};

/// A session without its outputs. Exports contain the names of the fields.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the type is no part of the stable API")]
pub struct SavedSession {
    pub id: u64,
    pub name: Option<String>,
    client: Option<u64>,
    limits: SessionLimits,
    last_use: LogIndex,
    expires: ClusterTime,
    pub forgotten_below: u64,
}

/// Returns each session with the encoded outputs of its writes. An output that is gone is empty.
pub fn saved_sessions(table: &SessionTable) -> impl Iterator<Item = (SavedSession, &BTreeMap<u64, Bytes>)> {
    table.sessions.iter().map(|(id, session)| {
        let Session { limits, last_use, expires, forgotten_below, .. } = *session;
        let (name, client) = session.owner.as_ref().map(|it| (it.name.clone(), it.client)).unzip();
        (
            SavedSession { id: id.0, name, client, limits, last_use, expires, forgotten_below },
            &session.answers,
        )
    })
}

/// Reverses [`saved_sessions`]. Returns `None` if the sessions are inconsistent.
pub fn session_table(sessions: Vec<(SavedSession, BTreeMap<u64, Bytes>)>) -> Option<SessionTable> {
    let sessions = sessions.into_iter().map(|(saved, answers)| {
        let SavedSession { id, name, client, limits, last_use, expires, forgotten_below } = saved;
        let owner = name.map(|name| Owner { name, client: client.unwrap_or_default() });
        let session = Session { limits, owner, last_use, expires, forgotten_below, ..Session::default() };
        (SessionId(id), session, answers)
    });
    SessionTable::with(sessions.collect())
}

/// An idempotency key without its output. Exports contain the names of the fields.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SavedKey {
    /// The hashes of the key, the user and the request, as 64 hexadecimal digits.
    hashes: String,
    expires: ClusterTime,
}

const TIME_BYTES: usize = size_of::<ClusterTime>();

impl SavedKey {
    /// Returns the form in which [`with_keys`] takes a key, or `None` if the hashes are malformed.
    pub fn with_output(&self, output: &[u8]) -> Option<Vec<u8>> {
        let digits: Vec<u32> = self.hashes.chars().map(|it| it.to_digit(16)).collect::<Option<_>>()?;
        let hashes = digits.as_chunks().0.iter().map(|[high, low]| (high << 4 | low) as u8);
        let bytes = self.expires.0.to_be_bytes().into_iter().chain(hashes).chain(output.iter().copied());
        (digits.len() == 2 * (Receipt::OUTPUT_START - TIME_BYTES)).then(|| bytes.collect())
    }
}

/// Returns each key with its encoded output. An output that is gone is empty.
pub fn saved_keys(table: &SessionTable) -> impl ExactSizeIterator<Item = (SavedKey, &[u8])> {
    Vec::from_iter(table.keys.chunks.iter()).into_iter().map(|receipt| {
        let halves = receipt.bytes()[TIME_BYTES..Receipt::OUTPUT_START].as_chunks().0;
        let [high, low] = [halves[0], halves[1]].map(u128::from_be_bytes);
        (SavedKey { hashes: format!("{high:032x}{low:032x}"), expires: receipt.expires() }, receipt.output())
    })
}

/// Replaces the keys of a table. Returns `None` if one is there twice.
pub fn with_keys(table: SessionTable, keys: Vec<Vec<u8>>) -> Option<SessionTable> {
    Some(SessionTable { keys: KeyTable::of(keys)?, ..table })
}
