//! The records that a node stores in the database of its state machine.

use std::collections::BTreeMap;

use super::StateMachineError;
use crate::model::{entry::SnapshotMeta, postcard_values::decode_stored};

/// The records that a node keeps in the database of its state machine: its position in the log, and the
/// sessions. The state machine stores them unchanged.
pub type Records = BTreeMap<Vec<u8>, Vec<u8>>;

/// A key of the [`Records`] with its new value, or with `None` if the record must be deleted.
pub type RecordChange = (Vec<u8>, Option<Vec<u8>>);

/// How the [`Records`] contain the idempotency keys. This is public only for our store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyRecords {
    /// The state machine stores no records.
    Unused,
    /// One record per key, in random order.
    Single,
    /// Many keys per record, in the order of their expiry. Releases before 0.1.6 refuse this format.
    Packed,
}

/// The key of the record that [`position_in`] reads.
pub const POSITION: &[u8] = b"position";

/// Creates the record that says which entries the state contains. They are described like those of a
/// snapshot. If the state comes from the leader's snapshot, `contained` has the id of that snapshot, and
/// otherwise 0.
pub(crate) fn position_record(contained: &SnapshotMeta) -> (Vec<u8>, Vec<u8>) {
    // Encoding into memory does not fail. If it did, the next start would reject the empty record.
    (POSITION.to_vec(), postcard::to_vec(contained).unwrap_or_default())
}

/// Returns which entries the state contains. If there is no record, it contains none.
pub fn position_in(records: &Records) -> Result<SnapshotMeta, StateMachineError> {
    match records.get(POSITION) {
        Some(record) => Ok(decode_stored("the record `position` in the database", record)?),
        None => Ok(SnapshotMeta::default()),
    }
}
