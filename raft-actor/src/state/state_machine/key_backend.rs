//! A database that keeps the idempotency keys on disk. This is public only for our store.
//!
//! The keys are packed into chunks, and each chunk is one of the [`Records`].

#![allow(missing_docs, reason = "the module is no part of the stable API")]

use std::{fmt::Debug, io, panic::RefUnwindSafe, sync::Arc};

use super::{RecordChange, Records, StateMachineError};
use crate::model::entry::SnapshotView;

/// These begin the record of a chunk, and that of a single key. To a release that lacks the format, either is
/// an output without a session, which it refuses. No other record lies between them.
pub const CHUNK_PREFIX: &[u8] = b"session/\xff\xff\xff\xff\xff\xff\xff\xfe";
pub const KEY_PREFIX: &[u8] = b"session/\xff\xff\xff\xff\xff\xff\xff\xff";

/// Receives the name and the bytes of a chunk.
pub type VisitChunk<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<(), StateMachineError>;

/// Replaces the methods of a state machine that would have all records in memory.
pub trait KeyBackend {
    /// The result keeps the current file open, so it must not outlive one batch.
    fn chunks(&self) -> Arc<dyn ChunkStore>;

    /// Does the same as `load_records`, but passes the chunks to `visit`, in ascending order.
    fn load_without_chunks(&mut self, visit: VisitChunk<'_>) -> Result<Records, StateMachineError>;

    /// Does the same as `snapshot`, but the view first writes the bytes of all chunks.
    fn snapshot_with_chunks(&mut self) -> Result<SnapshotView, StateMachineError>;

    /// Does the same as `restore`, and stores the chunks together with `records`.
    fn restore_with_chunks(
        &mut self,
        records: &Records,
        snapshot: &mut dyn ChunkReader,
    ) -> Result<(), StateMachineError>;
}

/// The chunks in the transaction of the current batch.
///
/// No caller can mistake an error for an absent key: a failed access fails the database, and unwinds.
pub trait ChunkStore: Debug + RefUnwindSafe + Send + Sync {
    /// Returns a chunk that must exist.
    fn read(&self, name: &[u8]) -> Vec<u8>;

    fn write(&self, changes: Vec<RecordChange>);

    /// Tells the database how much space all chunks take.
    fn note_size(&self, chunks: u64, bytes: u64);
}

/// A snapshot from its first key on. After the last chunk, `read` returns the state machine's part.
pub trait ChunkReader: io::Read {
    /// Returns the record of the next chunk.
    fn next_chunk(&mut self) -> io::Result<Option<(Vec<u8>, Vec<u8>)>>;
}
