//! The wire format, version 1.
//!
//! A *frame* is one binary WebSocket message. It contains the messages (*envelopes*) from one node to
//! another, in order and for any number of groups. All numbers are little-endian and have a fixed size.
//! Decoded commands are slices of the received buffer, so they are not copied.
//!
//! ```text
//! frame      magic "RAF" | version u8 = 1 | length u32 | checksum u32 | count u32 | count x envelope
//! envelope   length u32 | kind u8 | group u32 | from u64 | to u64 | incarnation u64 | genesis u64 | body
//! ```
//!
//! `length` counts the bytes after the 16-byte header of the frame, or after the length field of the
//! envelope. The checksum is the CRC-32C of the whole frame without these four bytes. The checksum of TCP is
//! too weak for a log.
//!
//! ```text
//! kind  body
//!  1    RequestVote         term u64 | last_log_id | pre_vote u8 | leadership_transfer u8
//!  2    RequestVoteReply    term u64 | vote_granted u8 | pre_vote u8
//!  3    AppendEntries       term u64 | prev_log_id | leader_commit u64 | round u64
//!                           | match_index u64 | count u32 | count x entry
//!  4    AppendEntriesReply  term u64 | round u64 | fenced u8 | version u32 | some u8
//!                           | needed snapshot index u64, if some | outcome
//!  5    TimeoutNow          term u64
//!  6    ReadIndex           term u64 | id u64
//!  7    ReadIndexReply      term u64 | id u64 | some u8 | read_index u64, if some
//!  8    ForwardWrites       id u64 | count u32 | count x (length u32 | command)
//!  9    ForwardWritesReply  id u64 | count u32 | count x result
//! 10    InstallSnapshot     term u64 | snapshot | offset u64 | done u8 | length u32 | data
//! 11    InstallSnapshotReply  term u64 | snapshot_id u64 | next_offset u64 | installed u8
//! 12    ReplicatedIndex     term u64 | index u64
//! 16    AnnounceAddress     length u32 | address (UTF-8)
//! 17    ForwardMembershipChange       id u64 | length u32 | change (postcard)
//! 18    ForwardMembershipChangeReply  id u64 | length u32 | result (postcard)
//! 19    IdentityMismatch    length u32 | reason (postcard)
//! 21    Extension           length u32 | map from tags to values (postcard)
//! 22    Housekeeping        length u32 | message (postcard)
//! 23    CommandCheck        length u32 | request or response (postcard)
//! 24    ShardRequest        id u64 | length u32 | request (postcard or MessagePack)
//! 25    ShardReply          id u64 | length u32 | reply (the same encoding)
//!
//! log id     term u64 | index u64
//! entry      term u64 | time u64 | kind u8 | length u32 | payload
//!            kind: 0 no-op, 1 command, 2 membership (postcard), 4 the same with the mark of the first layout
//! snapshot   id u64 | last log id | time u64 | size_bytes u64 | without_state u8 | membership_log_id
//!            | length u32 | membership (postcard)
//! outcome    0 | match_index u64     1 | rejected log id | hint log id     2 (stale term)
//! result     0 | log id | length u32 | output     1 (not leader)     2 | leader u64     3 (overloaded)
//!            4 | bytes u64 | bytes_max u64 (too large)     5 (unknown)     6 (stopped)
//!            7 | version u32 | version in force u32 (not yet)     8 | length u32 | reason (rejected)
//!            9 | length u32 | reason (unreachable; only after the switch of a store)
//! ```
//!
//! Entries don't contain their index. The first one has the index `prev_log_id.index + 1`, and the others
//! follow without gaps. Flags are 0 or 1.
//!
//! Every release skips the reserved kind 20. A new message needs no kind: it is a tag of an Extension.
//!
//! Before any memory is allocated, every count and length is compared with [`FrameLimits`] and with the
//! remaining bytes. An invalid frame causes a [`WireError`], which says what is wrong and where.

mod decode;
mod encode;

use crc_fast::{CrcAlgorithm, Digest};

pub use decode::decode;
pub use encode::encode;

/// The version of the format and of the handshake.
pub(crate) const VERSION: u8 = 1;

/// The first three bytes of every frame.
pub(crate) const MAGIC: [u8; 3] = *b"RAF";

/// The number of bytes before the first envelope.
pub(crate) const FRAME_HEADER_BYTES: usize = 16;

/// The size of an envelope without its body: length, kind, group, sender, receiver and identity.
const ENVELOPE_HEADER_BYTES: usize = 4 + 1 + 4 + 8 + 8 + 16;

/// The size of an entry without its payload: term, time, kind and length.
const ENTRY_HEADER_BYTES: usize = 8 + 8 + 1 + 4;

