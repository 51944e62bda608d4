//! The sessions as an export shows them.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Owner, Session, SessionId, SessionLimits, SessionTable};
use crate::types::{ClusterTime, LogIndex};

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
