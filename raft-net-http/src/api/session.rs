//! The requests that open a session, and the headers of a write in a session.

use std::{fmt::Display, str::FromStr, time::Duration};

use actix_web::http::header::HeaderMap;
use raft_actor::{
    BatchStateMachine, Node, Sessions,
    client::WriteAnswer,
    error::SessionError,
    sessions::{ALL_ANSWER_BYTES_MAX, SessionCommand, SessionId, SessionLimits, SessionOutput},
};
use raft_actor_protocol::{
    ApiError,
    error::ErrorKind,
    requests::{LOWEST_AWAITED_HEADER, OpenSession, SEQUENCE_HEADER, SESSION_HEADER},
};

/// The maximum length of the name of a session. Every node keeps the name in memory.
const NAME_BYTES_MAX: usize = 1024;

/// The highest limits that a client can choose for its session.
#[derive(Clone, Copy)]
pub(super) struct LimitsMax(pub(super) SessionLimits);

impl Default for LimitsMax {
    fn default() -> LimitsMax {
        let limits = SessionLimits::default().with_idle_max(Duration::MAX).with_sessions_max(100_000);
        LimitsMax(limits.with_answers_max(65_536).with_answer_bytes_max(ALL_ANSWER_BYTES_MAX))
    }
}

impl LimitsMax {
    /// Divides the memory for outputs among the shards, because a client has a session in each of them.
    pub(super) fn per_shard(self, shards: u32) -> LimitsMax {
        LimitsMax(self.0.with_answer_bytes_max(self.0.answer_bytes_max / u64::from(shards.max(1))))
    }

    /// Returns the command that opens the requested session within these limits.
    pub(super) fn open_command<C>(self, request: OpenSession) -> Result<SessionCommand<C>, String> {
        let OpenSession { name, client, limits } = request;
        let (LimitsMax(max), requested) = (self, limits.unwrap_or_default());
        // This limit applies to all clients, so one of them must not lower it.
        let sessions_max: u64 = requested.sessions_max.max(SessionLimits::default().sessions_max);
        let limits: SessionLimits = requested
            .with_idle_max(requested.idle_max.min(max.idle_max))
            .with_sessions_max(sessions_max.min(max.sessions_max))
            .with_answers_max(requested.answers_max.min(max.answers_max))
            .with_answer_bytes_max(requested.answer_bytes_max.min(max.answer_bytes_max));
        match name {
            Some(name) if name.len() > NAME_BYTES_MAX => Err(format!(
                "the name of the session has {} bytes; choose one with at most {NAME_BYTES_MAX}",
                name.len()
            )),
            Some(name) => {
                // If a named session forgot writes earlier than its client expects, it would apply them
                // twice.
                let limits = limits.with_idle_max(requested.idle_max).with_answers_max(requested.answers_max);
                Ok(SessionCommand::OpenNamed { name, client, limits })
            }
            None => Ok(SessionCommand::Open(limits)),
        }
    }
}

/// The session of a write, if its headers name one.
#[derive(Clone, Copy, Debug, Default)]
pub struct SessionHeaders(Option<Numbers>);

#[derive(Clone, Copy, Debug)]
struct Numbers {
    session: SessionId,
    sequence: u64,
    lowest_awaited: u64,
    /// Whether the server has chosen `lowest_awaited`, because the header is missing.
    is_assumed: bool,
}

impl SessionHeaders {
    /// Reads the headers [`SESSION_HEADER`], [`SEQUENCE_HEADER`] and [`LOWEST_AWAITED_HEADER`].
    ///
    /// # Errors
    ///
    /// The text says which header is wrong.
    pub fn read(headers: &HeaderMap) -> Result<SessionHeaders, String> {
        let (session, sequence) = (header(headers, SESSION_HEADER)?, header(headers, SEQUENCE_HEADER)?);
        SessionHeaders::new(session, sequence, header(headers, LOWEST_AWAITED_HEADER)?)
    }

    pub(super) fn new(
        session: Option<u64>,
        sequence: Option<u64>,
        lowest_awaited: Option<u64>,
    ) -> Result<SessionHeaders, String> {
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
        let is_assumed: bool = lowest_awaited.is_none();
        let newest = SessionLimits::default().answers_max - 1;
        let lowest_awaited = lowest_awaited.unwrap_or_else(|| sequence.saturating_sub(newest));
        if lowest_awaited > sequence {
            return Err(format!("{LOWEST_AWAITED_HEADER} must not be higher than {SEQUENCE_HEADER}"));
        }
        Ok(SessionHeaders(Some(Numbers {
            session: SessionId(session),
            sequence,
            lowest_awaited,
            is_assumed,
        })))
    }

