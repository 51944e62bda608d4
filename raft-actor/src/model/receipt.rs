//! Receipts: the entries in which a leader records a hash of each result that it has computed.
//!
//! A receipt is a command that begins with [`TAG`]. It has the time of the entry before it, and the state
//! machine never sees it. The first receipt of a term *announces* that its later entries get one.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::{
    entry::{Entry, Payload},
    extensions::{Tagged, tag},
    membership::Membership,
    postcard_values::decode_exact,
    types::{LogId, LogIndex},
};

/// No command of a state machine with sessions, or of a data group, begins with this byte.
const TAG: u8 = 5;

/// The maximum number of results in one receipt.
pub(crate) const RESULTS_MAX: usize = 1024;

/// The versions of the hash. A node checks only the one that it computes itself.
const OUTPUTS: u8 = 1;
const ROWS: u8 = 2;

/// An entry, and the hash of its result. The hash 0 matches every result.
pub(crate) type EntryResult = (LogIndex, u32);

/// Returns whether an entry is a receipt, in the log of a state machine with sessions or shards. This is
/// public only for our other crates.
#[inline]
pub fn is_receipt(entry: &Entry) -> bool {
    matches!(&entry.payload, Payload::Command(command) if command.first() == Some(&TAG))
}

/// The build that computes results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Recorder {
    version: u8,
    /// Identifies the executable and the type of the state machine.
    build: [u8; 8],
    /// The id that operators see.
    executable: [u8; 4],
}

/// A leader names its build to a node with a [`Mismatch`].
impl Tagged for Recorder {
    const TAG: u32 = tag::LEADER_BUILD;
}

/// Each result is the distance back to its entry, and its hash.
type Receipt = (u8, Recorder, Vec<(u64, [u8; 4])>);

impl Recorder {
    pub(crate) fn new(has_rows: bool, build: u64, executable: u32) -> Recorder {
        let version: u8 = if has_rows { ROWS } else { OUTPUTS };
        Recorder { version, build: build.to_be_bytes(), executable: executable.to_be_bytes() }
    }

    /// Returns the build that has written a receipt, or `None` for any other entry.
    #[inline]
    pub(crate) fn of(entry: &Entry) -> Option<Recorder> {
        let Payload::Command(command) = &entry.payload else { return None };
        postcard::from_bytes(command.strip_prefix(&[TAG])?).ok()
    }

    pub(crate) fn executable(self) -> u32 {
        u32::from_be_bytes(self.executable)
    }

    /// Deadlines can change rows at any entry. Only commands have outputs.
    pub(crate) fn has_rows(self) -> bool {
        self.version == ROWS
    }

    /// Returns whether an entry that is no receipt gets a result.
    #[inline]
    pub(crate) fn has_result(self, entry: &Entry) -> bool {
        self.has_rows() || matches!(entry.payload, Payload::Command(_))
    }

    /// Returns whether this build must reproduce the results of `other`.
    pub(crate) fn checks(self, other: Recorder) -> bool {
        self.version == other.version && self.build != other.build
    }

    /// Returns the receipt for the entry at `index`.
    pub(crate) fn receipt(self, index: LogIndex, results: &[EntryResult]) -> Bytes {
        let results = results.iter().map(|(entry, hash)| (index.0 - entry.0, hash.to_be_bytes()));
        let receipt: Receipt = (TAG, self, results.collect());
        postcard::to_vec(&receipt).expect("postcard encodes numbers").into()
    }
}

/// Returns the results in a receipt, in the order of the log. Any other entry has none.
pub(crate) fn results_in(entry: &Entry) -> impl Iterator<Item = EntryResult> + use<> {
    let receipt: Option<Receipt> = match &entry.payload {
        Payload::Command(command) if is_receipt(entry) => postcard::from_bytes(command).ok(),
        _ => None,
    };
    let (index, results) = (entry.id.index.0, receipt.into_iter().flat_map(|it| it.2));
    results.map(move |(distance, hash)| (LogIndex(index.saturating_sub(distance)), u32::from_be_bytes(hash)))
}

/// Returns the id of the build that has written a receipt, and its results. Unlike [`is_receipt`], this
/// checks the whole entry, so it suits any log. This is public only for our other crates.
pub fn read_receipt(entry: &Entry) -> Option<(u32, Vec<(LogIndex, u32)>)> {
    let Payload::Command(command) = &entry.payload else { return None };
    let (_, recorder, _): Receipt = is_receipt(entry).then(|| decode_exact(command))??;
    [OUTPUTS, ROWS].contains(&recorder.version).then(|| (recorder.executable(), results_in(entry).collect()))
}

/// The first receipt of a term. A state stores the latest one in its membership, because log compaction can
/// remove it before the term ends.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Announcement {
    pub(crate) id: LogId,
    pub(crate) recorder: Recorder,
}

impl Tagged for Announcement {
    const TAG: u32 = tag::ANNOUNCEMENT;
}

/// In a membership: all members run release 0.2.0 or a later one. In a message: the sender does. Only 0.2.0
/// waits for it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Upgraded;

impl Tagged for Upgraded {
    const TAG: u32 = tag::UPGRADED;
}

impl Membership {
    pub(crate) fn announcement(&self) -> Option<Announcement> {
        self.extensions.get()
    }

    pub(crate) fn with_announcement(mut self, announcement: Option<Announcement>) -> Membership {
        self.extensions.set(announcement.as_ref());
        self
    }

    pub(crate) fn is_upgraded(&self) -> bool {
        self.extensions.contains(tag::UPGRADED)
    }

    pub(crate) fn with_upgrade(mut self, is_upgraded: bool) -> Membership {
        self.extensions.set(is_upgraded.then_some(&Upgraded));
        self
    }
}

/// An entry for which this build computes another result than the recorded one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mismatch {
    pub(crate) entry: LogId,
    /// The build that has recorded the result.
    pub(crate) recorded_by: Option<Recorder>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::types::Term;

    #[test]
    fn a_receipt_has_the_released_bytes() {
        let results = [(LogIndex(100), 0x0a0b_0c0d), (LogIndex(299), 0)];
        for (has_rows, version) in [(false, 1), (true, 2)] {
            let recorder = Recorder::new(has_rows, u64::from_be_bytes(*b"build id"), 0x0102_0304);
            let bytes =
                [&[5, version][..], b"build id\x01\x02\x03\x04\x02\xc8\x01\x0a\x0b\x0c\x0d\x01\0\0\0\0"];
            assert_eq!(recorder.receipt(LogIndex(300), &results), bytes.concat());
            let entry =
                Entry::new(LogId::new(Term(2), LogIndex(300)), Payload::Command(bytes.concat().into()));
            assert_eq!(
                (Recorder::of(&entry), results_in(&entry).collect()),
                (Some(recorder), results.to_vec())
            );
        }
    }
}
