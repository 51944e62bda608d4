//! The file HARDSTATE, with the term and the vote of the node.
//!
//! Whether the file is older than the log is checked in `recovery.rs`, because this needs both.
//!
//! The file has four slots: two copies of the latest record, and two of the previous one. Write number N
//! fills both slots of pair N mod 2 and then flushes them, so it never touches the other pair. A slot fits
//! into one sector, so after a crash it contains either the old or the new record. If both copies of a pair
//! are unreadable, the disk has damaged them, and the latest vote may be lost. Then the node must not start,
//! because the other nodes can't restore a vote.
//!
//! The record is longer if it contains a fence. So a program that does not know fences treats the record as
//! damaged, instead of ignoring the fence.

use std::{io, path::PathBuf, sync::Arc};

use raft_actor::{
    storage::StorageError,
    types::{HardState, NodeId, Term},
};

use crate::{
    disk::{Disk, DiskFile},
    encoding::{crc32c_of, is_zero, u32_at, u64_at},
    error::{ADVICE, corrupt, io_error, space_error, unknown_format},
};

const MAGIC: u32 = 0x5448_5246;
const SLOT_BYTES: usize = 4096;
const RECORD_BYTES: usize = 64;
const FENCED_BYTES: usize = 72;
const HAS_VOTE: u64 = 1;
const HAS_FENCE: u64 = 2;
/// The slots are far apart, so that one bad spot on the disk destroys only one copy.
const SLOT_OFFSETS: [u64; 4] = [0, 64 << 10, 128 << 10, 192 << 10];
const FILE_BYTES: u64 = (192 << 10) + SLOT_BYTES as u64;

/// The content of a slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Record {
    /// The number of this write, from 0.
    pub(crate) seq: u64,
    pub(crate) hard_state: HardState,
    /// The number of the last log frame that was flushed before this write.
    pub(crate) log_seq: u64,
}

/// The open file, and its latest record.
#[derive(Debug)]
pub(crate) struct HardStateFile {
    pub(crate) path: PathBuf,
    file: Arc<dyn DiskFile>,
    incarnation: u128,
    pub(crate) newest: Record,
}

impl HardStateFile {
    /// Creates the file with term 0 and no vote. The caller must flush the directory.
    pub(crate) fn create(disk: &dyn Disk, path: PathBuf, incarnation: u128) -> Result<(), StorageError> {
        let file = disk.create(&path).map_err(space_error("create", &path))?;
        file.write_at(0, &vec![0; FILE_BYTES as usize]).map_err(space_error("write", &path))?;
        for (slot, offset) in SLOT_OFFSETS.iter().enumerate() {
            let record = Record { seq: slot as u64 / 2, ..Record::default() };
            let bytes = encode(&record, incarnation, slot);
            file.write_at(*offset, &bytes).map_err(space_error("write", &path))?;
        }
        file.sync_data().map_err(io_error("flush", &path))
    }

    /// Opens the file and reads the latest record. Restores a damaged copy from the other one.
    pub(crate) fn open(
        disk: &dyn Disk,
        path: PathBuf,
        incarnation: u128,
    ) -> Result<HardStateFile, StorageError> {
        let file = match disk.open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let detail = format!("the file is missing, and with it the node's vote; {ADVICE}");
                return Err(corrupt(&path, 0, detail));
            }
            opened => opened.map_err(io_error("open", &path))?,
        };
        file.sync_data().map_err(io_error("flush", &path))?;
        let size = file.size().map_err(io_error("read the size of", &path))?;
        if size != FILE_BYTES {
            let detail = format!("the file has {size} bytes instead of {FILE_BYTES}; {ADVICE}");
            return Err(corrupt(&path, size.min(FILE_BYTES), detail));
        }
        let mut slots = [None; 4];
        for (slot, offset) in SLOT_OFFSETS.iter().enumerate() {
            let mut block = vec![0; SLOT_BYTES];
            // Treat an unreadable copy like a damaged one: the other copy may be valid.
            let read = file.read_at(*offset, &mut block);
            let flags = u64_at(&block, 32);
            if read.is_ok() && flags > HAS_VOTE | HAS_FENCE && u32_at(&block, 4) == crc(&block, slot) {
                return Err(unknown_format(&path, format!("a record has the flags {flags:#x}")));
            }
            slots[slot] = read.ok().and_then(|()| decode(&block, incarnation, slot));
        }
        let newest_of = |pair: usize| newer(slots[pair * 2], slots[pair * 2 + 1]);
        for pair in 0..2 {
            if newest_of(pair).is_none() {
                let detail = format!(
                    "both copies of a record of term and vote are damaged, so the node may have forgotten \
                     its vote, and a second vote could elect two leaders; {ADVICE}"
                );
                return Err(corrupt(&path, SLOT_OFFSETS[pair * 2], detail));
            }
        }
        let newest = newer(newest_of(0), newest_of(1)).unwrap_or_default();
        let opened = HardStateFile { path, file, incarnation, newest };
        for pair in 0..2 {
            if slots[pair * 2] != slots[pair * 2 + 1] {
                tracing::warn!(
                    path = %opened.path.display(),
                    "restoring a damaged copy of term and vote from the other one"
                );
                opened.put(newest_of(pair).unwrap_or_default())?;
            }
        }
        Ok(opened)
    }

    /// Writes both copies of the next record, and flushes them.
    pub(crate) fn write(&mut self, hard_state: HardState, log_seq: u64) -> Result<(), StorageError> {
        let record = Record { seq: self.newest.seq + 1, hard_state, log_seq };
        self.put(record)?;
        self.newest = record;
        Ok(())
    }

    pub(crate) fn put(&self, record: Record) -> Result<(), StorageError> {
        let pair = (record.seq % 2) as usize * 2;
        for slot in [pair, pair + 1] {
            let bytes = encode(&record, self.incarnation, slot);
            self.file.write_at(SLOT_OFFSETS[slot], &bytes).map_err(space_error("write", &self.path))?;
        }
        self.file.sync_data().map_err(io_error("flush", &self.path))
    }
}

