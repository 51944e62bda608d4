//! The two tables of a file. redb verifies its checksums only when it opens a file, so values have their own.

use std::ops::RangeInclusive;

use redb::{ReadTransaction, ReadableTable, Table, TableDefinition, WriteTransaction};
use serde::{Serialize, de::DeserializeOwned};

use crate::AnyError;

/// A checksum, and the bytes that it covers.
pub(super) type Checked = (u32, &'static [u8]);

/// A series, and a position in it. The log is one series of entries. Each snapshot is a series of chunks.
pub(super) type Key = (u64, u64);

/// Small values by name, such as the vote.
pub(super) const RECORDS: TableDefinition<&str, Checked> = TableDefinition::new("records");
pub(super) const ROWS: TableDefinition<Key, Checked> = TableDefinition::new("rows");

#[derive(Debug, thiserror::Error)]
#[error("a checksum is wrong; if the other voters are a quorum, restart with an empty data directory")]
pub(super) struct Damaged;

pub(super) fn with_checksum(bytes: &[u8]) -> (u32, &[u8]) {
    (crc_fast::crc32_iscsi(bytes), bytes)
}

pub(super) fn verify((checksum, bytes): (u32, &[u8])) -> Result<&[u8], Damaged> {
    if checksum == crc_fast::crc32_iscsi(bytes) { Ok(bytes) } else { Err(Damaged) }
}

pub(super) fn decode<T: DeserializeOwned>(value: (u32, &[u8])) -> Result<T, AnyError> {
    Ok(postcard::from_bytes(verify(value)?)?)
}

/// Returns the keys of a series, starting at `position`.
pub(super) fn keys_from(series: u64, position: u64) -> RangeInclusive<Key> {
    (series, position)..=(series, u64::MAX)
}

/// Returns a record, or the default if there is none.
pub(super) fn get<T: DeserializeOwned + Default>(
    records: &impl ReadableTable<&'static str, Checked>,
    name: &str,
) -> Result<T, AnyError> {
    records.get(name)?.map_or_else(|| Ok(T::default()), |value| decode(value.value()))
}

pub(super) fn put(
    records: &mut Table<&'static str, Checked>,
    name: &str,
    value: &impl Serialize,
) -> Result<(), AnyError> {
    records.insert(name, with_checksum(&postcard::to_vec(value)?))?;
    Ok(())
}

pub(super) fn copy_table<K: redb::Key + 'static>(
    table: TableDefinition<K, Checked>,
    from: &ReadTransaction,
    to: &WriteTransaction,
) -> Result<(), AnyError> {
    let mut copy = to.open_table(table)?;
    for row in from.open_table(table)?.iter()? {
        let (key, value) = row?;
        copy.insert(key.value(), value.value())?;
    }
    Ok(())
}
