//! An executed entry in a line of `replay`.

use raft_actor::internal::{
    execution::{Executed, Rehearsed, Undone, Verdict, Work},
    offline::{CONFLICTED, without_mark},
};

use crate::offline::{correction, packing::pack};

/// The key of a line for `fire` or a due key, which has neither a command nor an output.
pub(super) const FIRE: &str = "fire";
/// Replaces an output that the log lacks.
pub(super) const GONE: &str = "gone";

/// The name and the value of the field that has a result.
pub(super) type Outcome = (&'static str, Vec<u8>);

/// Returns the result that this build would have logged instead of `logged`.
pub(super) fn own_result(rehearsed: &Rehearsed, logged: Executed<'_>) -> Outcome {
    match &rehearsed.own {
        Ok((output, _)) => result(&[], Executed { verdict: Verdict::Applied, output, ..logged }),
        Err(Undone::Conflict(_)) => ("conflict", pack(&true)),
        Err(_) => ("failed", pack(&true)),
    }
}

pub(super) fn result(command: &[u8], entry: Executed<'_>) -> Outcome {
    let name: &str = match entry.verdict {
        Verdict::Applied if entry.work != Work::Request => FIRE,
        Verdict::Failed if entry.output == CONFLICTED => "conflict",
        Verdict::Failed => "failed",
        Verdict::NotRun => return ("refused", pack(&"the leader could not run it")),
        _ if let Some(it) = correction::logged(command, entry.output) => return correction::result(it),
        _ if let Some(output) = without_mark(entry.output) => return ("output", output.to_vec()),
        _ => GONE,
    };
    (name, pack(&true))
}

/// Returns the list of the application's changed rows.
#[cfg(feature = "redb")]
pub(super) fn rows(dump: raft_storage_file::internal::Dump, rows: &[u8]) -> crate::offline::Result<Vec<u8>> {
    use raft_storage_file::internal::RowChange;

    use crate::offline::packing::{collection, object};

    let removed: Vec<u8> = pack(&true);
    let row = |RowChange { table, key, value, .. }: RowChange<'_>| {
        let change = value.map_or(("removed", Some(&removed[..])), |value| ("value", Some(value)));
        object(&[("table", Some(&pack(&table))), ("key", Some(&key)), change])
    };
    Ok(collection(rmp::Marker::Array32, &Vec::from_iter(dump.changes(rows)?.into_iter().map(row))))
}
