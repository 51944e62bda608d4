//! What an entry can ask of a state machine with sessions, and what its client gets.

use std::{convert::Infallible, fmt, time::Duration};

use serde::{Deserialize, Serialize};

use super::keys::{KeyUse, LoggedKey};
use crate::{
    model::{error::SessionError, types::ClusterTime},
    state::state_machine::Correction,
};

/// The id of a session: the log index of the entry that opened it. So no two sessions have the same id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SessionId(pub u64);

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The limits of a session, set when it is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SessionLimits {
    /// How long the session stays open if it is not used. Only the time counts in which the cluster has a
    /// leader. Default: 7 days.
    pub idle_max: Duration,
    /// Maximum number of sessions in the whole cluster. If this limit is reached, opening a session ends
    /// another one, or fails if all sessions are in use. Nodes [allow an eighth more](crate::sessions) for
    /// a while. Default: 10,000. 0 counts as 1.
    pub sessions_max: u64,
    /// Maximum number of outputs that the session keeps. If the client still waits for all of them, the
    /// session accepts only the oldest write in flight. Default: 1,024. 0 counts as 1.
    pub answers_max: u64,
    /// Maximum size of the encoded outputs that the session keeps, in bytes. If the client still waits for
    /// all of them, the session accepts only the oldest write in flight. A single larger output is not kept.
    /// With MessagePack, a full session drops its oldest outputs instead. Default: 1 MiB.
    pub answer_bytes_max: u64,
}

impl Default for SessionLimits {
    fn default() -> SessionLimits {
        SessionLimits {
            idle_max: Duration::from_secs(7 * 24 * 3600),
            sessions_max: 10_000,
            answers_max: 1024,
            answer_bytes_max: 1 << 20,
        }
    }
}

impl SessionLimits {
    /// Sets [`SessionLimits::idle_max`].
    pub fn with_idle_max(mut self, idle_max: Duration) -> SessionLimits {
        self.idle_max = idle_max;
        self
    }

    /// Sets [`SessionLimits::sessions_max`].
    pub fn with_sessions_max(mut self, sessions_max: u64) -> SessionLimits {
        self.sessions_max = sessions_max;
        self
    }

    /// Sets [`SessionLimits::answers_max`].
    pub fn with_answers_max(mut self, answers_max: u64) -> SessionLimits {
        self.answers_max = answers_max;
        self
    }

    /// Sets [`SessionLimits::answer_bytes_max`].
    pub fn with_answer_bytes_max(mut self, answer_bytes_max: u64) -> SessionLimits {
        self.answer_bytes_max = answer_bytes_max;
        self
    }
}

/// A command for a state machine with sessions, as stored in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionCommand<C> {
    /// A command outside of any session. If the command is in the log twice, it is applied twice. The
    /// encoding is one byte longer than that of the command itself.
    WithoutSession(C),
    /// Opens a session.
    Open(SessionLimits),
    /// A command in a session. It is applied only once, even if it is in the log several times.
    InSession {
        /// The session.
        session: SessionId,
        /// The sequence number that the client has given to this command. The first command of a session has
        /// the number 1. Commands can arrive in any order.
        sequence: u64,
        /// The lowest sequence number whose output the client still waits for, at most `sequence`. If the
        /// session has no name, the cluster deletes the outputs of all lower sequence numbers.
        lowest_awaited: u64,
        /// The command for your state machine.
        command: C,
    },
    /// Opens a session with a name. If there is one already, it continues under a new id, and the previous id
    /// becomes invalid. See [named sessions](crate::sessions#named-sessions).
    OpenNamed {
        /// The name.
        name: String,
        /// A random number that the client has chosen. If the command is in the log twice, it takes effect
        /// only once.
        client: u64,
        /// The new limits of the session.
        limits: SessionLimits,
    },
    /// A command of the framework, such as a write with an idempotency key. Only the log contains it, so
    /// serde neither writes nor reads this variant.
    #[serde(skip)]
    BuiltIn(BuiltInCommand<C>),
}

/// The content of [`SessionCommand::BuiltIn`]. Only the framework creates and reads it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BuiltInCommand<C>(pub(crate) BuiltIn<C>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BuiltIn<C> {
    /// Applies the application's command unless its key is known.
    Write(LoggedKey, C),
    /// Binds a key to its request, in another shard than that of the write.
    Claim(LoggedKey),
    /// Removes the claim of a write that its shard has refused at a limit.
    Release(KeyUse),
    /// Removes a key whose output is retryable, if it has this expiry. With the expiry 0, it only asks.
    Forget(KeyUse, ClusterTime),
    /// Records that an outbox has delivered its events up to this number, and some later ones.
    Acknowledge { outbox: String, number: u64, singles: Vec<u64> },
    /// Changes rows of the store for an operator.
    Correct(Box<Correction>),
}

