//! One snapshot on the disk: how to write and read it. [`raft_actor::backup`] defines the format.
//!
//! Each chunk has its own checksum, so an interrupted transfer can continue after the last complete chunk.

use std::{
    collections::VecDeque,
    io::{self, Read, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use raft_actor::{
    backup::{CHUNK_BYTES, Header},
    entry::SnapshotMeta,
    internal::backup::{
        BLOCK_BYTES, CHUNK_HEADER_BYTES, FOOTER_BYTES, FORMAT_MAJOR, Footer, HeaderError, PREFIX_BYTES,
        Totals, encode_chunk_header,
    },
    storage::StorageError,
};

use crate::{
    disk::{Disk, DiskFile},
    encoding::{u32_at, u64_at},
    error::{ADVICE, corrupt, io_error, space_error, unreadable},
    identity::Identity,
};

/// How much to write between two flushes. Small steps keep the flushes of the log short.
const SYNC_BYTES: u64 = 8 << 20;

/// Returns an error if the snapshot belongs to another node.
fn check_owner(header: &Header, identity: Identity, path: &Path) -> Result<(), StorageError> {
    let owner = owner_of(header);
    if owner == identity {
        return Ok(());
    }
    Err(StorageError::Refused(format!(
        "{} belongs to node {} of cluster {}, but this is node {} of cluster {}; give each node its own \
         directory",
        path.display(),
        owner.node_id,
        owner.cluster_id,
        identity.node_id,
        identity.cluster_id
    )))
}

fn owner_of(header: &Header) -> Identity {
    Identity { cluster_id: header.cluster_id, node_id: header.node_id }
}

/// Reads and checks the header of a file. Also returns its length.
fn decode_header(file: &dyn DiskFile, path: &Path) -> Result<(Header, u64), StorageError> {
    let bad = |offset: u64, what: &str| corrupt(path, offset, format!("{what}; {ADVICE}"));
    let wrong = |error: HeaderError| match error {
        HeaderError::Damaged { offset, problem } => bad(offset, &problem),
        HeaderError::Newer(_) => StorageError::Refused(format!("{}: {error}", path.display())),
    };
    let size = file.size().map_err(io_error("read the size of", path))?;
    if size < BLOCK_BYTES {
        return Err(bad(size, "the file is too short for a snapshot"));
    }
    let mut prefix = [0; PREFIX_BYTES];
    file.read_at(0, &mut prefix).map_err(|source| bad(0, &unreadable(&source)))?;
    let decode = |prefix: &[u8; PREFIX_BYTES]| {
        let (header_bytes, body_bytes) = Header::lengths(prefix).map_err(wrong)?;
        if header_bytes > size {
            return Err(bad(8, "the length in the header is impossible"));
        }
        let mut body = vec![0; body_bytes];
        file.read_at(PREFIX_BYTES as u64, &mut body).map_err(|source| bad(20, &unreadable(&source)))?;
        Ok((Header::decode(prefix, &body).map_err(wrong)?, header_bytes))
    };
    decode(&prefix).map_err(|error| {
        let major: u16 = u16::from_le_bytes([prefix[4], prefix[5]]);
        prefix[4..6].copy_from_slice(&FORMAT_MAJOR.to_le_bytes());
        match decode(&prefix) {
            Ok(_) => {
                bad(4, &format!("the file has format {major}, but the checksum of format {FORMAT_MAJOR}"))
            }
            Err(_) => error,
        }
    })
}

/// Reads chunk `number`, which starts at `position`. Returns its data and its checksum.
fn read_chunk(
    file: &dyn DiskFile,
    path: &Path,
    id: u64,
    number: u64,
    position: u64,
) -> Result<(Vec<u8>, u32), StorageError> {
    let bad = |what: &str| corrupt(path, position, format!("chunk {number}: {what}; {ADVICE}"));
    let size = file.size().map_err(io_error("read the size of", path))?;
    if position.saturating_add(CHUNK_HEADER_BYTES as u64) > size {
        return Err(bad("the file ends before this chunk"));
    }
    let mut head = [0; CHUNK_HEADER_BYTES];
    file.read_at(position, &mut head).map_err(|source| bad(&unreadable(&source)))?;
    let length = u32_at(&head, 8) as usize;
    let start = position + CHUNK_HEADER_BYTES as u64;
    if u64_at(&head, 0) != number || length == 0 || length > CHUNK_BYTES || start + length as u64 > size {
        return Err(bad("its header is damaged"));
    }
    let mut data = vec![0; length];
    file.read_at(start, &mut data).map_err(|source| bad(&unreadable(&source)))?;
    let (expected, checksum) = encode_chunk_header(id, number, &data);
    if head != expected {
        return Err(bad("its checksum is wrong"));
    }
    Ok((data, checksum))
}

/// A complete snapshot file.
#[derive(Debug)]
pub(crate) struct SnapshotFile {
    pub(crate) owner: Identity,
    pub(crate) snapshot: SnapshotMeta,
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    header_bytes: u64,
    footer: Footer,
}

impl SnapshotFile {
    /// Reads only the header, so the rest may be damaged. Returns `None` unless it is intact and names
    /// `owner`.
    pub(crate) fn describe(disk: &dyn Disk, path: &Path, owner: Identity) -> Option<SnapshotMeta> {
        let (header, _) = decode_header(&*disk.open_read_only(path).ok()?, path).ok()?;
        (owner_of(&header) == owner).then_some(header.snapshot)
    }

    /// Opens a file, and checks that header, footer and size match. If `identity` is given, the file must
    /// belong to that node.
    pub(crate) fn open(
        disk: &dyn Disk,
        path: &Path,
        identity: Option<Identity>,
    ) -> Result<SnapshotFile, StorageError> {
        let file = disk.open_read_only(path).map_err(io_error("open", path))?;
        let (header, header_bytes) = decode_header(&*file, path)?;
        if let Some(identity) = identity {
            check_owner(&header, identity, path)?;
        }
        let (owner, mut snapshot) = (owner_of(&header), header.snapshot);
        let size = file.size().map_err(io_error("read the size of", path))?;
        let at = size.saturating_sub(FOOTER_BYTES as u64);
        let mut bytes = [0; FOOTER_BYTES];
        let footer = if at >= header_bytes {
            file.read_at(at, &mut bytes)
                .map_err(|source| corrupt(path, at, format!("{}; {ADVICE}", unreadable(&source))))?;
            Footer::decode(snapshot.id, &bytes)
        } else {
            None
        };
        let footer =
            footer.ok_or_else(|| corrupt(path, at, format!("the footer is missing or damaged; {ADVICE}")))?;
        let expected = u128::from(header_bytes)
            + u128::from(footer.bytes)
            + u128::from(footer.chunks) * CHUNK_HEADER_BYTES as u128;
        if expected != u128::from(at) || footer.chunks != footer.bytes.div_ceil(CHUNK_BYTES as u64) {
            return Err(corrupt(
                path,
                at,
                format!("the footer does not match the size of the file; {ADVICE}"),
            ));
        }
        snapshot.size_bytes = footer.bytes;
        Ok(SnapshotFile { owner, snapshot, path: path.to_owned(), file, header_bytes, footer })
    }

    fn chunk(&self, number: u64) -> Result<(Vec<u8>, u32), StorageError> {
        let position = self.header_bytes + number * (CHUNK_HEADER_BYTES + CHUNK_BYTES) as u64;
        let (data, checksum) = read_chunk(&*self.file, &self.path, self.snapshot.id, number, position)?;
        let expected = (self.footer.bytes - number * CHUNK_BYTES as u64).min(CHUNK_BYTES as u64);
        if data.len() as u64 != expected {
            let detail = format!("chunk {number} has {} bytes instead of {expected}; {ADVICE}", data.len());
            return Err(corrupt(&self.path, position, detail));
        }
        Ok((data, checksum))
    }

    /// Reads and checks all chunks.
    pub(crate) fn verify(&self) -> Result<(), StorageError> {
        let mut totals = Totals::default();
        for number in 0..self.footer.chunks {
            let (data, checksum) = self.chunk(number)?;
            totals.add(data.len(), checksum);
        }
        if totals.footer() != self.footer {
            let detail = format!("the checksums of the chunks do not match the footer; {ADVICE}");
            return Err(corrupt(&self.path, self.header_bytes, detail));
        }
        Ok(())
    }

    /// Returns up to `bytes_max` bytes of the state, starting at `offset`.
    pub(crate) fn read(&self, offset: u64, bytes_max: u64) -> Result<Bytes, StorageError> {
        let end = offset.saturating_add(bytes_max).min(self.footer.bytes);
        let mut bytes = Vec::new();
        let mut at = offset;
        while at < end {
            let number = at / CHUNK_BYTES as u64;
            let (data, _) = self.chunk(number)?;
            let first = (at - number * CHUNK_BYTES as u64) as usize;
            let last = data.len().min(first + (end - at) as usize);
            bytes.extend_from_slice(&data[first..last]);
            at += (last - first) as u64;
        }
        Ok(bytes.into())
    }
}

/// Reads the state from start to end. Checks each chunk before returning any of it.
pub(crate) struct SnapshotReader {
    file: SnapshotFile,
    next: u64,
    /// The unread part of the current chunk.
    data: VecDeque<u8>,
}

impl SnapshotReader {
    pub(crate) fn new(file: SnapshotFile) -> SnapshotReader {
        SnapshotReader { file, next: 0, data: VecDeque::new() }
    }
}

impl Read for SnapshotReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.data.is_empty() && self.next < self.file.footer.chunks {
            let chunk = self.file.chunk(self.next);
            self.data = chunk.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?.0.into();
            self.next += 1;
        }
        self.data.read(buffer)
    }
}

