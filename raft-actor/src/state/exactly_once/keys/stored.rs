//! The keys in a snapshot, and in the records of a database.

use std::{
    collections::BTreeSet,
    io::{self, BufRead, BufReader, Read},
};

use super::{
    KeyId,
    chunks::record_name,
    receipts::{Head, Receipt, unpack},
    table::{Changed, KeyTable},
};
use crate::{
    model::postcard_values::unknown_format,
    state::state_machine::{
        KeyRecords, RecordChange, Records,
        key_backend::{CHUNK_PREFIX, KEY_PREFIX},
    },
};

/// The version of the keys in a snapshot. They follow the sessions, where older releases accept nothing.
pub(super) const FORMAT: u8 = 1;

pub(crate) const IN_SNAPSHOT: &str = "the session table in the snapshot";

impl KeyTable {
    /// Returns `None` if the table has this key already.
    fn load(&mut self, receipt: Receipt<'_>) -> Option<()> {
        self.get(receipt.id()).is_none().then(|| {
            self.insert(receipt);
            self.end_batch();
        })
    }

    pub(crate) fn end_batch(&mut self) {
        self.changed.keys.clear();
        self.changed.obsolete = Vec::new();
        // The store has all chunks, even if this batch has converted the records.
        if let Some(store) = self.chunks.store.take() {
            self.chunks.is_on_disk = true;
            self.chunks.report_size(&*store);
        }
        self.chunks.forget_changes();
    }

    /// Returns the bytes that precede the chunks in a snapshot. Without keys, there are none, so that older
    /// releases can read the snapshot.
    pub(crate) fn snapshot_start(&self) -> io::Result<Vec<u8>> {
        match self.chunks.count {
            0 => Ok(Vec::new()),
            count => postcard::to_vec(&(FORMAT, count)).map_err(io::Error::other),
        }
    }

