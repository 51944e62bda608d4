//! The table of a store, whose chunks stay on disk, and how it loads.

use std::{collections::BTreeMap, io, sync::Arc};

use super::{
    chunks::{CHUNK_BYTES, record_name},
    index::{Index, index_entry},
    receipts::{Head, pack, unpack},
    stored::{ReceiptReader, checked_chunk},
    table::KeyTable,
};
use crate::state_machine::key_backend::{ChunkReader, ChunkStore};

impl KeyTable {
    /// The next batch reads its chunks from `store`, and leaves all of them there.
    pub(crate) fn use_store(&mut self, store: Arc<dyn ChunkStore>) {
        self.chunks.store = Some(store);
    }

    /// Ends a run, which has only read the chunks.
    pub(crate) fn release_store(&mut self) {
        self.chunks.store = None;
    }
}

/// Builds a table from chunks in ascending order, without keeping them.
#[derive(Default)]
pub(crate) struct Loader {
    keys: KeyTable,
    entries: BTreeMap<u32, Vec<u64>>,
    last: Option<Head>,
}

impl Loader {
    /// Returns `None` unless the record is well-formed, and has only later keys.
    pub(crate) fn add(&mut self, name: &[u8], chunk: &[u8]) -> Option<()> {
        let name: Head = checked_chunk(name, chunk, &mut self.last)?;
        self.keys.chunks.is_on_disk = true;
        self.keys.chunks.append(name, chunk);
        for (receipt, _) in unpack(chunk) {
            let (upper, entry) = index_entry(receipt.head());
            self.entries.entry(upper).or_default().push(entry);
            self.keys.count_for(receipt.user(), 1);
        }
        Some(())
    }

    pub(crate) fn finish(mut self, store: &dyn ChunkStore) -> KeyTable {
        self.keys.chunks.is_on_disk = true;
        self.keys.chunks.report_size(store);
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
    pub(crate) fn new(receipts: ReceiptReader<'a>) -> Packer<'a> {
        Packer { receipts, next: Vec::new(), loader: Loader::default() }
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
