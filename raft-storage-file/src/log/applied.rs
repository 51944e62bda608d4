//! The file APPLIED, with the last entry that the node has applied.
//!
//! An older record is always safe, so it is never flushed, and a damaged one counts as missing. Each record
//! overwrites the previous one, so a full disk needs no space for it. The node's handover can follow it.

use std::{
    io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use raft_actor::types::{LogId, LogIndex, Term};

use crate::{
    disk::Disk,
    encoding::{crc32c, u64_at},
    layout::Layout,
};

const MAGIC: u32 = 0x5041_5246;
const VERSION: u64 = 1;
const RECORD_BYTES: usize = 40;

const HANDOVER_VERSION: u64 = 1;
const HANDOVER_HEAD_BYTES: usize = 28;
const HANDOVER_BYTES_MAX: u64 = 1 << 16;

#[derive(Debug)]
pub(crate) struct AppliedFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    incarnation: u64,
    /// A file that disappears is not created again, because its directory is being deleted.
    exists: AtomicBool,
    /// Whether the last write has failed, and was logged.
    is_failing: AtomicBool,
    /// The index that was last read or written.
    index: AtomicU64,
}

impl AppliedFile {
    pub(crate) fn new(disk: Arc<dyn Disk>, layout: &Layout, incarnation: u64) -> Arc<AppliedFile> {
        let (path, exists, is_failing) = (layout.applied(), false.into(), false.into());
        Arc::new(AppliedFile { disk, path, incarnation, exists, is_failing, index: 0.into() })
    }

    pub(crate) fn index(&self) -> LogIndex {
        LogIndex(self.index.load(Ordering::Relaxed))
    }

    /// Returns [`LogId::ZERO`] unless the file has an intact record of this log.
    pub(crate) fn read(&self) -> LogId {
        let mut bytes: [u8; RECORD_BYTES] = [0; RECORD_BYTES];
        let Ok(file) = self.disk.open(&self.path) else { return LogId::ZERO };
        self.exists.store(true, Ordering::Relaxed);
        let is_read: bool = file.read_at(0, &mut bytes).is_ok();
        let last: LogId = LogId::new(Term(u64_at(&bytes, 32)), LogIndex(u64_at(&bytes, 24)));
        if is_read && bytes == self.encode(last) {
            self.index.store(last.index.0, Ordering::Relaxed);
            return last;
        }
        tracing::warn!(
            path = %self.path.display(),
            "ignoring an unreadable record of the last applied entry; the node serves no local reads \
             until it hears from a leader"
        );
        LogId::ZERO
    }

    pub(crate) fn write(&self, last: LogId) {
        self.index.store(last.index.0, Ordering::Relaxed);
        let written: io::Result<()> = self.try_write(last);
        let was_failing: bool = self.is_failing.swap(written.is_err(), Ordering::Relaxed);
        if let (Err(error), false) = (written, was_failing) {
            tracing::warn!(
                path = %self.path.display(),
                %error,
                "cannot record the last applied entry; after a restart, the node can have an older state \
                 until it hears from a leader"
            );
        }
    }

    fn try_write(&self, last: LogId) -> io::Result<()> {
        let file = match self.exists.load(Ordering::Relaxed) {
            true => self.disk.open(&self.path)?,
            false => self.disk.create(&self.path)?,
        };
        self.exists.store(true, Ordering::Relaxed);
        file.write_at(0, &self.encode(last))
    }

    /// Returns `None` unless the file has an intact handover of this log.
    pub(crate) fn read_handover(&self) -> Option<Vec<u8>> {
        let (file, mut head) = (self.disk.open(&self.path).ok()?, [0; HANDOVER_HEAD_BYTES]);
        file.read_at(RECORD_BYTES as u64, &mut head).ok()?;
        let mut handover = vec![0; u64_at(&head, 20).min(HANDOVER_BYTES_MAX) as usize];
        file.read_at((RECORD_BYTES + HANDOVER_HEAD_BYTES) as u64, &mut handover).ok()?;
        self.encode_handover(&handover).starts_with(&head).then_some(handover)
    }

    pub(crate) fn write_handover(&self, handover: &[u8]) {
        let written = self.disk.open(&self.path).and_then(|file| {
            file.write_at(RECORD_BYTES as u64, &self.encode_handover(handover))?;
            file.sync_data()?;
            self.path.parent().map_or(Ok(()), |folder| self.disk.sync_folder(folder))
        });
        if let Err(error) = written {
            tracing::warn!(
                path = %self.path.display(),
                %error,
                "cannot record the handover; if a pending command panics, its skip can need an operator"
            );
        }
    }

    fn encode_handover(&self, handover: &[u8]) -> Vec<u8> {
        let fields = [HANDOVER_VERSION, self.incarnation, handover.len() as u64].map(u64::to_le_bytes);
        let content = [fields.as_flattened(), handover].concat();
        [&crc32c(&content).to_le_bytes()[..], &content].concat()
    }

    fn encode(&self, last: LogId) -> [u8; RECORD_BYTES] {
        let mut bytes: [u8; RECORD_BYTES] = [0; RECORD_BYTES];
        let fields: [u64; 4] = [VERSION, self.incarnation, last.index.0, last.term.0];
        bytes[..4].copy_from_slice(&MAGIC.to_le_bytes());
        bytes[8..].copy_from_slice(fields.map(u64::to_le_bytes).as_flattened());
        let checksum: u32 = crc32c(&bytes[8..]);
        bytes[4..8].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }
}
