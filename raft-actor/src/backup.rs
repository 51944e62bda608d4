//! The format of a backup, and how to write and read it. A snapshot on disk has the same format.
//!
//! A file consists of a header, chunks of 256 KiB, and a footer with the totals. Each part has its own
//! checksum. So a reader finds every damaged or missing byte, and needs no more memory than a chunk, or than
//! a shard if the cluster is sharded.

mod sharded;

use std::{
    fs::File,
    io::{self, BufReader, Read, Write},
    ops::Range,
    path::Path,
};

use crc_fast::{CrcAlgorithm, Digest};
use serde::{Deserialize, Serialize};

pub use self::sharded::SavedShard;
pub(crate) use self::sharded::ShardWriter;
use crate::{
    entry::{SnapshotMeta, SnapshotView},
    membership::Membership,
    stored::decode_exact,
    types::{ClusterId, ClusterTime, LogId, NodeId},
};

/// The major version of the format. Older programs reject a file with a higher version.
pub const FORMAT_MAJOR: u16 = 1;
/// The minor version of the format. Older programs ignore what it adds.
pub const FORMAT_MINOR: u16 = 0;

/// The length of a header is a multiple of this.
pub const BLOCK_BYTES: u64 = 4096;
/// The length of the fixed part at the beginning of a header.
pub const PREFIX_BYTES: usize = 20;
/// The size of every chunk except the last one.
pub const CHUNK_BYTES: usize = 256 << 10;
/// Number, length and checksum of a chunk.
pub const CHUNK_HEADER_BYTES: usize = 16;
/// The length of a footer.
pub const FOOTER_BYTES: usize = 32;

const MAGIC: u32 = 0x4e53_4652;
const FOOTER_MAGIC: u32 = 0x4653_4652;
/// The maximum size of a header. Membership lists are small, so a larger header is damaged.
const HEADER_BYTES_MAX: u64 = 16 << 20;

/// A copy of the state of a node, from [`Node::backup`](crate::node::Node::backup).
pub struct Backup {
    pub(crate) node_id: NodeId,
    pub(crate) snapshot: SnapshotMeta,
    pub(crate) view: SnapshotView,
}

impl Backup {
    /// Returns the last entry that the state contains.
    pub fn last(&self) -> LogId {
        self.snapshot.last
    }

    /// Writes the backup. This can take long, so call it on a thread of its own.
    ///
    /// # Errors
    ///
    /// `writer` returns an error, or the state machine can't write the state or read it back.
    /// [`SnapshotError::of_view`](crate::error::SnapshotError::of_view) tells the two apart.
    pub fn write_to(self, cluster_id: ClusterId, writer: &mut dyn Write) -> io::Result<()> {
        let Backup { node_id, snapshot, view } = self;
        write_file(&Header { cluster_id, node_id, snapshot }, writer, view)
    }
}

pub(crate) fn write_file(header: &Header, writer: &mut dyn Write, view: SnapshotView) -> io::Result<()> {
    writer.write_all(&header.encode().map_err(io::Error::other)?)?;
    let mut chunks = ChunkWriter::new(header.snapshot.id, writer);
    view(&mut chunks)?;
    chunks.finish().map(drop)
}

/// Divides the state into chunks.
struct ChunkWriter<W> {
    id: u64,
    writer: W,
    /// The incomplete chunk.
    buffer: Vec<u8>,
    totals: Totals,
}

impl<W: Write> ChunkWriter<W> {
    fn new(id: u64, writer: W) -> ChunkWriter<W> {
        ChunkWriter { id, writer, buffer: Vec::with_capacity(CHUNK_BYTES), totals: Totals::default() }
    }

    fn write_chunk(&mut self) -> io::Result<()> {
        let (head, checksum) = encode_chunk_header(self.id, self.totals.chunks, &self.buffer);
        self.writer.write_all(&head)?;
        self.writer.write_all(&self.buffer)?;
        self.totals.add(self.buffer.len(), checksum);
        self.buffer.clear();
        Ok(())
    }

    fn finish(mut self) -> io::Result<W> {
        if !self.buffer.is_empty() {
            self.write_chunk()?;
        }
        self.writer.write_all(&self.totals.footer().encode(self.id))?;
        self.writer.flush()?;
        Ok(self.writer)
    }
}

