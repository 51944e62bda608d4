//! A snapshot or backup in progress.
//!
//! redb reuses no page that a reader can see, so the file grows for as long as a slow destination keeps one.
//! Once that growth matters, the rest of the rows moves to a temporary file, and the reader ends.

use std::{
    collections::{BTreeSet, VecDeque},
    io::{self, Read, Write},
    sync::Arc,
};

use crc_fast::{CrcAlgorithm, checksum};
use parking_lot::{Mutex, MutexGuard};

use super::{
    capacities::CAPACITIES_KEY,
    database::{Database, Usage, chunks::Chunks},
    directory::Directory,
    key::{after, row_key},
    snapshot,
    transaction::View,
};
use crate::disk::DiskFile;

const CHUNK_BYTES: usize = 256 << 10;

/// Less growth never matters.
const GROWTH_BYTES_MIN: u64 = 1 << 20;

/// How many chunks one call of [`Export::limit_growth`] moves.
const CHUNKS_PER_STEP: usize = 16;

pub(super) struct Export {
    /// Keeps the file open, even if a snapshot from the leader replaces it.
    database: Arc<Database>,
    start: Usage,
    rest: Mutex<Rest>,
}

/// What the destination has not received yet: the spool, the keys, and the rows in `ranges`.
struct Rest {
    spool: Option<Spool>,
    keys: Option<Chunks>,
    rows: Option<View<'static>>,
    has_mark: bool,
    /// The first key of each, and its end.
    ranges: VecDeque<(Vec<u8>, Option<Vec<u8>>)>,
    read_bytes: u64,
    error: Option<io::Error>,
}

struct Spool {
    file: Arc<dyn DiskFile>,
    size: u64,
    /// The offset, the length and the checksum of each unread chunk.
    chunks: VecDeque<(u64, usize, u64)>,
}

impl Export {
    pub(super) fn new(database: &Arc<Database>, rows: View<'static>) -> Arc<Export> {
        let rest = Mutex::new(Rest {
            spool: None,
            keys: None,
            rows: Some(rows),
            has_mark: false,
            ranges: [(Vec::new(), None)].into(),
            read_bytes: 0,
            error: None,
        });
        Arc::new(Export { database: database.clone(), start: database.usage(), rest })
    }

    /// Puts the chunks of the idempotency keys before the rows.
    pub(super) fn begin_with(&self, keys: Chunks) {
        self.rest().keys = Some(keys);
    }

    /// Leaves out all other tables.
    pub(super) fn limit_to(&self, tables: &[String]) {
        let starts: BTreeSet<Vec<u8>> = tables.iter().map(|name| row_key(name, &())).collect();
        self.rest().ranges = starts.into_iter().map(|start| (start.clone(), Some(after(start)))).collect();
    }

    pub(super) fn into_reader(self: Arc<Export>) -> Box<dyn Read + Send> {
        Box::new(ExportReader { export: self, chunk: VecDeque::new() })
    }

    pub(super) fn write_to(&self, writer: &mut dyn Write) -> io::Result<()> {
        loop {
            // The writer can block for any time, so it must not have the lock.
            let Some(chunk) = self.rest().next_chunk()? else { return Ok(()) };
            writer.write_all(&chunk)?;
        }
    }

    /// Moves some rows to the spool if that is due, and returns whether more remain.
    pub(super) fn limit_growth(&self, directory: &Directory, only_if_urgent: bool) -> bool {
        let (growth, unwritten) = self.database.growth_since(self.start, directory.cache_bytes);
        let (all, free) = (self.database.size().in_snapshot, directory.free_bytes().unwrap_or(u64::MAX));
        let is_urgent = growth >= free / 2;
        if growth == 0 || (only_if_urgent && !is_urgent) {
            return false;
        }
        let mut rest = self.rest();
        if rest.rows.is_none() {
            return false;
        }
        let room = free.saturating_sub(all.saturating_sub(rest.read_bytes));
        let is_due = growth >= GROWTH_BYTES_MIN.max(all / 2).min(room / 4);
        let spooled = if rest.spool.is_some() || (is_due && room > unwritten) {
            rest.spool_some(directory)
        } else if is_urgent {
            Err(io::ErrorKind::StorageFull.into())
        } else {
            return false;
        };
        if let Err(error) = spooled {
            let message = format!(
                "the database has grown by {growth} bytes while the destination was reading, and the rest of \
                 the rows can't move to a temporary file ({error}); free space, or use a faster destination"
            );
            (rest.spool, rest.keys, rest.rows, rest.error) =
                (None, None, None, Some(io::Error::other(message)));
        }
        rest.rows.is_some()
    }