/// Returns whether any readable slot has a term or a vote. Changes nothing, so the node may be running.
pub(crate) fn has_term(file: &dyn DiskFile, incarnation: u128) -> bool {
    SLOT_OFFSETS.iter().enumerate().any(|(slot, offset)| {
        let mut block: Vec<u8> = vec![0; SLOT_BYTES];
        let record: Option<Record> =
            file.read_at(*offset, &mut block).ok().and_then(|()| decode(&block, incarnation, slot));
        record.is_some_and(|record| record.hard_state != HardState::default())
    })
}

/// Returns the record with the higher number. Unreadable slots are `None`.
fn newer(one: Option<Record>, other: Option<Record>) -> Option<Record> {
    [one, other].into_iter().flatten().max_by_key(|record| record.seq)
}

fn encode(record: &Record, incarnation: u128, slot: usize) -> Vec<u8> {
    let mut bytes = vec![0; SLOT_BYTES];
    let mut put = |at: usize, value: &[u8]| bytes[at..at + value.len()].copy_from_slice(value);
    let vote = record.hard_state.voted_for;
    put(0, &MAGIC.to_le_bytes());
    put(8, &record.seq.to_le_bytes());
    put(16, &record.hard_state.term.0.to_le_bytes());
    put(24, &vote.map_or(0, |node| node.0).to_le_bytes());
    let fence = record.hard_state.fence;
    let flags = if vote.is_some() { HAS_VOTE } else { 0 } | if fence.is_some() { HAS_FENCE } else { 0 };
    put(32, &flags.to_le_bytes());
    put(40, &record.log_seq.to_le_bytes());
    put(48, &incarnation.to_le_bytes());
    put(64, &fence.map_or(0, |fence| fence.0).to_le_bytes());
    let crc = crc(&bytes, slot);
    bytes[4..8].copy_from_slice(&crc.to_le_bytes());
    bytes
}

fn decode(bytes: &[u8], incarnation: u128, slot: usize) -> Option<Record> {
    let flags = u64_at(bytes, 32);
    let is_ours = u32_at(bytes, 0) == MAGIC
        && u32_at(bytes, 4) == crc(bytes, slot)
        && bytes[48..64] == incarnation.to_le_bytes()
        && is_zero(&bytes[record_bytes(bytes)..])
        && flags <= HAS_VOTE | HAS_FENCE;
    let record = Record {
        seq: u64_at(bytes, 8),
        hard_state: HardState {
            term: Term(u64_at(bytes, 16)),
            voted_for: (flags & HAS_VOTE != 0).then(|| NodeId(u64_at(bytes, 24))),
            fence: (flags & HAS_FENCE != 0).then(|| Term(u64_at(bytes, RECORD_BYTES))),
        },
        log_seq: u64_at(bytes, 40),
    };
    (is_ours && record.seq % 2 == slot as u64 / 2).then_some(record)
}

fn record_bytes(bytes: &[u8]) -> usize {
    if u64_at(bytes, 32) & HAS_FENCE == 0 { RECORD_BYTES } else { FENCED_BYTES }
}

fn crc(bytes: &[u8], slot: usize) -> u32 {
    crc32c_of([&[slot as u8], &bytes[8..record_bytes(bytes)]])
}
