//! The format of a backup, and how to write and read it. A snapshot on disk has the same format.
//!
//! A file consists of a header, chunks of 256 KiB, and a footer with the totals. Each part has its own
//! checksum. So a reader finds every damaged or missing byte, and needs no more memory than a chunk, or than
//! a shard if the cluster is sharded.

pub(crate) mod layout;
pub(crate) mod old_data;
mod sharded;

use std::{
    fs::File,
    io::{self, BufReader, Read, Write},
    ops::Range,
    path::Path,
};

use self::layout::{
    CHUNK_HEADER_BYTES, FOOTER_BYTES, Footer, PREFIX_BYTES, Totals, encode_chunk_header, u32_at, u64_at,
};
pub use self::sharded::SavedShard;
pub(crate) use self::sharded::ShardWriter;
use crate::model::{
    entry::{SnapshotMeta, SnapshotView},
    types::{ClusterId, LogId, NodeId},
};

/// The size of every chunk except the last one.
pub const CHUNK_BYTES: usize = 256 << 10;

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
