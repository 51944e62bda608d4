//! The keys in a snapshot, and in the records of a database.

use std::{
    collections::BTreeSet,
    io::{self, BufRead, Read as _},
};

use super::{
    KeyId,
    receipts::Receipt,
    table::{Changed, KeyTable},
};
use crate::state_machine::{KeyRecords, RecordChange, Records};

/// The version of the keys in a snapshot. They follow the sessions, where older releases accept nothing.
const FORMAT: u8 = 1;

/// These begin the record of a chunk, and that of a single key. To a release that lacks the format, either is
/// an output without a session, which it refuses.
pub(crate) const CHUNK_PREFIX: &[u8] = b"session/\xff\xff\xff\xff\xff\xff\xff\xfe";
const KEY_PREFIX: &[u8] = b"session/\xff\xff\xff\xff\xff\xff\xff\xff";

impl KeyTable {
    /// Returns `None` if a receipt is too short, or if two have the same key.
    pub(crate) fn of(receipts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Option<KeyTable> {
        let mut keys = KeyTable::default();
        receipts.into_iter().try_for_each(|bytes| keys.load(bytes.as_ref()))?;
        Some(keys)
    }

    pub(crate) fn load(&mut self, receipt: &[u8]) -> Option<()> {
        self.insert(Receipt::of(receipt)?).then(|| self.end_batch())
    }

    pub(crate) fn end_batch(&mut self) {
        let Changed { keys, chunks, obsolete } = &mut self.changed;
        keys.clear();
        chunks.clear();
        *obsolete = Vec::new();
    }

    /// Returns the bytes that precede the chunks in a snapshot. Without keys, there are none, so that older
    /// releases can read the snapshot.
    pub(crate) fn snapshot_start(&self) -> io::Result<Vec<u8>> {
        match self.receipts.count {
            0 => Ok(Vec::new()),
            count => postcard::to_vec(&(FORMAT, count)).map_err(io::Error::other),
        }
    }

    /// Reads either format. If it is not `format`, the next batch converts the records.
    pub(crate) fn from_records(records: &Records, format: KeyRecords) -> Option<KeyTable> {
        let with = |prefix: &'static [u8]| {
            records.range(prefix.to_vec()..).take_while(move |(name, _)| name.starts_with(prefix))
        };
        let mut keys = KeyTable::default();
        for (name, chunk) in with(CHUNK_PREFIX) {
            keys.append_chunk(name[CHUNK_PREFIX.len()..].try_into().ok()?, chunk)?;
        }
        with(KEY_PREFIX).try_for_each(|(_, receipt)| keys.load(receipt))?;
        let other = with(if format == KeyRecords::Packed { KEY_PREFIX } else { CHUNK_PREFIX });
        keys.changed.obsolete = other.map(|(name, _)| name.clone()).collect();
        Some(keys)
    }

    pub(crate) fn records(&self, format: KeyRecords) -> Vec<(Vec<u8>, Vec<u8>)> {
        let (chunks, receipts) = (self.receipts.chunks.iter(), self.receipts.iter());
        match format {
            KeyRecords::Unused => Vec::new(),
            KeyRecords::Single => receipts.map(|it| (key_name(it.id()), it.bytes().to_vec())).collect(),
            KeyRecords::Packed => {
                chunks.map(|(name, chunk)| ([CHUNK_PREFIX, name].concat(), chunk.to_vec())).collect()
            }
        }
    }

    pub(crate) fn changed_records(&self, format: KeyRecords) -> Vec<RecordChange> {
        let Changed { keys, chunks, obsolete } = &self.changed;
        let mut changes = Vec::from_iter(obsolete.iter().map(|name| (name.clone(), None)));
        if format == KeyRecords::Packed {
            changes.extend(BTreeSet::from_iter(chunks).into_iter().map(|name| {
                ([CHUNK_PREFIX, name].concat(), self.receipts.chunks.get(name).map(|it| it.to_vec()))
            }));
        } else {
            let keys = BTreeSet::from_iter(keys).into_iter();
            changes.extend(keys.map(|id| (key_name(*id), self.get(*id).map(|it| it.bytes().to_vec()))));
        }
        if !obsolete.is_empty() {
            changes.extend(self.records(format).into_iter().map(|(name, value)| (name, Some(value))));
        }
        changes
    }
}

fn key_name(id: KeyId) -> Vec<u8> {
    [KEY_PREFIX, &id].concat()
}

/// Passes each receipt of a snapshot to `visit`. Returns `None` for malformed bytes, or if `visit` does.
pub(crate) fn read_receipts(
    reader: &mut impl BufRead,
    visit: &mut dyn FnMut(&[u8]) -> Option<()>,
) -> io::Result<Option<()>> {
    if reader.fill_buf()?.is_empty() {
        return Ok(Some(()));
    }
    let (Some(format), Some(count)) = (read_number(reader)?, read_number(reader)?) else { return Ok(None) };
    let (mut bytes, mut is_valid) = (Vec::new(), format == u64::from(FORMAT));
    for _ in 0..count {
        let Some(length) = read_number(reader)?.filter(|_| is_valid) else { return Ok(None) };
        bytes.clear();
        is_valid = reader.take(length).read_to_end(&mut bytes)? as u64 == length && visit(&bytes).is_some();
    }
    Ok((is_valid && reader.fill_buf()?.is_empty()).then_some(()))
}

/// Reads a varint of postcard. Its own reader would hide the cause of an error.
fn read_number(reader: &mut impl BufRead) -> io::Result<Option<u64>> {
    let mut number: u64 = 0;
    for (shift, byte) in (0..u64::BITS).step_by(7).zip(reader.bytes()) {
        let byte = byte?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(Some(number));
        }
    }
    Ok(None)
}
