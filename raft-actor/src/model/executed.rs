//! Executed entries: a request, together with the rows that the leader has changed for it.
//!
//! After the *switch*, which is a membership, the log of a store has no other commands but receipts. Only the
//! leader runs the application's code. `raft-storage-file/FORMAT.md` describes the bytes. This is public only
//! for our other crates.
#![allow(missing_docs, reason = "the module is no part of the stable API")]

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::{
    entry::{Entry, Payload},
    extensions::{Tagged, tag},
    membership::Membership,
};

/// No other command of a state machine with sessions begins with this byte.
const TAG: u8 = 6;
const FORMAT: u8 = 1;
/// The most that an entry needs besides its request, its output and its rows.
pub const HEADER_BYTES_MAX: usize = 40;

/// Takes the place of the output of a skipped write. No MessagePack value begins with the first byte.
pub const SKIPPED: &[u8] = b"\xc1\xffraft-actor:skipped";

/// The same for a write that has met a duplicate or an existing key.
pub const CONFLICTED: &[u8] = b"\xc1\xffraft-actor:conflict";

/// What an entry is for. All but a request are *ticks*: the store's own work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Work {
    Request,
    /// Begins fills, drops or a version, or stores the capacities of the queues.
    Catalog,
    /// Fills an index, or empties a dropped table.
    Step,
    Fire,
    /// Only keeps the time of the cluster.
    Time,
    /// Runs a key of a schedule. After a failure, the rows only postpone it.
    DueKey,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// The work has a result. After a refusal, it has no rows.
    Applied,
    /// The request has failed for good. Its output is the mark that a key or session stores.
    Failed,
    /// The keys and sessions decide about the request, which has no command and no rows.
    NotRun,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Executed<'a> {
    /// The leader's Unix time, in milliseconds.
    pub date: u64,
    pub work: Work,
    pub verdict: Verdict,
    /// Whether the command erases stored outputs.
    pub erases: bool,
    /// The head of the key or session, and then the command. A tick has none.
    pub request: &'a [u8],
    /// Empty if the log does not keep it. The tick of a due key has the key of its row here.
    pub output: &'a [u8],
    /// See [`ChangedRows`].
    pub rows: &'a [u8],
}

/// The format, the fields of an entry, and the lengths of its request and its output.
type Header = (u8, u64, Work, Verdict, bool, usize, usize);

impl<'a> Executed<'a> {
    /// Returns `None` unless the bytes are an executed entry in a known format.
    pub fn decode(bytes: &'a [u8]) -> Option<Executed<'a>> {
        let (header, rest): (Header, &[u8]) = postcard::take_from_bytes(bytes.strip_prefix(&[TAG])?).ok()?;
        let (FORMAT, date, work, verdict, erases, request, output) = header else { return None };
        let (request, rest) = rest.split_at_checked(request)?;
        let (output, rows) = rest.split_at_checked(output)?;
        Some(Executed { date, work, verdict, erases, request, output, rows })
    }

    /// Does the same for an entry in the log of a store.
    pub fn of(entry: &'a Entry) -> Option<Executed<'a>> {
        let Payload::Command(bytes) = &entry.payload else { return None };
        Executed::decode(bytes)
    }

    pub fn encode(&self) -> Bytes {
        let Executed { date, work, verdict, erases, request, output, rows } = *self;
        let header: Header = (FORMAT, date, work, verdict, erases, request.len(), output.len());
        let mut start: smallvec::SmallVec<u8, HEADER_BYTES_MAX> = smallvec::SmallVec::new();
        postcard::to_extend(&(TAG, header), &mut start).expect("postcard encodes numbers");
        [&start[..], request, output, rows].concat().into()
    }
}

/// Returns whether a command in the log of a store claims to be an executed entry.
#[inline]
pub(crate) fn is_executed(command: &[u8]) -> bool {
    command.first() == Some(&TAG)
}

/// The lengths of the part that a key shares with the previous one, and of its rest. The third number is 0
/// for a removed row, and otherwise one more than the length of the value.
type Lengths = (usize, usize, usize);

/// The most that a row needs in an entry besides its key and its value.
pub const ROW_OVERHEAD: usize = 8;

/// Encodes rows with ascending keys. `None` removes a row.
pub fn encode_rows<'r>(rows: impl IntoIterator<Item = (&'r [u8], Option<&'r [u8]>)>, bytes: &mut Vec<u8>) {
    let mut previous: &[u8] = &[];
    for (key, value) in rows {
        let shared: usize = previous.iter().zip(key).take_while(|(old, new)| old == new).count();
        let lengths: Lengths = (shared, key.len() - shared, value.map_or(0, |it| it.len() + 1));
        postcard::to_extend(&lengths, &mut *bytes).expect("postcard encodes numbers");
        bytes.extend_from_slice(&key[shared..]);
        bytes.extend_from_slice(value.unwrap_or_default());
        previous = key;
    }
}

/// Reads the result of [`encode_rows`].
pub struct ChangedRows<'a> {
    rest: &'a [u8],
    key: Vec<u8>,
}