/// A snapshot file that is being written. It is complete once it has a footer.
#[derive(Debug)]
pub(crate) struct UnfinishedSnapshot {
    pub(crate) path: PathBuf,
    pub(crate) snapshot: SnapshotMeta,
    file: Arc<dyn DiskFile>,
    /// Where the next chunk goes.
    position: u64,
    /// The totals of the complete chunks.
    totals: Totals,
    /// The incomplete chunk.
    buffer: Vec<u8>,
    unflushed: u64,
}

impl UnfinishedSnapshot {
    /// Creates an empty file, or replaces an existing one.
    pub(crate) fn create(
        disk: &dyn Disk,
        path: &Path,
        identity: Identity,
        snapshot: SnapshotMeta,
    ) -> Result<UnfinishedSnapshot, StorageError> {
        let file = disk.create(path).map_err(space_error("create", path))?;
        let Identity { cluster_id, node_id } = identity;
        let header = Header { cluster_id, node_id, snapshot };
        let bytes = header.encode().map_err(|error| {
            StorageError::Contract(format!("cannot encode the membership of the snapshot: {error}"))
        })?;
        file.write_at(0, &bytes).map_err(space_error("write", path))?;
        Ok(UnfinishedSnapshot::new(path, header.snapshot, file, bytes.len() as u64))
    }

