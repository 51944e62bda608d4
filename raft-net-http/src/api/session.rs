//! The headers of a write in a session.

use std::{fmt::Display, str::FromStr};

use actix_web::http::header::HeaderMap;
use raft_actor::sessions::{SessionCommand, SessionId, SessionLimits};
use raft_actor_protocol::requests::{LOWEST_AWAITED_HEADER, SEQUENCE_HEADER, SESSION_HEADER};

/// The session of a write, if its headers name one.
#[derive(Clone, Copy, Debug, Default)]
pub struct SessionHeaders(Option<Numbers>);

#[derive(Clone, Copy, Debug)]
struct Numbers {
    session: SessionId,
    sequence: u64,
    lowest_awaited: u64,
}

impl SessionHeaders {
    /// Reads the headers [`SESSION_HEADER`], [`SEQUENCE_HEADER`] and [`LOWEST_AWAITED_HEADER`].
    ///
    /// # Errors
    ///
    /// The text says which header is wrong.
    pub fn read(headers: &HeaderMap) -> Result<SessionHeaders, String> {
        let (session, sequence) = (header(headers, SESSION_HEADER)?, header(headers, SEQUENCE_HEADER)?);
        let lowest_awaited: Option<u64> = header(headers, LOWEST_AWAITED_HEADER)?;
        let (session, sequence): (u64, u64) = match (session, sequence, lowest_awaited) {
            (Some(session), Some(sequence), _) => (session, sequence),
            (None, None, None) => return Ok(SessionHeaders(None)),
            _ => {
                return Err(format!(
                    "a write needs either both headers, {SESSION_HEADER} and {SEQUENCE_HEADER}, or none of \
                     them"
                ));
            }
        };
        if sequence == 0 {
            return Err(format!("{SEQUENCE_HEADER} must be at least 1"));
        }
        let newest = SessionLimits::default().answers_max - 1;
        let lowest_awaited = lowest_awaited.unwrap_or_else(|| sequence.saturating_sub(newest));
        if lowest_awaited > sequence {
            return Err(format!("{LOWEST_AWAITED_HEADER} must not be higher than {SEQUENCE_HEADER}"));
        }
        Ok(SessionHeaders(Some(Numbers { session: SessionId(session), sequence, lowest_awaited })))
    }

    /// Returns a command in this session, or without a session if the headers name none.
    pub fn command<C>(self, command: C) -> SessionCommand<C> {
        match self.0 {
            None => SessionCommand::WithoutSession(command),
            Some(Numbers { session, sequence, lowest_awaited }) => {
                SessionCommand::InSession { session, sequence, lowest_awaited, command }
            }
        }
    }
}

/// Reads a header, if there is one.
pub(super) fn header<T: FromStr<Err: Display>>(headers: &HeaderMap, name: &str) -> Result<Option<T>, String> {
    let Some(value) = headers.get(name) else { return Ok(None) };
    // A value that is not text can't be parsed either.
    let parsed = value.to_str().unwrap_or("?").trim().parse();
    parsed.map(Some).map_err(|error| format!("the header {name} is not valid: {error}"))
}
