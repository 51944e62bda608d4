//! The tables in the database of the store, and the checksums of their rows. `raft-storage` verifies them
//! without the rest of the store.

use crc_fast::{CrcAlgorithm, Digest};
use raft_actor::{internal::POSITION, state_machine::Records};
use redb::{AccessGuard, ReadableDatabase, ReadableTable, TableDefinition};

pub(crate) type Raw = &'static [u8];
pub(crate) type Row = (Vec<u8>, Vec<u8>);

/// The number in the names is the version of the format.
pub(crate) const ROWS: TableDefinition<Raw, Raw> = TableDefinition::new("rows-1");
pub(crate) const RECORDS: TableDefinition<Raw, Raw> = TableDefinition::new("records-1");
#[cfg(feature = "store")]
pub(crate) const CAPACITIES: TableDefinition<Raw, Raw> = TableDefinition::new("capacities-1");

/// Checks each row, and that a lookup finds it. Release 0.1.3 copied a damaged page like any other, and gave
/// the copy a valid checksum.
pub(crate) fn verify_table(
    redb: &redb::Database,
    table: TableDefinition<Raw, Raw>,
) -> Result<(), redb::Error> {
    let rows = redb.begin_read()?.open_table(table)?;
    rows.iter()?.try_for_each(|row| match rows.get(&*verified_row(row)?.0)? {
        Some(_) => Ok(()),
        None => Err(redb::Error::Corrupted("the keys are out of order".to_owned())),
    })
}

/// Returns only the record of the position in the log. The others can contain millions of keys.
pub(crate) fn position_record(records: &impl ReadableTable<Raw, Raw>) -> Result<Records, redb::Error> {
    Ok(verified_value(records, POSITION)?.into_iter().map(|value| (POSITION.to_vec(), value)).collect())
}

/// This also finds damage in the cache, and in rows that release 0.1.3 has copied from a damaged page.
fn checksum(key: &[u8], value: &[u8]) -> [u8; 4] {
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    digest.update(key);
    digest.update(value);
    (digest.finalize() as u32).to_le_bytes()
}

#[cfg(feature = "store")]
pub(crate) fn with_checksum(key: &[u8], mut value: Vec<u8>) -> Vec<u8> {
    append_checksum(key, &mut value);
    value
}

#[cfg(feature = "store")]
pub(crate) fn append_checksum(key: &[u8], value: &mut Vec<u8>) {
    value.extend(checksum(key, value));
}

fn verified(key: &[u8], stored: &[u8]) -> Result<Vec<u8>, redb::Error> {
    match stored.split_last_chunk() {
        Some((value, expected)) if checksum(key, value) == *expected => Ok(value.to_vec()),
        _ => Err(redb::Error::Corrupted("a row has a wrong checksum".to_owned())),
    }
}

pub(crate) fn verified_value(
    rows: &impl ReadableTable<Raw, Raw>,
    key: &[u8],
) -> Result<Option<Vec<u8>>, redb::Error> {
    rows.get(key)?.map(|stored| verified(key, stored.value())).transpose()
}

pub(crate) fn verified_row(
    row: redb::Result<(AccessGuard<'_, Raw>, AccessGuard<'_, Raw>)>,
) -> Result<Row, redb::Error> {
    let (key, value) = row?;
    Ok((key.value().to_vec(), verified(key.value(), value.value())?))
}
