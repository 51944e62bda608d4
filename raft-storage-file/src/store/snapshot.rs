//! The snapshot of a store, and its digest. `raft-storage-file/FORMAT.md` describes the format.

use std::{
    collections::BTreeSet,
    io::{self, BufRead, BufReader, Read, Write},
};

use raft_actor::{Encoding, StateMachineError, entry::SnapshotMeta};

use super::{
    capacities::{CAPACITIES_KEY, Capacities},
    catalog::{CATALOG, Catalog},
    key::take_table_name,
    table::Schema,
    transaction::View,
};
use crate::store_format::Row;

/// The last byte is the version of the format.
pub(super) const MARK: [u8; 8] = *b"\xC1store\xC1\x01";

/// Writes bytes that are equal for equal states.
pub(super) fn write_hashes(view: &View<'_>, writer: &mut dyn Write) -> io::Result<()> {
    for row in view.raw_scan(&[], None).map_err(io::Error::other)? {
        let (key, value) = row.map_err(io::Error::other)?;
        // Release 0.1.3 stores the capacities of a snapshot as a row.
        if key == CAPACITIES_KEY {
            continue;
        }
        writer.write_all(&key)?;
        writer.write_all(&view.schema.hash_row(&key, &value).map_err(io::Error::other)?.to_le_bytes())?;
    }
    let mut capacities = view.schema.queues().map(|(name, listed)| view.capacities.compared(name, listed));
    capacities.try_for_each(|capacity| writer.write_all(&capacity.to_le_bytes()))
}

pub(super) fn write_part(bytes: &[u8], writer: &mut dyn Write) -> io::Result<()> {
    writer.write_all(&u32::try_from(bytes.len()).map_err(io::Error::other)?.to_le_bytes())?;
    writer.write_all(bytes)
}

/// Reads the rows of a snapshot.
pub(super) struct Reader<'a> {
    bytes: BufReader<&'a mut dyn Read>,
    schema: Schema,
    previous_key: Vec<u8>,
    tables_with_rows: BTreeSet<String>,
    catalog: Catalog,
    capacities: Capacities,
}

impl<'a> Reader<'a> {
    pub(super) fn new(bytes: &'a mut dyn Read, schema: Schema) -> Result<Reader<'a>, StateMachineError> {
        let mut mark = Vec::new();
        bytes.take(MARK.len() as u64).read_to_end(&mut mark)?;
        match mark.strip_prefix(&MARK[..7]) {
            _ if mark == MARK => Ok(Reader {
                bytes: BufReader::with_capacity(1 << 16, bytes),
                schema,
                previous_key: Vec::new(),
                tables_with_rows: BTreeSet::new(),
                catalog: Catalog::default(),
                capacities: Capacities::default(),
            }),
            Some([version]) => {
                Err(format!("the snapshot has format {version} of the store; upgrade raft-service").into())
            }
            _ => Err("the snapshot is not that of a store; start the program that has written it, or \
                      convert a backup with a `Conversion`"
                .into()),
        }
    }

    /// Decodes no row of the application, but fails if this build declares another type of key.
    pub(super) fn next_row(&mut self) -> Result<Option<Row>, StateMachineError> {
        let Some((key, value)) = self.unchecked_row()? else { return Ok(None) };
        if key == CAPACITIES_KEY {
            self.capacities = Capacities::decode(&value)?;
            self.capacities.check_shapes(self.schema, &|table| Ok(self.tables_with_rows.contains(table)))?;
        } else if key.starts_with(CATALOG.name.as_bytes()) {
            self.catalog = Encoding::decode_row_value(&value)?;
        }
        Ok(Some((key, value)))
    }

    /// Also fails unless this build can decode the row.
    pub(super) fn next_decodable_row(&mut self) -> Result<Option<Row>, StateMachineError> {
        let Some((key, value)) = self.next_row()? else { return Ok(None) };
        if let Err(error) = self.schema.check_row(&key, &value) {
            // The shapes come last, and can name the cause.
            while self.next_row()?.is_some() {}
            return Err(error.into());
        }
        Ok(Some((key, value)))
    }

    /// Called after the last row, with the version of this build.
    pub(super) fn check_declarations(
        &self,
        version: u32,
        position: &SnapshotMeta,
    ) -> Result<(), StateMachineError> {
        let has_rows = |table: &str| Ok(self.tables_with_rows.contains(table));
        self.catalog.check((self.schema, version), position, &has_rows)?;
        Ok(self.capacities.check_names(self.schema, &has_rows)?)
    }

    fn unchecked_row(&mut self) -> Result<Option<Row>, StateMachineError> {
        let key = self.part()?;
        // The storage verifies its last checksum when a reader reaches the end.
        if key.is_empty() && self.bytes.fill_buf()?.is_empty() {
            return Ok(None);
        }
        if key <= self.previous_key {
            return Err("the keys in the snapshot do not ascend; use another snapshot or backup".into());
        }
        self.previous_key.clone_from(&key);
        let table = take_table_name(&mut &*key).ok_or("a row names no table")?;
        if self.tables_with_rows.last().is_none_or(|last| *last != table) {
            self.tables_with_rows.insert(table.into_owned());
        }
        Ok(Some((key, self.part()?)))
    }

    fn part(&mut self) -> Result<Vec<u8>, StateMachineError> {
        if let Some((length, rest)) = self.bytes.buffer().split_first_chunk()
            && let Some(part) = rest.get(..u32::from_le_bytes(*length) as usize).map(<[u8]>::to_vec)
        {
            self.bytes.consume(size_of::<u32>() + part.len());
            return Ok(part);
        }
        let length = u32::from_le_bytes(self.exactly(4)?[..].try_into()?);
        self.exactly(length as usize)
    }

    fn exactly(&mut self, length: usize) -> Result<Vec<u8>, StateMachineError> {
        // A wrong length must not allocate gigabytes.
        let mut bytes = Vec::with_capacity(length.min(1 << 20));
        if self.bytes.by_ref().take(length as u64).read_to_end(&mut bytes)? < length {
            return Err("the snapshot ends too early; use another snapshot or backup".into());
        }
        Ok(bytes)
    }
}