/// The position of the checksum in a frame.
const CHECKSUM: std::ops::Range<usize> = 8..12;

/// The target size of a frame. Once a frame has this size, the rest of a batch goes into the next one. So the
/// receiver can process the first frame while the second one is being sent, and hears from its leader
/// within an election timeout on a slow link.
const FRAME_BYTES_TARGET: usize = 32 << 10;

/// Room for the headers of a frame, and of all entries in its last message.
const HEADERS_BYTES_MAX: u64 = 4 << 20;

/// The maximum sizes that this node sends and accepts. Both ends of a link need the same limits: if a frame
/// exceeds the limits of the receiver, the link breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FrameLimits {
    /// The size of a frame in bytes, with its header. Every message must fit into one frame. Default: 64 MiB.
    /// The maximum is `u32::MAX`.
    pub frame_bytes_max: usize,
    /// The number of envelopes in a frame. Default: 65,536.
    pub envelopes_max: usize,
    /// The number of entries in an AppendEntries message. Default: 65,536.
    pub entries_max: usize,
    /// The number of writes in a ForwardWrites message, and of results in the reply. Default: 65,536.
    pub writes_max: usize,
}

impl Default for FrameLimits {
    fn default() -> FrameLimits {
        FrameLimits {
            frame_bytes_max: 64 << 20,
            envelopes_max: 65_536,
            entries_max: 65_536,
            writes_max: 65_536,
        }
    }
}

impl FrameLimits {
    /// Returns the frame size that the messages of a node need, if the default is too small. A command that
    /// fits into no frame would block the replication of all later ones.
    pub(crate) fn bytes_beyond_default(config: &raft_actor::Config) -> Option<usize> {
        let payload = config.entry_bytes_max().max(config.append_bytes_max).max(config.snapshot_chunk_bytes);
        let bytes = u32::try_from(payload.saturating_add(HEADERS_BYTES_MAX)).unwrap_or(u32::MAX) as usize;
        (bytes > FrameLimits::default().frame_bytes_max).then_some(bytes)
    }

    /// Sets [`frame_bytes_max`](FrameLimits::frame_bytes_max).
    pub fn with_frame_bytes_max(mut self, frame_bytes_max: usize) -> FrameLimits {
        self.frame_bytes_max = frame_bytes_max;
        self
    }
}