impl<C> From<BuiltIn<C>> for SessionCommand<C> {
    fn from(built_in: BuiltIn<C>) -> SessionCommand<C> {
        SessionCommand::BuiltIn(BuiltInCommand(built_in))
    }
}

impl<C> SessionCommand<C> {
    /// Returns the application's command, if there is one.
    pub(crate) fn command(&self) -> Option<&C> {
        match self {
            SessionCommand::WithoutSession(command)
            | SessionCommand::InSession { command, .. }
            | SessionCommand::BuiltIn(BuiltInCommand(BuiltIn::Write(_, command))) => Some(command),
            _ => None,
        }
    }

    pub(crate) fn correction(&self) -> Option<&Correction> {
        match self {
            SessionCommand::BuiltIn(BuiltInCommand(BuiltIn::Correct(correction))) => Some(correction),
            _ => None,
        }
    }

    /// Returns a copy without the application's command. The log has this part first.
    pub(crate) fn head(&self) -> SessionCommand<()> {
        match *self {
            SessionCommand::WithoutSession(_) => SessionCommand::WithoutSession(()),
            SessionCommand::Open(limits) => SessionCommand::Open(limits),
            SessionCommand::InSession { session, sequence, lowest_awaited, .. } => {
                SessionCommand::InSession { session, sequence, lowest_awaited, command: () }
            }
            SessionCommand::OpenNamed { ref name, client, limits } => {
                SessionCommand::OpenNamed { name: name.clone(), client, limits }
            }
            SessionCommand::BuiltIn(BuiltInCommand(ref built_in)) => SessionCommand::from(match *built_in {
                BuiltIn::Write(key, _) => BuiltIn::Write(key, ()),
                BuiltIn::Claim(key) => BuiltIn::Claim(key),
                BuiltIn::Release(key) => BuiltIn::Release(key),
                BuiltIn::Forget(key, expires) => BuiltIn::Forget(key, expires),
                BuiltIn::Acknowledge { ref outbox, number, ref singles } => {
                    BuiltIn::Acknowledge { outbox: outbox.clone(), number, singles: singles.clone() }
                }
                BuiltIn::Correct(ref correction) => BuiltIn::Correct(correction.clone()),
            }),
        }
    }

    pub(crate) fn map<T>(self, convert: impl FnOnce(C) -> T) -> SessionCommand<T> {
        let Ok(converted) = self.try_map(|command| Ok::<T, Infallible>(convert(command)));
        converted
    }

    /// Replaces the application's command, if there is one.
    pub(crate) fn try_map<T, E>(
        self,
        convert: impl FnOnce(C) -> Result<T, E>,
    ) -> Result<SessionCommand<T>, E> {
        Ok(match self {
            SessionCommand::WithoutSession(command) => SessionCommand::WithoutSession(convert(command)?),
            SessionCommand::Open(limits) => SessionCommand::Open(limits),
            SessionCommand::InSession { session, sequence, lowest_awaited, command } => {
                SessionCommand::InSession { session, sequence, lowest_awaited, command: convert(command)? }
            }
            SessionCommand::OpenNamed { name, client, limits } => {
                SessionCommand::OpenNamed { name, client, limits }
            }
            SessionCommand::BuiltIn(BuiltInCommand(built_in)) => SessionCommand::from(match built_in {
                BuiltIn::Write(key, command) => BuiltIn::Write(key, convert(command)?),
                BuiltIn::Claim(key) => BuiltIn::Claim(key),
                BuiltIn::Release(key) => BuiltIn::Release(key),
                BuiltIn::Forget(key, expires) => BuiltIn::Forget(key, expires),
                BuiltIn::Acknowledge { outbox, number, singles } => {
                    BuiltIn::Acknowledge { outbox, number, singles }
                }
                BuiltIn::Correct(correction) => BuiltIn::Correct(correction),
            }),
        })
    }
}

/// The output of a state machine with sessions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionOutput<O> {
    /// The output of the command. If an earlier attempt was applied, this is the output of that attempt.
    Output(O),
    /// The new session.
    Opened(SessionId),
    /// The new id of a named session. Some writes were already applied in this session.
    Resumed(SessionId),
    /// This attempt was not applied.
    Refused(SessionError),
}

impl<O> SessionOutput<O> {
    pub(crate) fn map<T>(self, convert: impl FnOnce(O) -> T) -> SessionOutput<T> {
        match self {
            SessionOutput::Output(output) => SessionOutput::Output(convert(output)),
            SessionOutput::Opened(session) => SessionOutput::Opened(session),
            SessionOutput::Resumed(session) => SessionOutput::Resumed(session),
            SessionOutput::Refused(error) => SessionOutput::Refused(error),
        }
    }
}
