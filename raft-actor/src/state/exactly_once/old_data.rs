//! The sessions of the first release: their encodings, and their rules.
//!
//! Today's rules would reject writes that the first release has acknowledged, and apply some that it has
//! rejected. So its commands keep its rules. These depend on the size of the outputs, so the outputs keep
//! their encoding, too, until the first layout ends.

use std::{collections::BTreeMap, io};

use bytes::Bytes;
use serde::Deserialize;

use crate::{
    model::{
        error::SessionError,
        types::{LogId, LogIndex, Term},
    },
    state::{
        exactly_once::{
            apply::{Admission, Retries},
            command::{SessionCommand, SessionId, SessionLimits, SessionOutput},
            session_table::{Answers, Session, SessionTable, WriteId, read_encoded},
        },
        state_machine::{Position, StateMachineError},
    },
};

#[derive(Deserialize)]
struct FirstLimits {
    sessions_max: u64,
    answers_max: u64,
    answer_bytes_max: u64,
}

impl From<FirstLimits> for SessionLimits {
    fn from(FirstLimits { sessions_max, answers_max, answer_bytes_max }: FirstLimits) -> SessionLimits {
        // Every release must choose the same value, so this is not the default, which can change.
        let idle_max = std::time::Duration::from_secs(7 * 24 * 3600);
        SessionLimits { idle_max, sessions_max, answers_max, answer_bytes_max }
    }
}

#[derive(Deserialize)]
enum FirstCommand {
    Plain,
    Open(FirstLimits),
    InSession { session: SessionId, sequence: u64, lowest_awaited: u64 },
    Expire { unused_since: LogIndex },
}

#[derive(Deserialize)]
struct FirstTable {
    sessions: BTreeMap<SessionId, FirstSession>,
    _by_last_use: BTreeMap<LogIndex, SessionId>,
}

#[derive(Deserialize)]
struct FirstSession {
    limits: FirstLimits,
    last_use: LogIndex,
    lowest_awaited: u64,
    answers: Answers,
    _answer_bytes: u64,
}

impl SessionCommand<()> {
    /// Decodes the part of a command that concerns sessions, and returns the rest.
    pub(crate) fn take_first_layout(bytes: &[u8]) -> Result<(SessionCommand<()>, &[u8]), StateMachineError> {
        let (head, rest) = crate::model::postcard_values::take(bytes)?;
        let head = match head {
            FirstCommand::Plain => SessionCommand::WithoutSession(()),
            FirstCommand::Open(limits) => SessionCommand::Open(limits.into()),
            FirstCommand::InSession { session, sequence, lowest_awaited } => {
                SessionCommand::InSession { session, sequence, lowest_awaited, command: () }
            }
            // The first layout has no named sessions, so their variant is free.
            FirstCommand::Expire { unused_since } => {
                let limits = SessionLimits::default();
                SessionCommand::OpenNamed { name: String::new(), client: unused_since.0, limits }
            }
        };
        Ok((head, rest))
    }
}

impl SessionTable {
    /// Like [`SessionTable::read_from`].
    pub(crate) fn read_first_layout(reader: &mut dyn io::Read) -> io::Result<SessionTable> {
        let table: FirstTable = read_encoded(reader)?;
        let sessions = table.sessions.into_iter().map(|(id, first)| {
            let session =
                Session::new(Position::new(LogId::new(Term(0), first.last_use)), first.limits.into());
            (id, Session { forgotten_below: first.lowest_awaited, ..session }, first.answers)
        });
        SessionTable::of_snapshot(sessions.collect())
    }

    /// Decides about a command. All entries have the time 0, so no session expires, and `by_expiry` is
    /// sorted by the last use.
    #[cold]
    pub(crate) fn admit_first_layout<C, O>(
        &mut self,
        at: Position,
        command: SessionCommand<C>,
    ) -> Admission<C, O> {
        match command {
            SessionCommand::WithoutSession(command) => {
                return Admission::Apply(command, Retries::Unrecognized);
            }
            SessionCommand::Open(limits) => {
                self.end_oldest_while(&|count, _| count >= limits.sessions_max);
                self.insert(SessionId(at.id.index.0), Session::new(at, limits));
            }
            SessionCommand::OpenNamed { client: unused_since, .. } => {
                self.end_oldest_while(&|_, last_use| last_use.0 < unused_since);
            }
            SessionCommand::InSession { session, sequence, lowest_awaited, command } => {
                let write = WriteId { session, sequence, lowest_awaited, encoding: at.encoding };
                if self.use_now(at, write).is_some_and(|session| accepts(session, sequence)) {
                    return Admission::Apply(command, Retries::Session(write));
                }
            }
            SessionCommand::BuiltIn(_) => {}
        }
        // No client waits for this output, because an earlier process has accepted the command.
        Admission::Reply(SessionOutput::Refused(SessionError::AnswerGone))
    }

    /// Ends sessions while `condition` holds for their number and for the last use of the oldest one.
    fn end_oldest_while(&mut self, condition: &dyn Fn(u64, LogIndex) -> bool) {
        while let Some(oldest) = self.by_expiry.first_entry()
            && condition(self.sessions.len() as u64, oldest.key().1)
        {
            let id = oldest.remove();
            self.remove(id);
        }
    }

    /// Like [`SessionTable::applied`], but keeps an output of any size.
    pub(crate) fn applied_first_layout(&mut self, write: WriteId, answer: Bytes) {
        self.change(write.session, |session| {
            session.answer_bytes += answer.len() as u64;
            session.answers.insert(write.sequence, answer);
            [write.sequence].into()
        });
    }

    /// Converts all outputs to today's encoding.
    pub(crate) fn end_first_layout(&mut self, convert: fn(&Bytes) -> Bytes) {
        for id in self.sessions.keys().copied().collect::<Vec<_>>() {
            self.change(id, |session| {
                session.answers.values_mut().for_each(|answer| *answer = convert(answer));
                session.answer_bytes = session.answers.values().map(|answer| answer.len() as u64).sum();
                session.answers.keys().copied().collect()
            });
        }
    }
}

/// Returns whether the write is new, and the session has room for it.
fn accepts(session: &Session, sequence: u64) -> bool {
    let Some(ahead) = sequence.checked_sub(session.forgotten_below) else { return false };
    let has_room =
        ahead < session.limits.answers_max && session.answer_bytes < session.limits.answer_bytes_max;
    !session.answers.contains_key(&sequence) && (ahead == 0 || has_room)
}