/// Why a frame is invalid. None of its messages is delivered, and the link is closed. Each `offset` is a
/// position in the frame, in bytes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum WireError {
    /// The frame or an envelope ends too early.
    #[error(
        "the frame ends at byte {end}, in the middle of {what} at byte {offset}, which needs {needed} bytes"
    )]
    Truncated { what: &'static str, offset: usize, needed: usize, end: usize },
    /// The frame does not start with `RAF`.
    #[error("not a frame: it starts with {found:02x?} instead of \"RAF\"")]
    Magic { found: [u8; 3] },
    /// The frame has another version of the format.
    /// What to do: upgrade the older node.
    #[error("the frame has version {found}, but this node uses version {VERSION}; upgrade the older node")]
    Version { found: u8 },
    /// The length in the header is wrong.
    #[error("the header of the frame announces {announced} bytes, but {actual} follow")]
    Length { announced: usize, actual: usize },
    /// The data was damaged on the way, or the sender has a bug.
    #[error("the checksum of the frame is {found:08x} instead of {computed:08x}")]
    Checksum { found: u32, computed: u32 },
    /// A count exceeds the limit, or does not fit into the remaining bytes.
    #[error("{count} {what} at byte {offset}, but at most {max} are allowed")]
    TooMany { what: &'static str, count: usize, max: usize, offset: usize },
    /// The frame contains a kind or a flag that this version does not know.
    #[error("{value} at byte {offset} is not a valid {what}")]
    Unknown { what: &'static str, value: u8, offset: usize },
    /// A membership cannot be decoded, or is not valid.
    #[error("the membership at byte {offset} is not valid: {reason}")]
    Membership { offset: usize, reason: String },
    /// A membership change, its result, or a similar message cannot be decoded.
    #[error("cannot decode {what} at byte {offset}: {reason}")]
    Members { what: &'static str, offset: usize, reason: String },
    /// The indexes of the entries exceed the maximum.
    #[error("the indexes of the entries at byte {offset} exceed {}", u64::MAX)]
    IndexOverflow { offset: usize },
    /// There is more data than announced.
    #[error("{bytes} unexpected bytes after {what} at byte {offset}")]
    Trailing { what: &'static str, bytes: usize, offset: usize },
}

/// Why a message cannot be encoded. A retry would fail too.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum EncodeError {
    /// A single message does not fit into a frame.
    /// What to do: raise `frame_bytes_max` on all nodes, or send smaller batches.
    #[error("a message of {bytes} bytes does not fit into a frame of at most {max}")]
    TooLarge { bytes: usize, max: usize },
    /// A message contains more than a limit allows.
    /// What to do: raise the limit on all nodes, or send smaller batches.
    #[error("a message contains {count} {what}, but at most {max} are allowed")]
    TooMany { what: &'static str, count: usize, max: usize },
    /// There is a gap between the entries of an AppendEntries message. This is a bug in the sender.
    #[error("found entry {found} instead of entry {expected}")]
    Gap { found: u64, expected: u64 },
    /// A membership or a membership change cannot be serialized. This is a bug.
    #[error("cannot encode a membership: {0}")]
    Membership(String),
    /// This version of the format does not support the message.
    #[error("this version of the wire format does not support the message")]
    Unsupported,
}

/// The numbers of the kinds of messages. They never change.
mod kind {
    pub(super) const REQUEST_VOTE: u8 = 1;
    pub(super) const REQUEST_VOTE_REPLY: u8 = 2;
    pub(super) const APPEND_ENTRIES: u8 = 3;
    pub(super) const APPEND_ENTRIES_REPLY: u8 = 4;
    pub(super) const TIMEOUT_NOW: u8 = 5;
    pub(super) const READ_INDEX: u8 = 6;
    pub(super) const READ_INDEX_REPLY: u8 = 7;
    pub(super) const FORWARD_WRITES: u8 = 8;
    pub(super) const FORWARD_WRITES_REPLY: u8 = 9;
    pub(super) const INSTALL_SNAPSHOT: u8 = 10;
    pub(super) const INSTALL_SNAPSHOT_REPLY: u8 = 11;
    pub(super) const REPLICATED_INDEX: u8 = 12;
    pub(super) const ANNOUNCE_ADDRESS: u8 = 16;
    pub(super) const FORWARD_MEMBERSHIP_CHANGE: u8 = 17;
    pub(super) const FORWARD_MEMBERSHIP_CHANGE_REPLY: u8 = 18;
    pub(super) const IDENTITY_MISMATCH: u8 = 19;
    /// Every release skips this kind.
    pub(super) const RESERVED: u8 = 20;
    pub(super) const EXTENSION: u8 = 21;
    pub(super) const HOUSEKEEPING: u8 = 22;
    pub(super) const COMMAND_CHECK: u8 = 23;
    pub(super) const SHARD_REQUEST: u8 = 24;
    pub(super) const SHARD_REPLY: u8 = 25;
}

/// The numbers of the kinds of entries.
mod payload {
    pub(super) const NOOP: u8 = 0;
    pub(super) const COMMAND: u8 = 1;
    pub(super) const MEMBERSHIP: u8 = 2;
    /// Encoded like `MEMBERSHIP`. A release that would misread the commands after it rejects this number.
    pub(super) const FIRST_LAYOUT_MEMBERSHIP: u8 = 4;
}

/// The numbers of the results of an AppendEntries message.
mod outcome {
    pub(super) const MATCHED: u8 = 0;
    pub(super) const CONFLICT: u8 = 1;
    pub(super) const STALE_TERM: u8 = 2;
}

/// The numbers of the results of a forwarded write.
mod result {
    pub(super) const DONE: u8 = 0;
    pub(super) const NOT_LEADER: u8 = 1;
    pub(super) const NOT_LEADER_BUT: u8 = 2;
    pub(super) const OVERLOADED: u8 = 3;
    pub(super) const TOO_LARGE: u8 = 4;
    pub(super) const UNKNOWN: u8 = 5;
    pub(super) const STOPPED: u8 = 6;
    pub(super) const NOT_YET: u8 = 7;
    /// Only for commands in MessagePack.
    pub(super) const REJECTED: u8 = 8;
    /// Only from a store that logs rows, so release 0.2.0 never receives it.
    pub(super) const UNREACHABLE: u8 = 9;
}

/// Returns the CRC-32C of a whole frame without the four bytes of its checksum.
fn checksum_of(frame: &[u8]) -> u32 {
    let mut checksum = Digest::new(CrcAlgorithm::Crc32Iscsi);
    checksum.update(&frame[..CHECKSUM.start]);
    checksum.update(&frame[CHECKSUM.end..]);
    checksum.finalize() as u32
}

#[cfg(test)]
mod tests {
    use raft_actor::Config;

    use super::FrameLimits;

    #[test]
    fn the_largest_entry_fits_into_a_frame() {
        let mut config = Config::default();
        assert_eq!(FrameLimits::bytes_beyond_default(&config), None);
        config.command_bytes_max = 16 << 20;
        assert_eq!(FrameLimits::bytes_beyond_default(&config), Some(68 << 20));
    }
}
