//! Sums the result of one entry for a [receipt](crate::receipt): its output, or the rows that it changes.
//!
//! The sum is a thread-local variable, because it must pass through state machines that wrap others. Nothing
//! is hashed unless the node records or checks the entry.

use std::cell::Cell;

use serde::Serialize;

use super::{
    Encoding,
    digest::{hash_of_bytes, mix},
    message_pack::result_hash,
};

thread_local! {
    static SUM: Cell<Option<u64>> = const { Cell::new(None) };
}

pub(crate) fn begin() {
    SUM.set(Some(0));
}

/// Returns the hash of the result, or 0 if there is nothing to compare.
pub(crate) fn take() -> u32 {
    SUM.take().map_or(0, |sum| (mix(0, sum) as u32).max(1))
}

/// Says that this node has no result for the entry.
pub(crate) fn waive() {
    SUM.set(None);
}

#[inline]
fn add(hash: impl FnOnce() -> Option<u64>) {
    if let Some(sum) = SUM.get() {
        SUM.set(hash().map(|hash| hash.wrapping_add(sum)));
    }
}

pub(crate) fn add_output(output: &impl Serialize) {
    add(|| result_hash(&Encoding::MessagePack.encode(output).ok()?));
}

/// Adds the new value of a row, and subtracts the old one, so that a redundant write does not count. This is
/// public only for our store.
pub fn add_changed_row(key: &[u8], old: Option<&[u8]>, new: Option<&[u8]>) {
    let of = |value: Option<&[u8]>| value.map_or(Some(0), |it| Some(hash_of_bytes(result_hash(it)?, key)));
    add(|| Some(of(new)?.wrapping_sub(of(old)?)));
}
