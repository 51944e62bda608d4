//! A correction in a line of `replay`. `raftctl table` prints the same form.

use raft_actor::{
    Encoding,
    internal::{Corrected, CorrectedRow, Correction},
    sessions::{SessionId, SessionOutput},
};

use super::packing::{object, pack};

pub(super) const FIELD: &str = "correction";

/// Returns the value of [`FIELD`] for one row.
pub(super) fn packed(caller: Option<&str>, CorrectedRow { table, key, old, new }: &CorrectedRow) -> Vec<u8> {
    let (caller, table) = (caller.map(|it| pack(&it)), pack(table));
    object(&[
        ("caller", caller.as_deref()),
        ("table", Some(&table)),
        ("key", Some(key)),
        ("old", old.as_deref()),
        ("value", new.as_deref()),
    ])
}

/// Returns why a correction has changed nothing.
pub(crate) fn refusal(corrected: Corrected) -> Option<&'static str> {
    match corrected {
        Corrected::Done => None,
        Corrected::Changed(_) => Some("the row has changed since it was read"),
        Corrected::Duplicate(_) => Some("another row has the same key in a unique index"),
        Corrected::Dropped(_) => Some("the table was dropped"),
        Corrected::TooLarge => Some("the batch is too large for one entry"),
    }
}

/// Returns the name and the value of the field that has the result.
pub(super) fn result(corrected: Corrected) -> (&'static str, Vec<u8>) {
    refusal(corrected).map_or_else(|| ("output", pack(&"corrected")), |reason| ("refused", pack(&reason)))
}

/// Reads the output of an executed entry, if that is a correction.
pub(super) fn logged(command: &[u8], output: &[u8]) -> Option<Corrected> {
    let (Some(_), &[number]) = (Correction::of_command(command), output) else { return None };
    Corrected::of_reply(&SessionOutput::<()>::Opened(SessionId(number.into())))
}

/// Reads the output of a replayed command, if that is a correction.
pub(super) fn replayed(command: &[u8], output: &[u8]) -> Option<Corrected> {
    Correction::of_command(command)?;
    Corrected::of_reply(&Encoding::MessagePack.decode::<SessionOutput<()>>(output).ok()?)
}