impl<W: Write> Write for ChunkWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(CHUNK_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..taken]);
        if self.buffer.len() == CHUNK_BYTES {
            self.write_chunk()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads a backup. [`Read`] returns the state. At the end, it fails if anything is missing.
pub struct BackupReader<R> {
    reader: R,
    header: Header,
    /// The current chunk, and how much of it was returned.
    chunk: Vec<u8>,
    taken: usize,
    totals: Totals,
    is_complete: bool,
    /// The unread shards, if the cluster is sharded.
    shards: Option<Range<u32>>,
}

impl BackupReader<BufReader<File>> {
    /// Opens a file, and reads its header.
    ///
    /// # Errors
    ///
    /// The file can't be read, or it is not a backup.
    pub fn open(file: &Path) -> io::Result<BackupReader<BufReader<File>>> {
        BackupReader::new(BufReader::with_capacity(CHUNK_BYTES, File::open(file)?))
    }
}

impl<R: Read> BackupReader<R> {
    /// Reads the header.
    ///
    /// # Errors
    ///
    /// `reader` returns an error, or the data does not begin like a backup.
    pub fn new(mut reader: R) -> io::Result<BackupReader<R>> {
        let mut prefix = [0; PREFIX_BYTES];
        read_exact(&mut reader, &mut prefix)?;
        let shards: Option<Range<u32>> = sharded::decode_prefix(&prefix)?.map(|shards| 0..shards);
        if shards.is_some() {
            read_exact(&mut reader, &mut prefix)?;
        }
        let (header_bytes, body_bytes) = Header::lengths(&prefix).map_err(invalid)?;
        let mut rest = vec![0; header_bytes as usize - PREFIX_BYTES];
        read_exact(&mut reader, &mut rest)?;
        let header = Header::decode(&prefix, &rest[..body_bytes]).map_err(invalid)?;
        if rest[body_bytes..].iter().any(|byte| *byte != 0) {
            return Err(invalid("the end of the header is damaged"));
        }
        let (chunk, totals) = (Vec::new(), Totals::default());
        Ok(BackupReader { reader, header, chunk, taken: 0, totals, is_complete: false, shards })
    }

    /// Returns where the backup comes from, and what it contains. The size is missing.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Reads and checks everything that is left. Returns the size of the state in bytes.
    ///
    /// # Errors
    ///
    /// The file can't be read, or it is damaged.
    pub fn verify(mut self) -> io::Result<u64> {
        while self.next_shard()?.is_some() {}
        while !self.is_complete {
            self.next_chunk()?;
        }
        Ok(self.totals.bytes)
    }

    /// Reads the next chunk, or the footer if there is none.
    fn next_chunk(&mut self) -> io::Result<()> {
        let (id, number) = (self.header.snapshot.id, self.totals.chunks);
        let mut head = [0; CHUNK_HEADER_BYTES];
        read_exact(&mut self.reader, &mut head)?;
        self.taken = 0;
        if u64_at(&head, 0) != number {
            self.chunk.clear();
            return self.read_footer(&head);
        }
        let length = u32_at(&head, 8) as usize;
        if length == 0 || length > CHUNK_BYTES {
            return Err(invalid(format!("chunk {number} is damaged")));
        }
        self.chunk.resize(length, 0);
        read_exact(&mut self.reader, &mut self.chunk)?;
        let (expected, checksum) = encode_chunk_header(id, number, &self.chunk);
        if head != expected {
            return Err(invalid(format!("chunk {number} is damaged")));
        }
        self.totals.add(length, checksum);
        Ok(())
    }

    /// Reads the rest of the footer, and compares it with the chunks.
    fn read_footer(&mut self, head: &[u8; CHUNK_HEADER_BYTES]) -> io::Result<()> {
        let mut footer = [0; FOOTER_BYTES];
        footer[..CHUNK_HEADER_BYTES].copy_from_slice(head);
        read_exact(&mut self.reader, &mut footer[CHUNK_HEADER_BYTES..])?;
        let (id, chunks) = (self.header.snapshot.id, self.totals.chunks);
        let is_whole = Footer::decode(id, &footer) == Some(self.totals.footer());
        if !is_whole || chunks != self.totals.bytes.div_ceil(CHUNK_BYTES as u64) {
            return Err(invalid(format!("the part after chunk {chunks} is damaged")));
        }
        if self.reader.read(&mut [0])? > 0 {
            return Err(invalid("the file continues after its end"));
        }
        self.is_complete = true;
        Ok(())
    }
}

impl<R: Read> Read for BackupReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.taken == self.chunk.len() && !self.is_complete {
            self.next_chunk()?;
        }
        let count = buffer.len().min(self.chunk.len() - self.taken);
        buffer[..count].copy_from_slice(&self.chunk[self.taken..self.taken + count]);
        self.taken += count;
        Ok(count)
    }
}

