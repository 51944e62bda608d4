//! A record is what one group adds to the shared log: its whole state, and some of its entries.
//!
//! All records have the same effect. Their entries replace those with the same indexes, and then everything
//! outside the range of the state is deleted. This covers appends, truncations, purges, votes, and the copies
//! that free old segments.

use bytes::Bytes;
use raft_actor::{
    entry::{Entries, Entry, LogState, Payload},
    membership::Membership,
    types::{ClusterTime, GroupId, HardState, LogId, LogIndex, NodeId, Term},
};

use crate::{
    encoding::{u32_at, u64_at},
    log::frame::{DESCRIPTOR_BYTES, membership_bytes},
};

const VERSION: u8 = 1;
const HEADER_BYTES: usize = 80;
const ENTRY_HEADER_BYTES: usize = 12;
const HAS_VOTE: u8 = 1;
const HAS_FENCE: u8 = 2;

/// What a record takes in a frame, apart from its entries.
pub(crate) const OVERHEAD_BYTES: u64 = (HEADER_BYTES + DESCRIPTOR_BYTES + 8) as u64;

/// A record ends with the entry that reaches this size, because a record can only be read as a whole.
const ENTRY_BYTES_MAX: u64 = 256 << 10;

/// Identifies a replica. A group whose directory was deleted returns with another incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    pub(crate) group: GroupId,
    pub(crate) incarnation: u64,
}

/// Everything about a replica except its entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) hard_state: HardState,
    pub(crate) purged: LogId,
    pub(crate) last: LogIndex,
}

impl State {
    pub(crate) fn of(log: &LogState) -> State {
        State { hard_state: log.hard_state, purged: log.purged(), last: log.last().index }
    }

    /// Returns whether there are entries, or a vote that still matters.
    pub(super) fn has_data(&self) -> bool {
        self.last > LogIndex(0) || !(self.hard_state == HardState::default() || self.hard_state.is_retired())
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Record {
    pub(crate) key: Key,
    pub(crate) state: State,
    /// Consecutive entries of one term.
    pub(crate) entries: Entries,
    /// The encoded record.
    pub(crate) bytes: Bytes,
}

/// Returns at least one record, with all `entries`. They may have gaps.
pub(crate) fn records(key: Key, state: State, entries: &Entries) -> Vec<Record> {
    let mut records: Vec<Record> = Vec::with_capacity(1);
    let (mut start, mut bytes): (usize, u64) = (0, 0);
    for (number, pair) in entries.windows(2).enumerate() {
        bytes += pair[0].size_bytes();
        if bytes >= ENTRY_BYTES_MAX || pair[1].id != LogId::new(pair[0].id.term, pair[0].id.index.next()) {
            records.push(Record::new(key, state, entries.slice(start, number + 1)));
            (start, bytes) = (number + 1, 0);
        }
    }
    records.push(Record::new(key, state, entries.slice(start, entries.len())));
    records
}

impl Record {
    pub(crate) fn without_entries(key: Key, state: State) -> Record {
        Record::new(key, state, Entries::empty())
    }

    fn new(key: Key, state: State, entries: Entries) -> Record {
        let HardState { term, voted_for, fence } = state.hard_state;
        let first: LogId = entries.first().map_or(LogId::ZERO, |entry| entry.id);
        let mut bytes: Vec<u8> = Vec::with_capacity(HEADER_BYTES + entries.size_bytes() as usize);
        let flags: u8 = voted_for.map_or(0, |_| HAS_VOTE) | fence.map_or(0, |_| HAS_FENCE);
        bytes.extend([VERSION, flags, 0, 0]);
        bytes.extend(key.group.0.to_le_bytes());
        let (vote, fence): (NodeId, Term) = (voted_for.unwrap_or_default(), fence.unwrap_or_default());
        let range: [u64; 3] = [state.purged.index.0, state.purged.term.0, state.last.0];
        let numbers = [key.incarnation, term.0, vote.0, fence.0].into_iter().chain(range);
        numbers.chain([first.index.0, first.term.0]).for_each(|number| bytes.extend(number.to_le_bytes()));
        for entry in entries.iter() {
            let mut put = |kind: u64, payload: &[u8]| {
                bytes.extend((entry.time.0 << 8 | kind).to_le_bytes());
                bytes.extend((payload.len() as u32).to_le_bytes());
                bytes.extend_from_slice(payload);
            };
            match &entry.payload {
                Payload::Noop => put(0, &[]),
                Payload::Command(command) => put(1, command),
                Payload::Membership(membership) => put(2, &membership_bytes(membership)),
            }
        }
        Record { key, state, entries, bytes: bytes.into() }
    }

    /// Decodes an entry of the shared log. Its checksum was correct, so `None` means an unknown format.
    pub(crate) fn decode(entry: &Entry) -> Option<Record> {
        let Payload::Command(bytes) = &entry.payload else { return None };
        let header: &[u8] = bytes.get(..HEADER_BYTES)?;
        if header[0] != VERSION || header[1] > HAS_VOTE | HAS_FENCE {
            return None;
        }
        let hard_state: HardState = HardState {
            term: Term(u64_at(header, 16)),
            voted_for: (header[1] & HAS_VOTE != 0).then(|| NodeId(u64_at(header, 24))),
            fence: (header[1] & HAS_FENCE != 0).then(|| Term(u64_at(header, 32))),
        };
        let id_at = |at: usize| LogId::new(Term(u64_at(header, at + 8)), LogIndex(u64_at(header, at)));
        let state: State = State { hard_state, purged: id_at(40), last: LogIndex(u64_at(header, 56)) };
        let key: Key = Key { group: GroupId(u32_at(header, 4)), incarnation: u64_at(header, 8) };
        let entries: Vec<Entry> = decode_entries(bytes, id_at(64))?;
        let is_in_range = |entry: &Entry| state.purged.index < entry.id.index && entry.id.index <= state.last;
        let is_valid: bool =
            (state.purged.index..LogIndex(u64::MAX)).contains(&state.last) && entries.iter().all(is_in_range);
        is_valid.then(|| Record { key, state, entries: entries.into(), bytes: bytes.clone() })
    }
}

fn decode_entries(bytes: &Bytes, mut id: LogId) -> Option<Vec<Entry>> {
    let (mut entries, mut rest): (Vec<Entry>, &[u8]) = (Vec::new(), &bytes[HEADER_BYTES..]);
    while !rest.is_empty() {
        let (header, body) = rest.split_at_checked(ENTRY_HEADER_BYTES)?;
        let (payload, after) = body.split_at_checked(u32_at(header, 8) as usize)?;
        let payload: Payload = match header[0] {
            0 => Payload::Noop,
            1 => Payload::Command(bytes.slice_ref(payload)),
            2 => Payload::Membership(Box::new(Membership::from_stored(payload)?)),
            _ => return None,
        };
        entries.push(Entry::new(id, payload).with_time(ClusterTime(u64_at(header, 0) >> 8)));
        (id.index, rest) = (LogIndex(id.index.0.checked_add(1)?), after);
    }
    Some(entries)
}
