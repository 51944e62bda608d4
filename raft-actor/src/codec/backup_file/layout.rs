//! The bytes of the header, the chunks and the footer. `raft-storage-file` writes its snapshots with them.

use crc_fast::{CrcAlgorithm, Digest};
use serde::{Deserialize, Serialize};

use super::Header;
use crate::model::{
    entry::SnapshotMeta,
    membership::Membership,
    postcard_values::decode_exact,
    types::{ClusterId, ClusterTime, LogId, NodeId},
};

/// The major version of the format. Older programs reject a file with a higher version.
pub const FORMAT_MAJOR: u16 = 1;
/// The minor version of the format. Older programs ignore what it adds.
const FORMAT_MINOR: u16 = 0;

/// The length of a header is a multiple of this.
pub const BLOCK_BYTES: u64 = 4096;
/// The length of the fixed part at the beginning of a header.
pub const PREFIX_BYTES: usize = 20;
/// Number, length and checksum of a chunk.
pub const CHUNK_HEADER_BYTES: usize = 16;
/// The length of a footer.
pub const FOOTER_BYTES: usize = 32;

pub(super) const MAGIC: u32 = 0x4e53_4652;
const FOOTER_MAGIC: u32 = 0x4653_4652;
/// The maximum size of a header. Membership lists are small, so a larger header is damaged.
const HEADER_BYTES_MAX: u64 = 16 << 20;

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
    #[doc(hidden)]
    pub fn encode(&self) -> Result<Vec<u8>, crate::model::error::postcard_error::PostcardError> {
        let Header { cluster_id, node_id, snapshot } = self;
        let SnapshotMeta { id, last, time, membership_log_id, without_state, .. } = *snapshot;
        let membership = snapshot.membership.clone();
        let (cluster_id, node_id) = (*cluster_id, *node_id);
        let body = Body { cluster_id, node_id, id, last, time, membership_log_id, membership, without_state };
        let body = postcard::to_vec(&body)?;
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
    #[doc(hidden)]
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
    #[doc(hidden)]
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
pub(super) fn checksum_of<const PARTS: usize>(parts: [&[u8]; PARTS]) -> u32 {
    let mut checksum = Digest::new(CrcAlgorithm::Crc32Iscsi);
    parts.into_iter().for_each(|part| checksum.update(part));
    checksum.finalize() as u32
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("the slice has four bytes"))
}

pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("the slice has eight bytes"))
}
