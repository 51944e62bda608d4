//! The bytes of commands in the log, and of their outcomes between nodes. Releases have written and read
//! them, so they never change. Only this file knows their spellings.

use std::{borrow::Cow, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::{
    command::{BuiltIn, BuiltInCommand, SessionCommand, SessionId, SessionOutput},
    keys::{KeyUse, LoggedKey},
    outcome::Outcome,
};
use crate::{
    model::types::ClusterTime,
    state::state_machine::{Corrected, CorrectedRow, Correction, StateMachineError},
};

/// Begins a built-in command. It follows the variants of a [`SessionCommand`] that serde writes. The next
/// two bytes begin a [receipt](crate::model::receipt) and an [executed entry](crate::model::executed).
const TAG: u8 = 4;

/// Follows the tag. Add new variants at the end.
#[derive(Serialize, Deserialize)]
enum Logged<'a> {
    FirstWrite(KeyUse),
    FirstClaim(KeyUse),
    Acknowledge(&'a str, u64),
    Release(KeyUse),
    SecondWrite(KeyUse),
    SecondClaim(KeyUse),
    Forget(KeyUse, ClusterTime),
    Correct(u32, &'a str, Cow<'a, CorrectedRow>),
    /// Only an executed entry has this variant and the next one.
    AcknowledgeSingles(&'a str, u64, Cow<'a, [u64]>),
    CorrectSeveral(Cow<'a, Correction>),
}

/// The numbers of the variants [`Logged::Correct`] and [`Logged::CorrectSeveral`].
const CORRECT: u8 = 7;
const CORRECT_SEVERAL: u8 = 9;

/// The number of a [`Corrected`] is its kind, plus this for each row before its cause.
const RESULTS_PER_ROW: u64 = 8;

#[inline]
pub(crate) fn is_built_in(bytes: &[u8]) -> bool {
    bytes.first() == Some(&TAG)
}

#[inline]
pub(crate) fn is_correction(bytes: &[u8]) -> bool {
    matches!(bytes, [TAG, CORRECT | CORRECT_SEVERAL, ..])
}

impl Correction {
    /// Returns `None` for any other command of the log.
    pub fn of_command(bytes: &[u8]) -> Option<Correction> {
        let (head, _) = is_correction(bytes).then(|| SessionCommand::take_head(bytes))?.ok()?;
        head.correction().cloned()
    }
}

impl SessionCommand<()> {
    /// Returns `prefix`, this head and the application's command in one buffer without spare capacity. A head
    /// that has no command ignores it.
    pub(crate) fn encode_between(&self, prefix: &[u8], command: &[u8]) -> Result<Bytes, StateMachineError> {
        let mut head: SmallVec<u8, 96> = SmallVec::new();
        match self {
            SessionCommand::BuiltIn(BuiltInCommand(it)) => {
                postcard::to_extend(&(TAG, it.logged()), &mut head)?
            }
            other => postcard::to_extend(other, &mut head)?,
        }
        Ok([prefix, &head, self.command().map_or(&[], |()| command)].concat().into())
    }

    /// Returns the head of an encoded command, and the bytes that follow. Fails for an outbox that this build
    /// lacks, because it would ignore an acknowledgement that other builds apply.
    pub(crate) fn take(
        bytes: &[u8],
        outboxes: fn() -> Vec<&'static str>,
    ) -> Result<(SessionCommand<()>, &[u8]), StateMachineError> {
        let (head, rest) = SessionCommand::take_head(bytes)?;
        if let SessionCommand::BuiltIn(BuiltInCommand(BuiltIn::Acknowledge { outbox, .. })) = &head
            && !outboxes().contains(&outbox.as_str())
        {
            return Err(format!("this build has no outbox named {outbox:.80?}").into());
        }
        Ok((head, rest))
    }

    /// Does the same for the request of an executed entry, which every build can apply.
    pub(crate) fn take_head(bytes: &[u8]) -> Result<(SessionCommand<()>, &[u8]), StateMachineError> {
        let Some((&TAG, bytes)) = bytes.split_first() else {
            return Ok(crate::model::postcard_values::take(bytes)?);
        };
        let (logged, rest) = crate::model::postcard_values::take(bytes)?;
        let head = SessionCommand::from(match logged {
            Logged::FirstWrite(key) => BuiltIn::Write(LoggedKey::First(key), ()),
            Logged::SecondWrite(key) => BuiltIn::Write(LoggedKey::Second(key), ()),
            Logged::FirstClaim(key) => BuiltIn::Claim(LoggedKey::First(key)),
            Logged::SecondClaim(key) => BuiltIn::Claim(LoggedKey::Second(key)),
            Logged::Release(key) => BuiltIn::Release(key),
            Logged::Forget(key, expires) => BuiltIn::Forget(key, expires),
            Logged::Acknowledge(outbox, number) => BuiltIn::acknowledging(outbox, number, &[]),
            Logged::AcknowledgeSingles(outbox, number, singles) => {
                BuiltIn::acknowledging(outbox, number, &singles)
            }
            Logged::Correct(version, caller, row) => {
                let (caller, rows) = (caller.to_owned(), vec![row.into_owned()]);
                BuiltIn::Correct(Box::new(Correction { version, caller, rows }))
            }
            Logged::CorrectSeveral(correction) => BuiltIn::Correct(Box::new(correction.into_owned())),
        });
        if head.command().is_none() && !rest.is_empty() {
            return Err(format!("the command has {} unexpected bytes", rest.len()).into());
        }
        Ok((head, rest))
    }
}

impl BuiltIn<()> {
    fn logged(&self) -> Logged<'_> {
        match *self {
            BuiltIn::Write(LoggedKey::First(key), ()) => Logged::FirstWrite(key),
            BuiltIn::Write(LoggedKey::Second(key), ()) => Logged::SecondWrite(key),
            BuiltIn::Claim(LoggedKey::First(key)) => Logged::FirstClaim(key),
            BuiltIn::Claim(LoggedKey::Second(key)) => Logged::SecondClaim(key),
            BuiltIn::Release(key) => Logged::Release(key),
            BuiltIn::Forget(key, expires) => Logged::Forget(key, expires),
            BuiltIn::Acknowledge { ref outbox, number, ref singles } => match singles.is_empty() {
                true => Logged::Acknowledge(outbox, number),
                false => Logged::AcknowledgeSingles(outbox, number, singles.into()),
            },
            BuiltIn::Correct(ref correction) => match &correction.rows[..] {
                [row] => Logged::Correct(correction.version, &correction.caller, Cow::Borrowed(row)),
                _ => Logged::CorrectSeveral(Cow::Borrowed(correction)),
            },
        }
    }

    /// Only a write gets the command.
    pub(crate) fn encode_before(self, command: &[u8]) -> Result<Bytes, StateMachineError> {
        SessionCommand::from(self).encode_between(&[], command)
    }

    fn acknowledging(outbox: &str, number: u64, singles: &[u64]) -> BuiltIn<()> {
        BuiltIn::Acknowledge { outbox: outbox.to_owned(), number, singles: singles.to_vec() }
    }

    pub(crate) fn acknowledgement(outbox: &str, number: u64, singles: &[u64]) -> Bytes {
        let command = BuiltIn::acknowledging(outbox, number, singles);
        command.encode_before(&[]).expect("postcard encodes text and numbers")
    }
}

impl Corrected {
    /// Returns the number of the variant, which is the output in an executed entry, and the row.
    pub(super) fn parts(self) -> (u8, usize) {
        match self {
            Corrected::Done => (0, 0),
            Corrected::Changed(row) => (1, row),
            Corrected::Duplicate(row) => (2, row),
            Corrected::Dropped(row) => (3, row),
            Corrected::TooLarge => (4, 0),
        }
    }

    pub(super) fn into_reply<O>(self) -> SessionOutput<O> {
        let (kind, row) = self.parts();
        SessionOutput::Opened(SessionId(u64::from(kind) + RESULTS_PER_ROW * row as u64))
    }

    /// Returns `None` for a reply that this build does not know.
    pub fn of_reply<O>(reply: &SessionOutput<O>) -> Option<Corrected> {
        let SessionOutput::Opened(SessionId(number)) = *reply else { return None };
        let (kind, row) = ((number % RESULTS_PER_ROW) as u8, (number / RESULTS_PER_ROW) as usize);
        let of_rows = [Corrected::Changed, Corrected::Duplicate, Corrected::Dropped].map(|it| it(row));
        of_rows.into_iter().chain([Corrected::Done, Corrected::TooLarge]).find(|it| it.parts() == (kind, row))
    }
}

/// A reply has no variants for these outcomes, so they take those of new sessions.
impl<O> Outcome<O> {
    pub(super) fn into_reply(self) -> SessionOutput<O> {
        match self {
            Outcome::Output(output) => SessionOutput::Output(output),
            Outcome::Refused(error) => SessionOutput::Refused(error),
            Outcome::Done => SessionOutput::Opened(SessionId(0)),
            Outcome::Wait(wait) => SessionOutput::Opened(SessionId(wait.as_millis() as u64)),
            Outcome::Expires(time) => SessionOutput::Resumed(SessionId(time.0)),
        }
    }

    /// Reads the reply to a built-in command.
    pub(crate) fn of_reply(reply: SessionOutput<O>) -> Outcome<O> {
        match reply {
            SessionOutput::Output(output) => Outcome::Output(output),
            SessionOutput::Refused(error) => Outcome::Refused(error),
            SessionOutput::Opened(SessionId(0)) => Outcome::Done,
            SessionOutput::Opened(SessionId(millis)) => Outcome::Wait(Duration::from_millis(millis)),
            SessionOutput::Resumed(SessionId(time)) => Outcome::Expires(ClusterTime(time)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::BuiltIn;

    #[test]
    fn an_acknowledgement_keeps_its_bytes() {
        assert_eq!(BuiltIn::acknowledgement("m", 2, &[]), &b"\x04\x02\x01m\x02"[..]);
        assert_eq!(BuiltIn::acknowledgement("m", 2, &[5, 7]), &b"\x04\x08\x01m\x02\x02\x05\x07"[..]);
    }
}