    fn new(
        path: &Path,
        snapshot: SnapshotMeta,
        file: Arc<dyn DiskFile>,
        position: u64,
    ) -> UnfinishedSnapshot {
        UnfinishedSnapshot {
            path: path.to_owned(),
            snapshot,
            file,
            position,
            totals: Totals::default(),
            buffer: Vec::new(),
            unflushed: 0,
        }
    }

    /// Continues an interrupted transfer after the last complete chunk. Returns `None` if the file cannot be
    /// used.
    pub(crate) fn resume(
        disk: &dyn Disk,
        path: &Path,
        identity: Identity,
        snapshot: &SnapshotMeta,
    ) -> Result<Option<UnfinishedSnapshot>, StorageError> {
        let file = disk.open(path).map_err(io_error("open", path))?;
        // A damaged file is not an error, because nothing was acknowledged. The leader sends the snapshot
        // again.
        let Ok((header, header_bytes)) = decode_header(&*file, path) else { return Ok(None) };
        let is_same = owner_of(&header) == identity
            && SnapshotMeta { size_bytes: snapshot.size_bytes, ..header.snapshot } == *snapshot;
        if !is_same {
            return Ok(None);
        }
        let mut part = UnfinishedSnapshot::new(path, snapshot.clone(), file, header_bytes);
        while let Ok((data, checksum)) =
            read_chunk(&*part.file, path, snapshot.id, part.totals.chunks, part.position)
        {
            if data.len() < CHUNK_BYTES || part.totals.bytes + data.len() as u64 > snapshot.size_bytes {
                break;
            }
            part.count_chunk(data.len(), checksum);
        }
        Ok(Some(part))
    }

    fn count_chunk(&mut self, bytes: usize, checksum: u32) {
        self.position += (CHUNK_HEADER_BYTES + bytes) as u64;
        self.totals.add(bytes, checksum);
    }

    /// Returns the number of bytes added so far.
    pub(crate) fn bytes(&self) -> u64 {
        self.totals.bytes + self.buffer.len() as u64
    }

    /// Adds data.
    pub(crate) fn append(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let taken = bytes.len().min(CHUNK_BYTES - self.buffer.len());
            self.buffer.extend_from_slice(&bytes[..taken]);
            bytes = &bytes[taken..];
            if self.buffer.len() == CHUNK_BYTES {
                self.write_chunk()?;
            }
        }
        Ok(())
    }

    fn write_chunk(&mut self) -> io::Result<()> {
        let (head, checksum) = encode_chunk_header(self.snapshot.id, self.totals.chunks, &self.buffer);
        let frame = [&head, &self.buffer[..]].concat();
        self.file.write_at(self.position, &frame)?;
        self.count_chunk(self.buffer.len(), checksum);
        self.buffer.clear();
        self.unflushed += frame.len() as u64;
        if self.unflushed >= SYNC_BYTES {
            self.unflushed = 0;
            // Whatever the kind of the error, a failed flush must not pass for a full disk.
            self.file.sync_data().map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Completes the file: writes the footer and flushes everything.
    pub(crate) fn complete(mut self) -> Result<SnapshotMeta, StorageError> {
        let path = self.path.clone();
        if !self.buffer.is_empty() {
            self.write_chunk().map_err(space_error("write", &path))?;
        }
        let bytes = self.totals.footer().encode(self.snapshot.id);
        self.file.write_at(self.position, &bytes).map_err(space_error("write", &path))?;
        let size = self.position + bytes.len() as u64;
        // The file can be longer if an interrupted transfer has written more.
        self.file.set_size(size).map_err(io_error("truncate", &path))?;
        self.file.sync_data().map_err(io_error("flush", &path))?;
        Ok(SnapshotMeta { size_bytes: self.totals.bytes, ..self.snapshot })
    }
}

impl Write for UnfinishedSnapshot {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.append(bytes)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