    fn rest(&self) -> MutexGuard<'_, Rest> {
        self.rest.lock()
    }
}

struct ExportReader {
    export: Arc<Export>,
    chunk: VecDeque<u8>,
}

impl Read for ExportReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.chunk.is_empty() {
            self.chunk = self.export.rest().next_chunk()?.unwrap_or_default().into();
        }
        self.chunk.read(buffer)
    }
}

impl Rest {
    fn next_chunk(&mut self) -> io::Result<Option<Vec<u8>>> {
        self.error.take().map_or(Ok(()), Err)?;
        match self.spool.as_mut().map(Spool::pop).transpose()?.flatten() {
            None => self.read_rows(),
            spooled => Ok(spooled),
        }
    }

    fn read_rows(&mut self) -> io::Result<Option<Vec<u8>>> {
        let Some(rows) = &self.rows else { return Ok(None) };
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        while let Some(keys) = &mut self.keys {
            match keys.next().map_err(io::Error::other)? {
                Some((_, bytes)) => chunk.extend_from_slice(&bytes),
                None => self.keys = None,
            }
            if chunk.len() >= CHUNK_BYTES {
                self.read_bytes += chunk.len() as u64;
                return Ok(Some(chunk));
            }
        }
        if !std::mem::replace(&mut self.has_mark, true) {
            chunk.extend_from_slice(&snapshot::MARK);
        }
        while let Some((start, end)) = self.ranges.pop_front() {
            for row in rows.raw_scan(&start, end.as_deref()).map_err(io::Error::other)? {
                let (key, value) = row.map_err(io::Error::other)?;
                if chunk.len() >= CHUNK_BYTES {
                    self.ranges.push_front((key, end.clone()));
                    self.read_bytes += chunk.len() as u64;
                    return Ok(Some(chunk));
                }
                if key != CAPACITIES_KEY {
                    snapshot::write_part(&key, &mut chunk)?;
                    snapshot::write_part(&value, &mut chunk)?;
                }
            }
        }
        let capacities = rows.capacities.with_shapes(rows.schema).encode().map_err(io::Error::other)?;
        snapshot::write_part(CAPACITIES_KEY, &mut chunk)?;
        snapshot::write_part(&capacities, &mut chunk)?;
        self.rows = None;
        snapshot::write_part(&[], &mut chunk).map(|()| Some(chunk))
    }

    fn spool_some(&mut self, directory: &Directory) -> io::Result<()> {
        let new = || directory.temporary_file().map(|file| Spool { file, size: 0, chunks: VecDeque::new() });
        let mut spool = self.spool.take().map_or_else(new, Ok)?;
        for _ in 0..CHUNKS_PER_STEP {
            self.read_rows()?.map_or(Ok(()), |chunk| spool.push(&chunk))?;
        }
        self.spool = Some(spool);
        Ok(())
    }
}

impl Spool {
    fn push(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.file.write_at(self.size, chunk)?;
        self.chunks.push_back((self.size, chunk.len(), checksum(CrcAlgorithm::Crc32Iscsi, chunk)));
        self.size += chunk.len() as u64;
        Ok(())
    }

    fn pop(&mut self) -> io::Result<Option<Vec<u8>>> {
        let Some((offset, length, expected)) = self.chunks.pop_front() else { return Ok(None) };
        let mut chunk = vec![0; length];
        self.file.read_at(offset, &mut chunk)?;
        match checksum(CrcAlgorithm::Crc32Iscsi, &chunk) == expected {
            true => Ok(Some(chunk)),
            false => Err(io::Error::other("the disk has damaged a temporary file; check the disk")),
        }
    }
}
