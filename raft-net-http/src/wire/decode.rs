//! Decodes and checks envelopes.

use bytes::Bytes;
use raft_actor::{
    entry::{Entries, Entry, Payload, SnapshotMeta},
    error::WriteError,
    internal::PostcardError,
    membership::Membership,
    message::{
        AnnounceAddress, AppendEntries, AppendEntriesReply, AppendOutcome, Envelope, ForwardMembershipChange,
        ForwardMembershipChangeReply, ForwardWrites, ForwardWritesReply, InstallSnapshot,
        InstallSnapshotReply, Message, ReadId, ReadIndex, ReadIndexReply, Readiness, ReplicatedIndex,
        RequestVote, RequestVoteReply, ShardMessage, TimeoutNow,
    },
    types::{ClusterTime, GroupId, LogId, LogIndex, NodeId, SenderIdentity, Term},
};
use serde::de::DeserializeOwned;

use super::{
    CHECKSUM, ENTRY_HEADER_BYTES, ENVELOPE_HEADER_BYTES, FRAME_HEADER_BYTES, FrameLimits, MAGIC, VERSION,
    WireError, checksum_of, kind, outcome, payload, result,
};

/// How errors name the kind of a message.
const KIND: &str = "kind of message";

/// Decodes a frame, and appends its envelopes to `batch`. If this fails, `batch` is unchanged.
///
/// Commands and outputs are slices of `frame`, so the frame stays in memory until all of them are dropped.
pub fn decode(frame: &Bytes, limits: &FrameLimits, batch: &mut Vec<Envelope>) -> Result<(), WireError> {
    let before = batch.len();
    let outcome = decode_frame(frame, limits, batch);
    if outcome.is_err() {
        batch.truncate(before);
    }
    outcome
}

fn decode_frame(frame: &Bytes, limits: &FrameLimits, batch: &mut Vec<Envelope>) -> Result<(), WireError> {
    if frame.len() > limits.frame_bytes_max {
        let (count, max) = (frame.len(), limits.frame_bytes_max);
        return Err(WireError::TooMany { what: "bytes in a frame", count, max, offset: 0 });
    }
    let mut reader = Reader { frame, offset: 0, end: frame.len() };
    let found = reader.array::<3>("the magic")?;
    if found != MAGIC {
        return Err(WireError::Magic { found });
    }
    let version = reader.u8("the version")?;
    if version != VERSION {
        return Err(WireError::Version { found: version });
    }
    let announced = reader.u32("the length")? as usize;
    let actual = frame.len().saturating_sub(FRAME_HEADER_BYTES);
    let checksum = reader.u32("the checksum")?;
    debug_assert_eq!(reader.offset, CHECKSUM.end);
    let count = reader.count("envelopes", limits.envelopes_max, ENVELOPE_HEADER_BYTES)?;
    if announced != actual {
        return Err(WireError::Length { announced, actual });
    }
    let computed = checksum_of(frame);
    if checksum != computed {
        return Err(WireError::Checksum { found: checksum, computed });
    }
    batch.reserve(count);
    for _ in 0..count {
        match reader.envelope(limits) {
            Ok(envelope) => batch.push(envelope),
            Err(WireError::Unknown { what: KIND, value: kind::RESERVED, .. }) => {}
            Err(error) => return Err(error),
        }
    }
    reader.finish("the last envelope")
}

/// A position in a frame or in one of its envelopes.
struct Reader<'a> {
    frame: &'a Bytes,
    offset: usize,
    end: usize,
}