    /// Reads either format. If it is not `format`, the next batch converts the records.
    pub(crate) fn from_records(records: &Records, format: KeyRecords) -> Option<KeyTable> {
        let with = |prefix: &'static [u8]| {
            records.range(prefix.to_vec()..).take_while(move |(name, _)| name.starts_with(prefix))
        };
        let (mut keys, mut last) = (KeyTable::default(), None);
        for (name, chunk) in with(CHUNK_PREFIX) {
            keys.chunks.append(checked_chunk(name, chunk, &mut last)?, chunk);
            for (receipt, _) in unpack(chunk) {
                keys.get(receipt.id()).is_none_or(|it| it.receipt() == receipt).then_some(())?;
                keys.index.insert(receipt.head());
                keys.count_for(receipt.user(), 1);
            }
        }
        with(KEY_PREFIX).try_for_each(|(_, receipt)| keys.load(Receipt::of(receipt)?))?;
        let other = with(if format == KeyRecords::Packed { KEY_PREFIX } else { CHUNK_PREFIX });
        keys.changed.obsolete = other.map(|(name, _)| name.clone()).collect();
        Some(keys)
    }

    pub(crate) fn records(&self, format: KeyRecords) -> Vec<(Vec<u8>, Vec<u8>)> {
        let (chunks, receipts) = (self.chunks.loaded.iter(), self.chunks.iter());
        match format {
            KeyRecords::Unused => Vec::new(),
            KeyRecords::Single => receipts.map(|it| (key_name(it.id()), it.bytes().to_vec())).collect(),
            KeyRecords::Packed => chunks.map(|(name, chunk)| (record_name(name), chunk.to_vec())).collect(),
        }
    }

    pub(crate) fn changed_records(&self, format: KeyRecords) -> Vec<RecordChange> {
        let Changed { keys, obsolete } = &self.changed;
        let mut changes = Vec::from_iter(obsolete.iter().map(|name| (name.clone(), None)));
        if format == KeyRecords::Packed {
            changes.extend(self.chunks.changed_records());
        } else {
            let keys = BTreeSet::from_iter(keys).into_iter();
            changes.extend(
                keys.map(|id| (key_name(*id), self.get(*id).map(|it| it.receipt().bytes().to_vec()))),
            );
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

/// Returns the head of a chunk's record, or `None` unless it is well-formed, and has only keys after `last`.
pub(super) fn checked_chunk(name: &[u8], chunk: &[u8], last: &mut Option<Head>) -> Option<Head> {
    let (name, mut end): (Head, usize) = (name.strip_prefix(CHUNK_PREFIX)?.try_into().ok()?, 0);
    for (receipt, offset) in unpack(chunk) {
        (last.replace(receipt.head()) < *last).then(|| end = offset)?;
    }
    (unpack(chunk).next()?.0.head() == name && end == chunk.len()).then_some(name)
}

/// The encoded table in a snapshot.
pub(crate) type Section<'a> = io::Take<&'a mut dyn Read>;

/// Reads the length of a table.
pub(crate) fn open_section(reader: &mut dyn Read) -> io::Result<Section<'_>> {
    let mut length = [0; 8];
    reader.read_exact(&mut length)?;
    Ok(Read::take(reader, u64::from_le_bytes(length)))
}

/// Skips the rest of a table, and fails if the snapshot ends in it.
pub(crate) fn close_section(section: &mut Section<'_>) -> io::Result<()> {
    io::copy(section, &mut io::sink())?;
    match section.limit() {
        0 => Ok(()),
        _ => Err(io::Error::new(io::ErrorKind::UnexpectedEof, format!("{IN_SNAPSHOT} is incomplete"))),
    }
}

pub(crate) fn malformed(section: &mut Section<'_>) -> io::Error {
    let unknown = || io::Error::new(io::ErrorKind::InvalidData, unknown_format(IN_SNAPSHOT));
    close_section(section).err().unwrap_or_else(unknown)
}

/// Reads the receipts of a snapshot one by one, so that they are never in memory at once.
pub(crate) struct ReceiptReader<'a> {
    bytes: BufReader<io::Chain<io::Cursor<Vec<u8>>, Section<'a>>>,
    left: u64,
    current: Vec<u8>,
}

impl<'a> ReceiptReader<'a> {
    /// `start` has the bytes after the sessions that `section` has already returned.
    pub(crate) fn new(start: Vec<u8>, section: Section<'a>) -> io::Result<ReceiptReader<'a>> {
        let bytes = BufReader::new(io::Cursor::new(start).chain(section));
        let mut reader = ReceiptReader { bytes, left: 0, current: Vec::new() };
        if !reader.bytes.fill_buf()?.is_empty() {
            let (format, count) = (read_number(&mut reader.bytes)?, read_number(&mut reader.bytes)?);
            reader.left =
                count.filter(|_| format == Some(FORMAT.into())).ok_or_else(|| reader.malformed())?;
        }
        Ok(reader)
    }

    pub(crate) fn next(&mut self) -> io::Result<Option<Receipt<'_>>> {
        if self.left == 0 {
            return match self.bytes.fill_buf()?.is_empty() {
                true => close_section(self.section()).map(|()| None),
                false => Err(self.malformed()),
            };
        }
        self.left -= 1;
        self.current.clear();
        let length: u64 = read_number(&mut self.bytes)?.unwrap_or(0);
        let read: usize = self.bytes.by_ref().take(length).read_to_end(&mut self.current)?;
        match read as u64 == length && read >= Receipt::OUTPUT_START {
            true => Ok(Receipt::of(&self.current)),
            false => Err(self.malformed()),
        }
    }

    pub(crate) fn malformed(&mut self) -> io::Error {
        malformed(self.section())
    }

    pub(super) fn after_table(&mut self) -> &mut dyn Read {
        *self.section().get_mut()
    }

    fn section(&mut self) -> &mut Section<'a> {
        self.bytes.get_mut().get_mut().1
    }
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
