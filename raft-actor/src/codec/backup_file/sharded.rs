//! The backup of a sharded cluster: a prefix with the number of shards, and then a file in the format of one
//! group, whose state consists of all shards in their order.

use std::io::{self, Read, Write};

use bytes::Bytes;

use super::{
    BackupReader, CHUNK_BYTES, ChunkWriter, Header, invalid,
    layout::{MAGIC, PREFIX_BYTES, checksum_of, u32_at, u64_at},
};
use crate::model::types::ShardId;

/// Programs that know only backups of one group reject this major version.
const SHARDED_MAJOR: u16 = 2;

/// The number, the version and the length of a shard.
const SHARD_HEADER_BYTES: usize = 16;

/// One shard in a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SavedShard {
    /// The number of the shard.
    pub shard: ShardId,
    /// The version of the application that was in force.
    pub version: u32,
    /// The state of the shard, with its sessions and its time.
    pub data: Bytes,
}

impl SavedShard {
    /// Returns the CRC-32C of the data.
    pub fn checksum(&self) -> u32 {
        checksum_of([&self.data])
    }
}

fn encode_prefix(shards: u32) -> [u8; PREFIX_BYTES] {
    let mut prefix: [u8; PREFIX_BYTES] = [0; PREFIX_BYTES];
    prefix[..4].copy_from_slice(&MAGIC.to_le_bytes());
    prefix[4..6].copy_from_slice(&SHARDED_MAJOR.to_le_bytes());
    prefix[8..12].copy_from_slice(&shards.to_le_bytes());
    let checksum: u32 = checksum_of([&prefix[..16]]);
    prefix[16..].copy_from_slice(&checksum.to_le_bytes());
    prefix
}

/// Returns the number of shards, or `None` if the file does not begin like the backup of a sharded cluster.
pub(super) fn decode_prefix(prefix: &[u8; PREFIX_BYTES]) -> io::Result<Option<u32>> {
    let shards: u32 = u32_at(prefix, 8);
    let expected: [u8; PREFIX_BYTES] = encode_prefix(shards);
    // The header of one group has the length of its body in the bytes 12 to 15.
    if prefix[..6] != expected[..6] || u32_at(prefix, 12) != 0 {
        return Ok(None);
    }
    if shards == 0 || checksum_of([&prefix[..16]]) != u32_at(prefix, 16) {
        return Err(invalid("the header is damaged"));
    }
    Ok(Some(shards))
}

impl<R: Read> BackupReader<R> {
    /// Returns the number of shards, or `None` if this is the backup of one Raft group.
    pub fn shards(&self) -> Option<u32> {
        self.shards.as_ref().map(|unread| unread.end)
    }

    /// Reads the next shard. Returns `None` at the end of a complete file, and for the backup of one group.
    ///
    /// # Errors
    ///
    /// The file can't be read, it is damaged, or it does not contain each shard exactly once.
    pub fn next_shard(&mut self) -> io::Result<Option<SavedShard>> {
        let Some(unread) = &mut self.shards else { return Ok(None) };
        let Some(shard) = unread.next() else {
            return match self.read(&mut [0])? {
                0 => Ok(None),
                _ => Err(invalid("the file continues after its last shard")),
            };
        };
        let missing = || invalid(format!("shard {shard} is missing"));
        let mut read = |length: u64| {
            // The length may be wrong, so allocate only as much as arrives.
            let mut bytes: Vec<u8> = Vec::new();
            let count: u64 = self.by_ref().take(length).read_to_end(&mut bytes)? as u64;
            if count == length { Ok(bytes) } else { Err(missing()) }
        };
        let head: Vec<u8> = read(SHARD_HEADER_BYTES as u64)?;
        if u32_at(&head, 0) != shard {
            return Err(missing());
        }
        let data: Bytes = read(u64_at(&head, 8))?.into();
        Ok(Some(SavedShard { shard: ShardId(shard), version: u32_at(&head, 4), data }))
    }
}

/// Turns shards into the pieces of a file.
pub(crate) struct ShardWriter {
    chunks: ChunkWriter<Vec<u8>>,
    /// The rest of the current shard.
    unwritten: Bytes,
}

impl ShardWriter {
    pub(crate) fn new(
        header: &Header,
        shards: u32,
    ) -> Result<ShardWriter, crate::model::error::postcard_error::PostcardError> {
        let start: Vec<u8> = [&encode_prefix(shards), header.encode()?.as_slice()].concat();
        Ok(ShardWriter { chunks: ChunkWriter::new(header.snapshot.id, start), unwritten: Bytes::new() })
    }

    /// Adds a shard. Call this only after [`ShardWriter::next_piece`] has returned `None`.
    pub(crate) fn add(&mut self, SavedShard { shard, version, data }: SavedShard) {
        self.write(&shard.0.to_le_bytes());
        self.write(&version.to_le_bytes());
        self.write(&(data.len() as u64).to_le_bytes());
        self.unwritten = data;
    }

    /// Returns `None` if the writer needs the next shard.
    pub(crate) fn next_piece(&mut self) -> Option<Bytes> {
        // Taking the data frees it as soon as it is written.
        let mut data: Bytes = std::mem::take(&mut self.unwritten);
        self.write(&data.split_to(data.len().min(CHUNK_BYTES)));
        if !data.is_empty() {
            self.unwritten = data;
        }
        Some(Bytes::from(std::mem::take(&mut self.chunks.writer))).filter(|piece| !piece.is_empty())
    }

    /// Returns the last piece.
    pub(crate) fn finish(self) -> Bytes {
        self.chunks.finish().expect("writing to memory can't fail").into()
    }

    fn write(&mut self, bytes: &[u8]) {
        self.chunks.write_all(bytes).expect("writing to memory can't fail");
    }
}