impl Reader<'_> {
    fn slice(&mut self, what: &'static str, length: usize) -> Result<&[u8], WireError> {
        let (offset, end) = (self.offset, self.end);
        if length > end - offset {
            return Err(WireError::Truncated { what, offset, needed: length, end });
        }
        self.offset += length;
        Ok(&self.frame[offset..self.offset])
    }

    fn array<const N: usize>(&mut self, what: &'static str) -> Result<[u8; N], WireError> {
        let mut array = [0; N];
        array.copy_from_slice(self.slice(what, N)?);
        Ok(array)
    }

    fn u8(&mut self, what: &'static str) -> Result<u8, WireError> {
        Ok(self.array::<1>(what)?[0])
    }

    fn u32(&mut self, what: &'static str) -> Result<u32, WireError> {
        Ok(u32::from_le_bytes(self.array(what)?))
    }

    fn u64(&mut self, what: &'static str) -> Result<u64, WireError> {
        Ok(u64::from_le_bytes(self.array(what)?))
    }

    fn flag(&mut self, what: &'static str) -> Result<bool, WireError> {
        match self.u8(what)? {
            0 => Ok(false),
            1 => Ok(true),
            value => Err(WireError::Unknown { what, value, offset: self.offset - 1 }),
        }
    }

    fn term(&mut self) -> Result<Term, WireError> {
        self.u64("a term").map(Term)
    }

    fn index(&mut self, what: &'static str) -> Result<LogIndex, WireError> {
        self.u64(what).map(LogIndex)
    }

    fn log_id(&mut self, what: &'static str) -> Result<LogId, WireError> {
        Ok(LogId { term: self.u64(what).map(Term)?, index: self.index(what)? })
    }

    /// Reads a count of items with at least `bytes_min` bytes each. Fails if the count exceeds `max`, or if
    /// that many items do not fit into the remaining bytes.
    fn count(&mut self, what: &'static str, max: usize, bytes_min: usize) -> Result<usize, WireError> {
        let offset = self.offset;
        let count = self.u32(what)? as usize;
        let max = max.min((self.end - self.offset) / bytes_min);
        if count > max { Err(WireError::TooMany { what, count, max, offset }) } else { Ok(count) }
    }

    /// Reads a length and that many bytes, without copying them.
    fn bytes(&mut self, what: &'static str) -> Result<Bytes, WireError> {
        let length = self.u32(what)? as usize;
        let start = self.offset;
        self.slice(what, length)?;
        Ok(self.frame.slice(start..start + length))
    }

    fn finish(&self, what: &'static str) -> Result<(), WireError> {
        let bytes = self.end - self.offset;
        if bytes > 0 { Err(WireError::Trailing { what, bytes, offset: self.offset }) } else { Ok(()) }
    }

    fn envelope(&mut self, limits: &FrameLimits) -> Result<Envelope, WireError> {
        let length = self.u32("an envelope's length")? as usize;
        let start = self.offset;
        self.slice("an envelope", length)?;
        let mut inner = Reader { frame: self.frame, offset: start, end: start + length };
        let kind = inner.u8("a kind of message")?;
        let group = GroupId(inner.u32("the group")?);
        let from = NodeId(inner.u64("the sender")?);
        let to = NodeId(inner.u64("the receiver")?);
        let identity = SenderIdentity {
            incarnation: inner.u64("the sender's incarnation")?,
            genesis: inner.u64("the sender's genesis")?,
        };
        let message = inner.message(kind, start, limits)?;
        inner.finish("a message")?;
        Ok(Envelope { group, from, to, identity, message })
    }

    fn message(&mut self, kind: u8, offset: usize, limits: &FrameLimits) -> Result<Message, WireError> {
        Ok(match kind {
            kind::REQUEST_VOTE => Message::RequestVote(RequestVote {
                term: self.term()?,
                last_log_id: self.log_id("the last log id")?,
                pre_vote: self.flag("pre-vote flag")?,
                leadership_transfer: self.flag("leadership transfer flag")?,
            }),
            kind::REQUEST_VOTE_REPLY => Message::RequestVoteReply(RequestVoteReply {
                term: self.term()?,
                vote_granted: self.flag("vote granted flag")?,
                pre_vote: self.flag("pre-vote flag")?,
            }),
            kind::APPEND_ENTRIES => Message::AppendEntries(self.append(limits)?),
            kind::APPEND_ENTRIES_REPLY => Message::AppendEntriesReply(AppendEntriesReply {
                term: self.term()?,
                round: self.u64("the round")?,
                fenced: self.flag("fenced flag")?,
                readiness: self.readiness()?,
                outcome: self.outcome()?,
            }),
            kind::REPLICATED_INDEX => Message::ReplicatedIndex(ReplicatedIndex {
                term: self.term()?,
                index: self.index("the replicated index")?,
            }),
            kind::TIMEOUT_NOW => Message::TimeoutNow(TimeoutNow { term: self.term()? }),
            kind::READ_INDEX => {
                Message::ReadIndex(ReadIndex { term: self.term()?, id: ReadId(self.u64("the read")?) })
            }
            kind::READ_INDEX_REPLY => Message::ReadIndexReply(self.read_index_reply()?),
            kind::FORWARD_WRITES => {
                let (id, count) = (self.u64("the batch")?, self.count("writes", limits.writes_max, 4)?);
                let commands = (0..count).map(|_| self.bytes("a command")).collect::<Result<_, _>>()?;
                Message::ForwardWrites(ForwardWrites { id, commands })
            }
            kind::FORWARD_WRITES_REPLY => {
                let (id, count) = (self.u64("the batch")?, self.count("results", limits.writes_max, 1)?);
                let results = (0..count).map(|_| self.result()).collect::<Result<_, _>>()?;
                Message::ForwardWritesReply(ForwardWritesReply { id, results })
            }
            kind::INSTALL_SNAPSHOT => Message::InstallSnapshot(InstallSnapshot {
                term: self.term()?,
                snapshot: self.snapshot()?,
                offset: self.u64("the offset")?,
                done: self.flag("done flag")?,
                data: self.bytes("a part of a snapshot")?,
            }),
            kind::INSTALL_SNAPSHOT_REPLY => Message::InstallSnapshotReply(InstallSnapshotReply {
                term: self.term()?,
                snapshot_id: self.u64("the snapshot's id")?,
                next_offset: self.u64("the next offset")?,
                installed: self.flag("installed flag")?,
            }),
            kind::ANNOUNCE_ADDRESS => Message::AnnounceAddress(self.announce_address()?),
            kind::FORWARD_MEMBERSHIP_CHANGE => Message::ForwardMembershipChange(self.forward_change()?),
            kind::FORWARD_MEMBERSHIP_CHANGE_REPLY => {
                Message::ForwardMembershipChangeReply(self.forward_change_reply()?)
            }
            kind::IDENTITY_MISMATCH => Message::IdentityMismatch(self.postcard("an identity mismatch")?),
            kind::EXTENSION => Message::Extension(self.postcard("an extension")?),
            kind::HOUSEKEEPING => Message::Housekeeping(self.postcard("a message about turns")?),
            kind::COMMAND_CHECK => Message::CommandCheck(self.postcard("a check of commands")?),
            kind::SHARD_REQUEST => Message::ShardRequest(self.shard_message()?),
            kind::SHARD_REPLY => Message::ShardReply(self.shard_message()?),
            value => return Err(WireError::Unknown { what: KIND, value, offset }),
        })
    }

    fn shard_message(&mut self) -> Result<ShardMessage, WireError> {
        Ok(ShardMessage { id: self.u64("the request")?, body: self.bytes("a message for a shard")? })
    }

    fn readiness(&mut self) -> Result<Readiness, WireError> {
        let version = self.u32("the version of the commands")?;
        let needs_snapshot = self.flag("snapshot flag")?;
        let needs_snapshot = if needs_snapshot { Some(self.index("the needed entry")?) } else { None };
        Ok(Readiness { version, needs_snapshot })
    }

    fn read_index_reply(&mut self) -> Result<ReadIndexReply, WireError> {
        let (term, id) = (self.term()?, ReadId(self.u64("the read")?));
        let is_known = self.flag("read index flag")?;
        let read_index = if is_known { Some(self.index("the read index")?) } else { None };
        Ok(ReadIndexReply { term, id, read_index })
    }

    fn announce_address(&mut self) -> Result<AnnounceAddress, WireError> {
        Ok(AnnounceAddress { address: self.text("an address")? })
    }

    fn text(&mut self, what: &'static str) -> Result<String, WireError> {
        let bytes = self.bytes(what)?;
        let offset = self.offset - bytes.len();
        String::from_utf8(bytes.to_vec()).map_err(|error| WireError::Members {
            what,
            offset,
            reason: error.to_string(),
        })
    }

    fn forward_change(&mut self) -> Result<ForwardMembershipChange, WireError> {
        let id = self.u64("the change")?;
        let change = self.postcard("a membership change")?;
        Ok(ForwardMembershipChange { id, change })
    }

    fn forward_change_reply(&mut self) -> Result<ForwardMembershipChangeReply, WireError> {
        let id = self.u64("the change")?;
        let result = self.postcard("the result of a change")?;
        Ok(ForwardMembershipChangeReply { id, result })
    }

    /// Decodes the next field with Postcard. The value must use all bytes of the field.
    fn postcard<T: DeserializeOwned>(&mut self, what: &'static str) -> Result<T, WireError> {
        let bytes = self.bytes(what)?;
        decode_exact(&bytes).map_err(|reason| WireError::Members {
            what,
            offset: self.offset - bytes.len(),
            reason,
        })
    }

    fn snapshot(&mut self) -> Result<SnapshotMeta, WireError> {
        let id = self.u64("the snapshot's id")?;
        let last = self.log_id("the snapshot's last log id")?;
        let time = ClusterTime(self.u64("the snapshot's time")?);
        let size_bytes = self.u64("the snapshot's size")?;
        let without_state = self.flag("whether the snapshot has no state")?;
        let membership_log_id = self.log_id("the membership's log id")?;
        let offset = self.offset + 4;
        let bytes = self.bytes("the membership")?;
        let membership = membership(&bytes).map_err(|reason| WireError::Membership { offset, reason })?;
        Ok(SnapshotMeta {
            id,
            last,
            time,
            membership: Box::new(membership),
            membership_log_id,
            size_bytes,
            without_state,
        })
    }

    fn append(&mut self, limits: &FrameLimits) -> Result<AppendEntries, WireError> {
        let term = self.term()?;
        let prev_log_id = self.log_id("the previous log id")?;
        let leader_commit = self.index("the leader's commit index")?;
        let round = self.u64("the round")?;
        let match_index = self.index("the match index")?;
        let offset = self.offset;
        let count = self.count("entries", limits.entries_max, ENTRY_HEADER_BYTES)?;
        if prev_log_id.index.0.checked_add(count as u64).is_none() {
            return Err(WireError::IndexOverflow { offset });
        }
        let mut entries = Vec::with_capacity(count);
        for number in 1..=count as u64 {
            let (term, time) = (self.term()?, ClusterTime(self.u64("the entry's time")?));
            let index = LogIndex(prev_log_id.index.0 + number);
            entries.push(Entry::new(LogId { term, index }, self.payload()?).with_time(time));
        }
        let entries = Entries::from(entries);
        Ok(AppendEntries { term, prev_log_id, entries, leader_commit, round, match_index })
    }

    fn payload(&mut self) -> Result<Payload, WireError> {
        let offset = self.offset;
        let kind = self.u8("a kind of entry")?;
        let start = self.offset + 4;
        let bytes = self.bytes("an entry")?;
        match kind {
            payload::NOOP if bytes.is_empty() => Ok(Payload::Noop),
            payload::NOOP => Err(WireError::Trailing { what: "a no-op", bytes: bytes.len(), offset: start }),
            payload::COMMAND => Ok(Payload::Command(bytes)),
            payload::MEMBERSHIP | payload::FIRST_LAYOUT_MEMBERSHIP => membership(&bytes)
                .map(|membership| Payload::Membership(Box::new(membership)))
                .map_err(|reason| WireError::Membership { offset: start, reason }),
            value => Err(WireError::Unknown { what: "kind of entry", value, offset }),
        }
    }

    fn outcome(&mut self) -> Result<AppendOutcome, WireError> {
        let offset = self.offset;
        match self.u8("an outcome")? {
            outcome::MATCHED => Ok(AppendOutcome::Matched { match_index: self.index("the match index")? }),
            outcome::CONFLICT => Ok(AppendOutcome::Conflict {
                rejected: self.log_id("the rejected log id")?,
                hint: self.log_id("the hint")?,
            }),
            outcome::STALE_TERM => Ok(AppendOutcome::StaleTerm),
            value => Err(WireError::Unknown { what: "outcome", value, offset }),
        }
    }

    fn result(&mut self) -> Result<Result<(LogId, Bytes), WriteError>, WireError> {
        let offset = self.offset;
        Ok(match self.u8("a result")? {
            result::DONE => Ok((self.log_id("the write's log id")?, self.bytes("an output")?)),
            result::NOT_LEADER => Err(WriteError::NotLeader { leader: None }),
            result::NOT_LEADER_BUT => {
                Err(WriteError::NotLeader { leader: Some(NodeId(self.u64("the leader")?)) })
            }
            result::OVERLOADED => Err(WriteError::Overloaded),
            result::TOO_LARGE => Err(WriteError::TooLarge {
                bytes: self.u64("the command's bytes")?,
                bytes_max: self.u64("the limit")?,
            }),
            result::UNKNOWN => Err(WriteError::Unknown),
            result::STOPPED => Err(WriteError::Stopped),
            result::REJECTED => Err(WriteError::Rejected { reason: self.text("a reason")? }),
            result::UNREACHABLE => Err(WriteError::Unreachable { reason: self.text("a reason")? }),
            result::NOT_YET => Err(WriteError::NotYet {
                version: self.u32("the command's version")?,
                in_force: self.u32("the version in force")?,
            }),
            value => return Err(WireError::Unknown { what: "result", value, offset }),
        })
    }
}

/// Decodes a membership. Decoding bypasses the checks of the constructor, so this function repeats them.
fn membership(bytes: &[u8]) -> Result<Membership, String> {
    let membership: Membership = decode_exact(bytes)?;
    if membership.voters().is_empty() {
        return Err("it has no voters".to_owned());
    }
    if membership.contains(NodeId(0)) {
        return Err("node id 0 is reserved".to_owned());
    }
    Ok(membership)
}

fn decode_exact<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    postcard::from_bytes_exact(bytes).map_err(|it| PostcardError::from(it).to_string())
}