fn read_exact(reader: &mut impl Read, buffer: &mut [u8]) -> io::Result<()> {
    reader.read_exact(buffer).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => invalid("the end of the file is missing"),
        _ => error,
    })
}

fn invalid(problem: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, problem)
}

/// The header of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    /// The cluster that the state comes from.
    pub cluster_id: ClusterId,
    /// The node that has written the file.
    pub node_id: NodeId,
    /// Describes the state. The size is missing, because it is in the footer.
    pub snapshot: SnapshotMeta,
}

/// The content of the header, encoded with Postcard.
#[derive(Serialize, Deserialize)]
struct Body {
    cluster_id: ClusterId,
    node_id: NodeId,
    id: u64,
    last: LogId,
    time: ClusterTime,
    membership_log_id: LogId,
    membership: Box<Membership>,
    without_state: bool,
}

/// Why a header can't be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeaderError {
    /// A newer version of the program has written the file.
    #[error(
        "the file has {}format {}, but this program reads format {FORMAT_MAJOR}.{FORMAT_MINOR}; use the \
         newer version",
        if *.0 == FORMAT_MAJOR { "an unknown variant of " } else { "" },
        .0
    )]
    Newer(u16),
    /// The file is damaged, or it is another kind of file.
    #[error("{problem}")]
    Damaged {
        /// Where the problem is, in bytes.
        offset: u64,
        /// The reason.
        problem: String,
    },
}

impl HeaderError {
    fn damaged(offset: u64, problem: impl Into<String>) -> HeaderError {
        HeaderError::Damaged { offset, problem: problem.into() }
    }
}

impl Header {
    /// Encodes the header. Its length is a multiple of [`BLOCK_BYTES`].
    ///
    /// # Errors
    ///
    /// The member list can't be encoded.
    pub fn encode(&self) -> Result<Vec<u8>, postcard::Error> {
        let Header { cluster_id, node_id, snapshot } = self;
        let SnapshotMeta { id, last, time, membership_log_id, without_state, .. } = *snapshot;
        let membership = snapshot.membership.clone();
        let (cluster_id, node_id) = (*cluster_id, *node_id);
        let body = Body { cluster_id, node_id, id, last, time, membership_log_id, membership, without_state };
        let body = postcard::to_allocvec(&body)?;
        let header_bytes = header_bytes(body.len());
        let mut header = Vec::with_capacity(header_bytes as usize);
        header.extend_from_slice(&MAGIC.to_le_bytes());
        header.extend_from_slice(&FORMAT_MAJOR.to_le_bytes());
        header.extend_from_slice(&snapshot.membership.format_minor().to_le_bytes());
        header.extend_from_slice(&(header_bytes as u32).to_le_bytes());
        header.extend_from_slice(&(body.len() as u32).to_le_bytes());
        let checksum = checksum_of([&header, &body]);
        header.extend_from_slice(&checksum.to_le_bytes());
        header.extend_from_slice(&body);
        header.resize(header_bytes as usize, 0);
        Ok(header)
    }

    /// Returns the length of the whole header, and the length of the part that follows the prefix.
    ///
    /// # Errors
    ///
    /// The prefix is damaged, or belongs to a newer format.
    pub fn lengths(prefix: &[u8; PREFIX_BYTES]) -> Result<(u64, usize), HeaderError> {
        if u32_at(prefix, 0) != MAGIC {
            return Err(HeaderError::damaged(0, "the file is not a snapshot"));
        }
        let major = u16::from_le_bytes([prefix[4], prefix[5]]);
        if major > FORMAT_MAJOR {
            return Err(HeaderError::Newer(major));
        }
        let (bytes, body_bytes) = (u64::from(u32_at(prefix, 8)), u32_at(prefix, 12) as usize);
        if bytes > HEADER_BYTES_MAX || bytes != header_bytes(body_bytes) {
            return Err(HeaderError::damaged(8, "the length in the header is impossible"));
        }
        Ok((bytes, body_bytes))
    }

