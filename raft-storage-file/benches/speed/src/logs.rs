//! The logs that are compared, with a common interface.

use std::{
    fs::{File, OpenOptions},
    os::unix::fs::FileExt,
    path::Path,
};

use bytes::Bytes;
use protobuf::well_known_types::BytesValue;
use raft_actor::{
    entry::{Entry, LogWrite, Payload},
    storage::LogStorage,
    types::{ClusterId, HardState, LogId, LogIndex, NodeId, Term},
};
use raft_engine::{Config, LogBatch, MessageExt};
use raft_storage_file::{FileLog, Identity};
use tokio::runtime::{Builder, Runtime};

use crate::Error;

pub(crate) const BARE_FILE: &str = "bare file";
pub(crate) const FILE_LOG: &str = "raft-storage-file";
pub(crate) const NAMES: [&str; 3] = [BARE_FILE, FILE_LOG, "raft-engine"];

/// A log that can be measured.
pub(crate) trait Log {
    /// Prepares the next entries in the form in which a caller passes them. This is not measured.
    fn prepare(&mut self, count: usize, bytes: usize);
    /// Appends the prepared entries, and returns when they are flushed.
    fn append(&mut self) -> Result<(), Error>;
    fn last_index(&self) -> u64;
}

/// Returns `count` payloads of random bytes, which cannot be compressed.
pub(crate) fn payloads(first: u64, count: usize, bytes: usize) -> Vec<Bytes> {
    let mut all = vec![0; count * bytes];
    fastrand::Rng::with_seed(first).fill(&mut all);
    let all = Bytes::from(all);
    (0..count).map(|number| all.slice(number * bytes..(number + 1) * bytes)).collect()
}

/// The minimum work of a log: a file of zeros, a header and a checksum per entry, and one write and one flush
/// per batch.
pub(crate) struct BareFile {
    file: File,
    last: u64,
    offset: u64,
    batch: Vec<Bytes>,
}

const FILE_BYTES: u64 = 512 << 20;
const HEADER_BYTES: usize = 16;

impl BareFile {
    pub(crate) fn open(folder: &Path) -> Result<BareFile, Error> {
        let path = folder.join("log");
        let is_new = !path.exists();
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        let mut log = BareFile { file, last: 0, offset: 0, batch: Vec::new() };
        if is_new {
            let zeros = vec![0; 1 << 20];
            for offset in (0..FILE_BYTES).step_by(zeros.len()) {
                log.file.write_all_at(&zeros, offset)?;
            }
            log.file.sync_all()?;
        } else {
            log.recover()?;
        }
        Ok(log)
    }

    /// Checks the checksums of all entries.
    fn recover(&mut self) -> Result<(), Error> {
        let mut bytes = vec![0; FILE_BYTES as usize];
        self.file.read_exact_at(&mut bytes, 0)?;
        let mut rest = &bytes[..];
        while let Some((header, entries)) = rest.split_first_chunk::<HEADER_BYTES>() {
            let length = u32::from_le_bytes([header[0], header[1], header[2], header[3]]) as usize;
            if length == 0 || crc32c::crc32c(&entries[..length]).to_le_bytes() != header[4..8] {
                break;
            }
            self.last += 1;
            rest = &entries[length..];
        }
        self.offset = (bytes.len() - rest.len()) as u64;
        Ok(())
    }
}

impl Log for BareFile {
    fn prepare(&mut self, count: usize, bytes: usize) {
        self.batch = payloads(self.last + 1, count, bytes);
    }

    fn append(&mut self) -> Result<(), Error> {
        let mut buffer = Vec::new();
        for payload in &self.batch {
            self.last += 1;
            buffer.extend((payload.len() as u32).to_le_bytes());
            buffer.extend(crc32c::crc32c(payload).to_le_bytes());
            buffer.extend(self.last.to_le_bytes());
            buffer.extend_from_slice(payload);
        }
        if self.offset + buffer.len() as u64 > FILE_BYTES {
            self.offset = 0;
        }
        self.file.write_all_at(&buffer, self.offset)?;
        self.file.sync_data()?;
        self.offset += buffer.len() as u64;
        Ok(())
    }

    fn last_index(&self) -> u64 {
        self.last
    }
}

/// The file log, used as in a node.
pub(crate) struct FileLogOnThread {
    log: FileLog,
    runtime: Runtime,
    last: u64,
    writes: Vec<LogWrite>,
}

impl FileLogOnThread {
    pub(crate) fn open(folder: &Path) -> Result<FileLogOnThread, Error> {
        let runtime = Builder::new_current_thread().build()?;
        let mut log = FileLog::open(folder, Identity { cluster_id: ClusterId(1), node_id: NodeId(1) })?;
        let state = runtime.block_on(log.recover())?;
        let hard_state = Some(HardState { term: Term(1), voted_for: None, fence: None });
        runtime.block_on(log.write(&[LogWrite { hard_state, ..LogWrite::default() }]))?;
        Ok(FileLogOnThread { log, runtime, last: state.last().index.0, writes: Vec::new() })
    }
}

impl Log for FileLogOnThread {
    fn prepare(&mut self, count: usize, bytes: usize) {
        let entry =
            |(payload, index)| Entry::new(LogId::new(Term(1), LogIndex(index)), Payload::Command(payload));
        let entries = payloads(self.last + 1, count, bytes).into_iter().zip(self.last + 1..).map(entry);
        self.writes = vec![LogWrite { entries: entries.collect::<Vec<_>>().into(), ..LogWrite::default() }];
        self.last += count as u64;
    }

    fn append(&mut self) -> Result<(), Error> {
        Ok(self.runtime.block_on(self.log.write(&self.writes))?)
    }

    fn last_index(&self) -> u64 {
        self.last
    }
}

const REGION: u64 = 1;

/// raft-engine with its default settings.
pub(crate) struct Engine {
    engine: raft_engine::Engine,
    last: u64,
    entries: Vec<BytesValue>,
    batch: LogBatch,
}

/// raft-engine stores protobuf messages. This is the smallest suitable message: bytes that begin with the
/// index of the entry.
#[derive(Clone)]
pub(crate) struct IndexedBytes;

impl MessageExt for IndexedBytes {
    type Entry = BytesValue;

    fn index(entry: &BytesValue) -> u64 {
        entry.value.first_chunk().map_or(0, |index| u64::from_le_bytes(*index))
    }
}

impl Engine {
    pub(crate) fn open(folder: &Path) -> Result<Engine, Error> {
        let config = Config { dir: folder.to_string_lossy().into_owned(), ..Config::default() };
        let engine = raft_engine::Engine::open(config)?;
        let last = engine.last_index(REGION).unwrap_or(0);
        Ok(Engine { engine, last, entries: Vec::new(), batch: LogBatch::default() })
    }
}

impl Log for Engine {
    fn prepare(&mut self, count: usize, bytes: usize) {
        let entry = |(payload, index): (Bytes, u64)| {
            let value = [&index.to_le_bytes(), &payload[..]].concat();
            BytesValue { value, ..BytesValue::default() }
        };
        let entries = payloads(self.last + 1, count, bytes).into_iter().zip(self.last + 1..);
        self.entries = entries.map(entry).collect();
        self.last += count as u64;
    }

    fn append(&mut self) -> Result<(), Error> {
        self.batch.add_entries::<IndexedBytes>(REGION, &self.entries)?;
        self.engine.write(&mut self.batch, true)?;
        Ok(())
    }

    fn last_index(&self) -> u64 {
        self.last
    }
}