    /// This is public only for `raft-service`.
    #[doc(hidden)]
    pub fn is_in_session(self) -> bool {
        self.0.is_some()
    }

    /// Returns a command in this session, or without a session if the headers name none.
    ///
    /// Prefer [`SessionHeaders::write`]. Without [`LOWEST_AWAITED_HEADER`], a session rejects this command
    /// once the outputs of its last 1,024 writes fill it.
    pub fn command<C>(self, command: C) -> SessionCommand<C> {
        match self.0 {
            None => SessionCommand::WithoutSession(command),
            Some(Numbers { session, sequence, lowest_awaited, .. }) => {
                SessionCommand::InSession { session, sequence, lowest_awaited, command }
            }
        }
    }

    /// Submits a command in this session, or without a session if the headers name none.
    ///
    /// If the session is full and [`LOWEST_AWAITED_HEADER`] is missing, the session drops its oldest outputs.
    ///
    /// # Errors
    ///
    /// The same as [`Node::write`].
    pub async fn write<S: BatchStateMachine>(
        self,
        node: &Node<Sessions<S>>,
        command: S::Command,
    ) -> WriteAnswer<S> {
        self.write_with::<S, _>(command, |write| node.write(write)).await
    }

    /// Fails with the cause if a write has failed with `AnswerGone` because `node` can't decode its output.
    pub(super) async fn explain<S: BatchStateMachine>(
        self,
        node: &Node<Sessions<S>>,
        output: SessionOutput<S::Output>,
    ) -> Result<SessionOutput<S::Output>, ApiError> {
        let is_gone: bool = matches!(output, SessionOutput::Refused(SessionError::AnswerGone));
        if let Some(Numbers { session, sequence, .. }) = self.0.filter(|_| is_gone) {
            // Only a linearizable read is sure to include the first attempt.
            let cause = Box::pin(node.read(move |sessions| sessions.output_error(session, sequence))).await;
            if let Ok(Some(cause)) = cause {
                let message = format!("the write was applied, but the node {cause}");
                return Err(ApiError::new(ErrorKind::AnswerGone, message));
            }
        }
        Ok(output)
    }

    /// Does the same as [`SessionHeaders::write`] through `send`.
    pub(super) async fn write_with<S: BatchStateMachine, F: Future<Output = WriteAnswer<S>>>(
        self,
        command: S::Command,
        mut send: impl FnMut(SessionCommand<S::Command>) -> F,
    ) -> WriteAnswer<S> {
        let Some(mut numbers) = self.0.filter(|numbers| numbers.is_assumed) else {
            return send(self.command(command)).await;
        };
        // Commands need not implement `Clone`. If encoding fails, the node rejects the command anyway.
        let encoded = S::encode_command(&command).ok();
        let mut output = send(self.command(command)).await?;
        // A rejected attempt has no effect, and a session always accepts its lowest awaited write.
        while matches!(output, SessionOutput::Refused(SessionError::TooFarAhead))
            && numbers.lowest_awaited < numbers.sequence
            && let Some(command) = encoded.as_ref().and_then(|encoded| S::decode_command(encoded).ok())
        {
            numbers.lowest_awaited = numbers.sequence - (numbers.sequence - numbers.lowest_awaited) / 4;
            output = send(SessionHeaders(Some(numbers)).command(command)).await?;
        }
        Ok(output)
    }
}

/// Reads a header, if there is one.
pub(super) fn header<T: FromStr<Err: Display>>(headers: &HeaderMap, name: &str) -> Result<Option<T>, String> {
    // `get` would parse and allocate the name, five times for each write.
    let mut values = headers.iter().filter(|(other, _)| *other == name).map(|(_, value)| value);
    let Some(value) = values.next() else { return Ok(None) };
    if values.any(|other| other != value) {
        return Err(format!("the request has the header {name} with different values; send one"));
    }
    // A value that is not text can't be parsed either.
    let parsed = value.to_str().unwrap_or("?").trim().parse();
    parsed.map(Some).map_err(|error| format!("the header {name} is not valid: {error}"))
}