    /// Decodes a header from its prefix and the part that follows.
    ///
    /// # Errors
    ///
    /// The header is damaged, or has an unknown format.
    pub fn decode(prefix: &[u8; PREFIX_BYTES], body: &[u8]) -> Result<Header, HeaderError> {
        if checksum_of([&prefix[..16], body]) != u32_at(prefix, 16) {
            return Err(HeaderError::damaged(16, "the checksum of the header is wrong"));
        }
        let [major, minor] = [4, 6].map(|at| u16::from_le_bytes([prefix[at], prefix[at + 1]]));
        let body = match (major, minor) {
            (FORMAT_MAJOR, FORMAT_MINOR) => match decode_exact(body) {
                None => return Header::of_first_layout(body).ok_or(HeaderError::Newer(major)),
                body => body,
            },
            // A later minor version can append fields.
            (FORMAT_MAJOR, _) => postcard::from_bytes(body).ok(),
            _ => None,
        };
        // The checksum is correct, so this is no damage.
        let body = body.ok_or(HeaderError::Newer(major))?;
        let Body { cluster_id, node_id, id, last, time, membership_log_id, membership, without_state } = body;
        let size_bytes = 0;
        let snapshot =
            SnapshotMeta { id, last, time, membership, membership_log_id, size_bytes, without_state };
        Ok(Header { cluster_id, node_id, snapshot })
    }
}

fn header_bytes(body_bytes: usize) -> u64 {
    ((PREFIX_BYTES + body_bytes) as u64).next_multiple_of(BLOCK_BYTES)
}

/// Returns the header of a chunk, and its checksum. The checksum includes the id of the snapshot and the
/// number of the chunk.
pub fn encode_chunk_header(id: u64, number: u64, data: &[u8]) -> ([u8; CHUNK_HEADER_BYTES], u32) {
    let mut header = [0; CHUNK_HEADER_BYTES];
    header[..8].copy_from_slice(&number.to_le_bytes());
    header[8..12].copy_from_slice(&(data.len() as u32).to_le_bytes());
    let checksum = checksum_of([&id.to_le_bytes(), &header[..12], data]);
    header[12..].copy_from_slice(&checksum.to_le_bytes());
    (header, checksum)
}

/// The totals of the chunks of a file.
#[derive(Clone, Debug)]
pub struct Totals {
    /// The number of chunks.
    pub chunks: u64,
    /// The number of bytes in all chunks.
    pub bytes: u64,
    checksums: Digest,
}

impl Default for Totals {
    fn default() -> Totals {
        Totals { chunks: 0, bytes: 0, checksums: Digest::new(CrcAlgorithm::Crc32Iscsi) }
    }
}

impl Totals {
    /// Counts a chunk with this length and checksum.
    pub fn add(&mut self, bytes: usize, checksum: u32) {
        self.chunks += 1;
        self.bytes += bytes as u64;
        self.checksums.update(&checksum.to_le_bytes());
    }

    /// Returns the footer of a file with these chunks.
    pub fn footer(&self) -> Footer {
        Footer { chunks: self.chunks, bytes: self.bytes, checksums: self.checksums.finalize() as u32 }
    }
}

/// The end of a file: the totals, and a checksum of all checksums.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct Footer {
    pub chunks: u64,
    pub bytes: u64,
    pub checksums: u32,
}

impl Footer {
    /// Encodes the footer of the snapshot with this id.
    pub fn encode(self, id: u64) -> [u8; FOOTER_BYTES] {
        let mut footer = [0; FOOTER_BYTES];
        footer[..4].copy_from_slice(&FOOTER_MAGIC.to_le_bytes());
        footer[4..8].copy_from_slice(&self.checksums.to_le_bytes());
        footer[8..16].copy_from_slice(&self.chunks.to_le_bytes());
        footer[16..24].copy_from_slice(&self.bytes.to_le_bytes());
        let checksum = checksum_of([&id.to_le_bytes(), &footer[..28]]);
        footer[28..].copy_from_slice(&checksum.to_le_bytes());
        footer
    }

    /// Decodes a footer. Returns `None` if it is damaged, or belongs to another snapshot.
    pub fn decode(id: u64, bytes: &[u8; FOOTER_BYTES]) -> Option<Footer> {
        let is_one = u32_at(bytes, 0) == FOOTER_MAGIC
            && checksum_of([&id.to_le_bytes(), &bytes[..28]]) == u32_at(bytes, 28);
        is_one.then(|| Footer {
            checksums: u32_at(bytes, 4),
            chunks: u64_at(bytes, 8),
            bytes: u64_at(bytes, 16),
        })
    }
}

/// Returns the CRC-32C of several parts, as if they were one.
fn checksum_of<const PARTS: usize>(parts: [&[u8]; PARTS]) -> u32 {
    let mut checksum = Digest::new(CrcAlgorithm::Crc32Iscsi);
    parts.into_iter().for_each(|part| checksum.update(part));
    checksum.finalize() as u32
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("the slice has four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("the slice has eight bytes"))
}
