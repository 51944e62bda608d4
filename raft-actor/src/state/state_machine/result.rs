//! Sums the result of one entry for a [receipt](crate::model::receipt): its output, or the rows that it
//! changes.
//!
//! The sum is a thread-local variable, because it must pass through state machines that wrap others. Nothing
//! is hashed unless the node records or checks the entry.

use std::cell::Cell;

use serde::Serialize;

use super::Encoding;
use crate::codec::{
    digest::{hash_of_bytes, mix},
    message_pack::result_hash,
};

thread_local! {
    static SUM: Cell<Option<u64>> = const { Cell::new(None) };
    static IS_FIRST_APPLICATION: Cell<bool> = const { Cell::new(false) };
}

pub(crate) fn set_first_application(is_first: bool) {
    IS_FIRST_APPLICATION.set(is_first);
}

/// Returns whether this node records the result of the entry that it has just taken from its batch. Then no
/// node has acknowledged the entry, so it may still fail. This is public only for our store.
pub fn is_first_application() -> bool {
    IS_FIRST_APPLICATION.get()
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

#[cfg(test)]
mod tests {
    use super::*;

    fn hash_of(entry: impl FnOnce()) -> u32 {
        begin();
        entry();
        take()
    }

    /// Logs contain these hashes, so they must never change.
    #[test]
    fn results_have_the_released_hashes() {
        // {"a": [1, -1, "x", true, null, 0.5, bytes], "b": 0, "c": {"Err": "y"}}
        let row = b"\x83\xa1a\x97\x01\xff\xa1x\xc3\xc0\xca\x3f\0\0\0\xc4\x01\x07\xa1b\0\xa1c\x81\xa3Err\xa1y";
        assert_eq!(hash_of(|| add_changed_row(b"table key", Some(&[1]), Some(row))), 0xa252_c86e);
        assert_eq!(hash_of(|| add_changed_row(b"table key", Some(row), Some(row))), 0x7b1d_cdaf);
        assert_eq!(hash_of(|| add_output(&Ok::<u8, u8>(7))), 0x6ddd_59a4);
        assert_eq!(hash_of(waive), 0);
    }
}
