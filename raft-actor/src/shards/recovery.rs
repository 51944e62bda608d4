//! Finds and restores the shards that a group or the map has lost.

mod mismatch;
pub(super) mod missing;
mod removal;

pub(super) use self::missing::{Absence, Absences};
