//! The table of a store, whose chunks stay on disk, and how any table loads whole chunks.

use std::{collections::BTreeMap, io, sync::Arc};

use super::{
    chunks::{CHUNK_BYTES, record_name},
    index::{Index, index_entry},
    receipts::{Head, Receipt, pack, unpack},
    stored::{FORMAT, ReceiptReader, checked_chunk},
    table::KeyTable,
};
use crate::state::state_machine::key_backend::{ChunkReader, ChunkStore};

impl KeyTable {
    /// Returns `None` if a receipt is too short, or if two have the same key.
    pub(crate) fn of(mut receipts: Vec<Vec<u8>>) -> Option<KeyTable> {
        receipts.sort_unstable();
        let mut bytes: Vec<u8> = postcard::to_vec(&(FORMAT, receipts.len() as u64)).ok()?;
        for receipt in receipts {
            pack(Receipt::of(&receipt)?, &mut bytes);
        }
        let nothing: &mut dyn io::Read = &mut io::empty();
        KeyTable::read(ReceiptReader::new(bytes, io::Read::take(nothing, 0)).ok()?).ok()
    }

    /// Reads the keys of a snapshot into memory.
    pub(crate) fn read(receipts: ReceiptReader<'_>) -> io::Result<KeyTable> {
        let mut packer = Packer::new(receipts, Loader::default());
        while packer.next_chunk()?.is_some() {}
        let keys: KeyTable = packer.loader.into_table();
        let mut ids: Vec<u128> = keys.chunks.iter().map(|it| u128::from_le_bytes(it.id())).collect();
        ids.sort_unstable();
        if ids.is_sorted_by(|first, second| first < second) {
            Ok(keys)
        } else {
            Err(packer.receipts.malformed())
        }
    }

    /// The next batch reads its chunks from `store`, and leaves all of them there.
    pub(crate) fn use_store(&mut self, store: Arc<dyn ChunkStore>) {
        self.chunks.store = Some(store);
    }

    /// Ends a run, which has only read the chunks.
    pub(crate) fn release_store(&mut self) {
        self.chunks.store = None;
    }
}

/// Builds a table from chunks in ascending order.
#[derive(Default)]
pub(crate) struct Loader {
    keys: KeyTable,
    entries: BTreeMap<u32, Vec<u64>>,
    last: Option<Head>,
}

impl Loader {
    /// Returns one that does not keep the chunks.
    pub(crate) fn for_store() -> Loader {
        let mut loader = Loader::default();
        loader.keys.chunks.is_on_disk = true;
        loader
    }

    /// Returns `None` unless the record is well-formed, and has only later keys.
    pub(crate) fn add(&mut self, name: &[u8], chunk: &[u8]) -> Option<()> {
        let name: Head = checked_chunk(name, chunk, &mut self.last)?;
        self.keys.chunks.append(name, chunk);
        for (receipt, _) in unpack(chunk) {
            let (upper, entry) = index_entry(receipt.head());
            self.entries.entry(upper).or_default().push(entry);
            self.keys.count_for(receipt.user(), 1);
        }
        Some(())
    }

    pub(crate) fn finish(self, store: &dyn ChunkStore) -> KeyTable {
        self.keys.chunks.report_size(store);
        self.into_table()
    }

    fn into_table(self) -> KeyTable {
        KeyTable { index: Index::of(self.entries), ..self.keys }
    }
}

/// Packs the receipts of a snapshot into chunks. Every release has written them in ascending order.
pub(crate) struct Packer<'a> {
    receipts: ReceiptReader<'a>,
    /// The receipt that did not fit into the last chunk.
    next: Vec<u8>,
    pub(crate) loader: Loader,
}

impl<'a> Packer<'a> {
    pub(crate) fn new(receipts: ReceiptReader<'a>, loader: Loader) -> Packer<'a> {
        Packer { receipts, next: Vec::new(), loader }
    }
}

impl ChunkReader for Packer<'_> {
    fn next_chunk(&mut self) -> io::Result<Option<(Vec<u8>, Vec<u8>)>> {
        let mut chunk: Vec<u8> = std::mem::replace(&mut self.next, Vec::with_capacity(2 * CHUNK_BYTES));
        while let Some(receipt) = self.receipts.next()? {
            let end: usize = chunk.len();
            pack(receipt, &mut chunk);
            if end > 0 && chunk.len() > CHUNK_BYTES {
                self.next.extend(chunk.drain(end..));
                break;
            }
        }
        let Some(name) = unpack(&chunk).next().map(|it| record_name(&it.0.head())) else { return Ok(None) };
        self.loader.add(&name, &chunk).ok_or_else(|| self.receipts.malformed())?;
        Ok(Some((name, chunk)))
    }
}

impl io::Read for Packer<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.receipts.after_table().read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::{super::receipts::head, *};
    use crate::model::types::ClusterTime;

    fn receipt(expires: u64, id: u128) -> Vec<u8> {
        [&head(ClusterTime(expires), id.to_be_bytes())[..], &[7; 60]].concat()
    }

    #[test]
    fn a_table_loads_keys_in_any_order_but_none_twice() {
        let receipts = Vec::from_iter((0..500).map(|id| receipt(id * 7 % 50, id.into())));
        let table = KeyTable::of(receipts.clone()).unwrap();
        for (id, bytes) in (0_u128..).zip(&receipts) {
            assert_eq!(table.get(id.to_be_bytes()).unwrap().receipt().bytes(), bytes);
        }
        assert_eq!((table.chunks.count, table.per_user[&[7; 8]]), (500, 500));
        for repeated in [receipt(0, 0), receipt(99, 0)] {
            assert!(KeyTable::of([receipts.clone(), vec![repeated]].concat()).is_none());
        }
    }
}