/// The key of a row, and its new value.
type ChangedRow<'k, 'v> = (&'k [u8], Option<&'v [u8]>);

impl<'a> ChangedRows<'a> {
    pub fn new(rows: &'a [u8]) -> ChangedRows<'a> {
        ChangedRows { rest: rows, key: Vec::with_capacity(64) }
    }

    pub fn next_row(&mut self) -> Result<Option<ChangedRow<'_, 'a>>, &'static str> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let value: Option<&[u8]> = self.advance().ok_or("the rows of the entry are malformed")?;
        Ok(Some((&self.key, value)))
    }

    fn advance(&mut self) -> Option<Option<&'a [u8]>> {
        let ((shared, own, value), rest): (Lengths, &[u8]) = postcard::take_from_bytes(self.rest).ok()?;
        let (own, rest) = rest.split_at_checked(own).filter(|_| shared <= self.key.len())?;
        let (bytes, rest) = rest.split_at_checked(value.saturating_sub(1))?;
        self.key.truncate(shared);
        self.key.extend_from_slice(own);
        self.rest = rest;
        Some((value > 0).then_some(bytes))
    }
}

/// In a membership: this entry is the switch, or follows it. The tag is odd, so release 0.2.0 refuses it.
#[derive(Serialize, Deserialize)]
struct LogsRows;

impl Tagged for LogsRows {
    const TAG: u32 = tag::LOGS_ROWS;
}

impl Membership {
    /// Returns whether the store logs rows instead of commands. This is public only for our other crates.
    #[doc(hidden)]
    #[inline]
    pub fn logs_rows(&self) -> bool {
        self.extensions.contains(tag::LOGS_ROWS)
    }

    /// Sets [`Membership::logs_rows`].
    #[doc(hidden)]
    pub fn with_rows(mut self, logs_rows: bool) -> Membership {
        self.extensions.set(logs_rows.then_some(&LogsRows));
        self
    }
}

/// Returns whether an entry is the switch, or a later membership.
#[inline]
pub fn is_switched(entry: &Entry) -> bool {
    matches!(&entry.payload, Payload::Membership(members) if members.logs_rows())
}

#[cfg(test)]
mod tests {
    use super::*;

    type Row = (Vec<u8>, Option<Vec<u8>>);

    fn rows_of(bytes: &[u8]) -> Result<Vec<Row>, &'static str> {
        let (mut rows, mut all) = (ChangedRows::new(bytes), Vec::new());
        while let Some((key, value)) = rows.next_row()? {
            all.push((key.to_vec(), value.map(<[u8]>::to_vec)));
        }
        Ok(all)
    }

    #[test]
    fn the_bytes_of_format_1_never_change() {
        let changes: [ChangedRow<'_, '_>; 3] = [(b"ab", Some(b"v")), (b"abc", Some(b"")), (b"b", None)];
        let mut rows = Vec::new();
        encode_rows(changes, &mut rows);
        let (work, verdict) = (Work::Request, Verdict::Applied);
        let entry =
            Executed { date: 300, work, verdict, erases: true, request: b"rq", output: b"o", rows: &rows };
        let bytes = b"\x06\x01\xac\x02\0\0\x01\x02\x01rqo\0\x02\x02abv\x02\x01\x01c\0\x01\0b";
        assert_eq!(entry.encode(), bytes[..]);
        assert_eq!(Executed::decode(bytes), Some(entry));
        let expected = changes.map(|(key, value)| (key.to_vec(), value.map(<[u8]>::to_vec)));
        assert_eq!(rows_of(&rows).unwrap(), expected);
    }

    #[test]
    fn other_formats_and_cut_bytes_are_refused() {
        for bytes in [&b"\x06\x02\0\0\0\0\0\0"[..], b"\x06\x01\0\0\0\0\x02\0r", b"\x05\x01\0\0\0\0\0\0", b""]
        {
            assert_eq!(Executed::decode(bytes), None);
        }
        for rows in [&b"\x01\x01\0a"[..], b"\0\x02\0a", b"\0\x01\x03av", b"\0"] {
            assert!(rows_of(rows).is_err(), "{rows:?}");
        }
    }
}
