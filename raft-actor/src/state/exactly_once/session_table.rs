//! All open sessions, with the outputs that they keep.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Read as _},
};

use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use smallvec::SmallVec;

use super::{
    command::{SessionId, SessionLimits},
    keys::{
        stored::{IN_SNAPSHOT, ReceiptReader, close_section, malformed, open_section},
        table::KeyTable,
    },
    outcome::{Earlier, SKIPPED, explain_output, is_mark},
};
use crate::{
    model::{
        error::SessionError,
        postcard_values::decode_stored,
        types::{ClusterTime, LogIndex},
    },
    state::state_machine::{
        Encoding, KeyRecords, Position, RecordChange, Records, StateMachineError, key_backend::CHUNK_PREFIX,
    },
};

mod erasure;
mod executed;
mod in_store;
mod output_cache;
pub(crate) mod saved;

/// Maximum size of the outputs that all sessions together keep, in bytes. Each output counts for its encoded
/// size plus 64 bytes.
///
/// If the outputs are larger, the cluster deletes those of the sessions that would expire first. A single
/// session can exceed this limit if its own limits allow it. In named sessions, only the encoded size counts.
/// The limit is a constant, because every node must delete the same outputs.
///
/// With postcard, the limit applies to each shard. With [`Encoding::MessagePack`], the shards of a group
/// share it, but each gets at least 1 MiB. The encoded sizes and the 64 bytes then have separate limits.
pub const ALL_ANSWER_BYTES_MAX: u64 = 64 << 20;

/// How many bytes an output counts for, in addition to its size.
const ANSWER_OVERHEAD: u64 = 64;

/// The numbers of a write in a session.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteId {
    pub(crate) session: SessionId,
    pub(crate) sequence: u64,
    pub(crate) lowest_awaited: u64,
    /// The encoding in which the session stores the output.
    pub(crate) encoding: Encoding,
}

/// All open sessions and idempotency keys, with the outputs that they keep. The table is part of the
/// replicated state, so every node must change it in the same way.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionTable {
    pub(crate) sessions: BTreeMap<SessionId, Session>,
    /// The ids of the same sessions, sorted by [`Session::expiry`].
    pub(crate) by_expiry: BTreeMap<(ClusterTime, LogIndex), SessionId>,
    by_name: BTreeMap<String, SessionId>,
    usage: Usage,
    pub(super) keys: KeyTable,
    /// The records that the current batch has changed. Can contain duplicates.
    changed: Vec<RecordId>,
}

/// What all sessions together keep.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Usage {
    /// The size of the outputs, counted as in [`ALL_ANSWER_BYTES_MAX`].
    kept_bytes: u64,
    /// The same without the overhead.
    output_bytes: u64,
    /// The sum of [`Session::older_writes`].
    older_writes: u64,
}

impl Usage {
    fn add(&mut self, session: &Session) {
        self.kept_bytes += session.kept_bytes();
        self.output_bytes += session.answer_bytes;
        self.older_writes += session.older_writes();
    }

    fn subtract(&mut self, session: &Session) {
        self.kept_bytes -= session.kept_bytes();
        self.output_bytes -= session.answer_bytes;
        self.older_writes -= session.older_writes();
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Session {
    pub(crate) limits: SessionLimits,
    pub(crate) owner: Option<Owner>,
    pub(crate) last_use: LogIndex,
    /// The session expires after this time.
    pub(crate) expires: ClusterTime,
    /// Writes with lower sequence numbers are not applied, and their outputs are deleted.
    pub(crate) forgotten_below: u64,
    /// The encoded outputs of all other writes that were applied. If an output is gone, its value is empty.
    /// Outputs without content, such as `()`, also have an empty value, but that value can be decoded.
    #[serde(skip)]
    pub(crate) answers: Answers,
    #[serde(skip)]
    pub(crate) answer_bytes: u64,
}

pub(crate) type Answers = BTreeMap<u64, Bytes>;

/// The sequence numbers of the outputs that a command has changed. Usually, there are one or two.
type Sequences = SmallVec<u64, 2>;

/// The client of a named session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Owner {
    pub(super) name: String,
    pub(super) client: u64,
}

/// A record in a database: an output with this sequence number, or the other data of the session.
type RecordId = (SessionId, Option<u64>);

/// The beginning of the keys of these records. The session and the sequence number follow, so the record of a
/// session comes directly before those of its outputs.
const RECORD_PREFIX: &[u8] = b"session/";

fn record_key((session, sequence): RecordId) -> Vec<u8> {
    let numbers = [Some(session.0), sequence].into_iter().flatten().flat_map(u64::to_be_bytes);
    RECORD_PREFIX.iter().copied().chain(numbers).collect()
}

pub(crate) fn read_encoded<T: DeserializeOwned>(reader: &mut dyn io::Read) -> io::Result<T> {
    let (mut section, mut encoded) = (open_section(reader)?, Vec::new());
    section.read_to_end(&mut encoded)?;
    close_section(&mut section)?;
    decode_stored(IN_SNAPSHOT, &encoded).map_err(|words| io::Error::new(io::ErrorKind::InvalidData, words))
}

/// Returns the sessions of a snapshot, and the reader for the keys that follow.
fn read_sessions(reader: &mut dyn io::Read) -> io::Result<(SessionTable, ReceiptReader<'_>)> {
    let (mut section, mut start) = (open_section(reader)?, Vec::new());
    // Only their decoding shows where the sessions end.
    while section.by_ref().take(start.len().max(1 << 16) as u64).read_to_end(&mut start)? > 0 {
        if let Ok((sessions, rest)) = postcard::take_from_bytes(&start) {
            let receipts = ReceiptReader::new(rest.to_vec(), section)?;
            return Ok((SessionTable::of_snapshot(sessions)?, receipts));
        }
    }
    Err(malformed(&mut section))
}

const WRONG: &str = "the sessions in the database are inconsistent";

/// Logs the reason, for which [`SessionError::AnswerGone`] has no field.
fn log_lost_output(WriteId { session, sequence, .. }: WriteId, reason: &str) {
    // The reason can quote a client's text, so it is escaped.
    tracing::warn!(
        %session, sequence, ?reason,
        "a write was applied, but a retry cannot return its output"
    );
}

impl SessionTable {
    /// Returns the number of open sessions.
    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    /// Returns whether the table is empty.
    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// Returns whether this session is open.
    pub fn contains(&self, session: SessionId) -> bool {
        self.sessions.contains_key(&session)
    }

    /// Returns the number of outputs that all sessions together keep.
    pub fn answers(&self) -> usize {
        self.sessions.values().map(|session| session.answers.len()).sum()
    }

    /// Writes the table, preceded by its length, so that other data can follow.
    ///
    /// # Errors
    ///
    /// Fails if the table has idempotency keys in a store. Only a snapshot contains those.
    pub fn write_to(&self, writer: &mut dyn io::Write) -> io::Result<()> {
        if self.keys.chunks.is_on_disk && self.keys.chunks.count > 0 {
            return Err(io::Error::other(
                "the store has the idempotency keys on disk; take a backup instead",
            ));
        }
        self.write_start(writer)?;
        self.keys.chunks.loaded.values().try_for_each(|chunk| writer.write_all(chunk))
    }

    /// Writes what precedes the chunks of the keys.
    fn write_start(&self, writer: &mut dyn io::Write) -> io::Result<()> {
        let sessions = self.sessions.iter().map(|(id, session)| (id, session, &session.answers));
        let mut start = postcard::to_vec(&sessions.collect::<Vec<_>>()).map_err(io::Error::other)?;
        start.extend(self.keys.snapshot_start()?);
        writer.write_all(&(start.len() as u64 + self.keys.chunks.bytes).to_le_bytes())?;
        writer.write_all(&start)
    }

    /// Reads a table that [`SessionTable::write_to`] has written, and nothing after it.
    ///
    /// # Errors
    ///
    /// Fails if the data ends too early, or is not a consistent table.
    pub fn read_from(reader: &mut dyn io::Read) -> io::Result<SessionTable> {
        let (table, receipts) = read_sessions(reader)?;
        Ok(SessionTable { keys: KeyTable::read(receipts)?, ..table })
    }

    /// Does the same without the memory for the keys.
    pub(super) fn check(reader: &mut dyn io::Read) -> io::Result<()> {
        let (_, mut receipts) = read_sessions(reader)?;
        while receipts.next()?.is_some() {}
        Ok(())
    }

    /// Returns a copy that has only what [`SessionTable::write_to`] needs.
    pub(super) fn for_snapshot(&self) -> SessionTable {
        let (sessions, keys) = (self.sessions.clone(), self.keys.without_indexes());
        SessionTable { sessions, keys, ..SessionTable::default() }
    }

    pub(crate) fn of_snapshot(sessions: Vec<(SessionId, Session, Answers)>) -> io::Result<SessionTable> {
        let words = "cannot decode the session table in the snapshot: it is inconsistent";
        SessionTable::with(sessions).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, words))
    }

    /// Creates a table of these sessions and their outputs. Returns `None` if they are inconsistent.
    fn with(sessions: Vec<(SessionId, Session, Answers)>) -> Option<SessionTable> {
        let mut table = SessionTable::default();
        let mut names = 0;
        for (id, mut session, answers) in sessions {
            let is_forgotten = |(first, _): (&u64, _)| *first < session.forgotten_below;
            if table.contains(id) || answers.first_key_value().is_some_and(is_forgotten) {
                return None;
            }
            session.answer_bytes = answers.values().map(|answer| answer.len() as u64).sum();
            session.answers = answers;
            names += usize::from(session.owner.is_some());
            table.insert(id, session);
        }
        table.end_batch();
        let is_consistent = table.sessions.len() == table.by_expiry.len() && table.by_name.len() == names;
        is_consistent.then_some(table)
    }

    /// Reads the sessions that a database has stored.
    pub(super) fn from_records(
        records: &Records,
        format: KeyRecords,
    ) -> Result<SessionTable, StateMachineError> {
        let mut sessions: Vec<(SessionId, Session, Answers)> = Vec::new();
        for (key, record) in records.range(RECORD_PREFIX.to_vec()..CHUNK_PREFIX.to_vec()) {
            let Some(numbers) = key.strip_prefix(RECORD_PREFIX) else { break };
            let (id, sequence) = numbers.split_first_chunk().ok_or(WRONG)?;
            let id = SessionId(u64::from_be_bytes(*id));
            if sequence.is_empty() {
                sessions.push((id, decode_stored("a session in the database", record)?, Answers::new()));
                continue;
            }
            let (_, _, answers) = sessions.last_mut().filter(|(last, _, _)| *last == id).ok_or(WRONG)?;
            answers.insert(u64::from_be_bytes(sequence.try_into()?), Bytes::copy_from_slice(record));
        }
        let keys = KeyTable::from_records(records, format).ok_or(WRONG)?;
        Ok(SessionTable { keys, ..SessionTable::with(sessions).ok_or(WRONG)? })
    }

    /// Returns the records of all sessions.
    pub(super) fn records(&self, format: KeyRecords) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
        let ids = self.sessions.iter().flat_map(|(id, session)| session.record_ids(*id));
        let keys = self.keys.records(format);
        ids.filter_map(|id| Some((record_key(id), self.record(id)?))).chain(keys)
    }

    /// Returns the records that the current batch has changed.
    pub(super) fn changed_records(&self, format: KeyRecords) -> Vec<RecordChange> {
        let changed: BTreeSet<RecordId> = self.changed.iter().copied().collect();
        let keys = self.keys.changed_records(format);
        changed.into_iter().map(|id| (record_key(id), self.record(id))).chain(keys).collect()
    }

    fn record(&self, (session, sequence): RecordId) -> Option<Vec<u8>> {
        let session = self.sessions.get(&session)?;
        match sequence {
            Some(sequence) => session.answers.get(&sequence).map(|answer| answer.to_vec()),
            // Encoding does not fail. If it did, the next start would reject the empty record.
            None => Some(postcard::to_vec(session).unwrap_or_default()),
        }
    }

    /// Forgets which records the current batch has changed.
    pub(super) fn end_batch(&mut self) {
        self.changed.clear();
        self.keys.end_batch();
    }

    /// `encoding` is that of the state machine.
    pub(super) fn earlier_answer<O: Serialize + DeserializeOwned>(
        &mut self,
        at: Position,
        encoding: Encoding,
        write: WriteId,
    ) -> Result<Earlier<O>, SessionError> {
        // A write without an open session is rejected, because its session may have expired (thesis §6.3).
        let session = self.use_now(at, write).ok_or(SessionError::SessionExpired)?;
        // A write that was applied before is not applied again (thesis §6.3).
        if let Some(answer) = session.answers.get(&write.sequence) {
            return Earlier::of(encoding, answer).map_err(|reason| {
                if let Some(reason) = reason {
                    log_lost_output(write, &reason);
                }
                SessionError::AnswerGone
            });
        }
        if write.sequence < session.forgotten_below {
            return Err(SessionError::Forgotten);
        }
        if session.has_room_for(write, 0) { Ok(Earlier::None) } else { Err(SessionError::TooFarAhead) }
    }

    /// Returns why this build can't decode the stored output of a write, if it can't.
    pub(super) fn output_error<O: Serialize + DeserializeOwned>(
        &self,
        encoding: Encoding,
        session: SessionId,
        sequence: u64,
    ) -> Option<String> {
        Earlier::<O>::of(encoding, self.sessions.get(&session)?.answers.get(&sequence)?).err()?
    }

    /// Stores the output of a write. `budget` replaces [`ALL_ANSWER_BYTES_MAX`] for writes in MessagePack.
    pub(super) fn applied(&mut self, write: WriteId, output: &impl Serialize, budget: u64) {
        // The first attempt still returns its output, and a repeated attempt reports that the output is gone.
        let answer: Bytes = write.encoding.encode(output).unwrap_or_else(|error| {
            log_lost_output(write, &explain_output("encode", &error));
            Bytes::new()
        });
        if write.encoding != Encoding::Postcard {
            return self.cache(write, answer, budget);
        }
        self.change(write.session, |session| session.keep(write, answer));
        if self.usage.kept_bytes > ALL_ANSWER_BYTES_MAX {
            self.forget_answers(write.session);
        }
    }

    pub(super) fn skipped(&mut self, write: WriteId) {
        self.change(write.session, |session| session.keep(write, Bytes::from_static(SKIPPED)));
    }

    pub(super) fn open(&mut self, at: Position, limits: SessionLimits) -> Result<SessionId, SessionError> {
        self.end_expired(at.time);
        self.end_surplus(at.id.index, limits)?;
        let id = SessionId(at.id.index.0);
        self.insert(id, Session::new(at, limits));
        Ok(id)
    }

    /// Opens the session of this name, or continues it under a new id. Also returns whether it contains
    /// earlier writes.
    pub(super) fn open_named(
        &mut self,
        at: Position,
        owner: Owner,
        limits: SessionLimits,
    ) -> Result<(SessionId, bool), SessionError> {
        self.end_expired(at.time);
        let previous = self.by_name.get(&owner.name).copied();
        if let Some((id, session)) = previous.and_then(|id| Some((id, self.sessions.get(&id)?)))
            && session.owner.as_ref() == Some(&owner)
        {
            // This command is in the log twice. If it took effect again, the client would lose its session.
            return Ok((id, session.has_writes()));
        }
        // Writes with the previous id can still arrive. They are rejected, because that session is gone.
        let mut session = match previous.and_then(|id| self.remove(id)) {
            Some(session) => session,
            None => {
                self.end_surplus(at.id.index, limits)?;
                Session::new(at, limits)
            }
        };
        (session.owner, session.limits) = (Some(owner), limits);
        session.use_now(at);
        session.forget_surplus(u64::MAX);
        let (id, has_writes) = (SessionId(at.id.index.0), session.has_writes());
        self.insert(id, session);
        Ok((id, has_writes))
    }

    pub(crate) fn insert(&mut self, id: SessionId, session: Session) {
        self.by_expiry.insert(session.expiry(), id);
        if let Some(owner) = &session.owner {
            self.by_name.insert(owner.name.clone(), id);
        }
        self.usage.add(&session);
        self.changed.extend(session.record_ids(id));
        self.sessions.insert(id, session);
    }

    pub(crate) fn remove(&mut self, id: SessionId) -> Option<Session> {
        let session = self.sessions.remove(&id)?;
        self.by_expiry.remove(&session.expiry());
        if let Some(owner) = &session.owner {
            self.by_name.remove(&owner.name);
        }
        self.usage.subtract(&session);
        self.changed.extend(session.record_ids(id));
        Some(session)
    }

    /// Ends the sessions that have expired. Every node has to end the same sessions (thesis §6.3).
    fn end_expired(&mut self, now: ClusterTime) {
        while let Some(first) = self.by_expiry.first_entry()
            && first.key().0 < now
        {
            let id = first.remove();
            self.remove(id);
        }
    }

    /// Ends sessions until there is room for another one. Fails if all sessions are in use.
    fn end_surplus(&mut self, at: LogIndex, limits: SessionLimits) -> Result<(), SessionError> {
        let others_max = limits.sessions_max.max(1) - 1;
        let mut has_unused: bool = true;
        while self.sessions.len() as u64 > others_max {
            // A search without a result reads the whole table, so it is not repeated.
            let unused = if has_unused { self.first_unused() } else { None };
            has_unused = unused.is_some();
            // With a factor below 2, clients that open a session for a single write could fill the table.
            let idle_entries = 2 * others_max.saturating_sub(self.by_name.len() as u64);
            let is_idle = |last_use: LogIndex| at.0.saturating_sub(last_use.0) >= idle_entries;
            let first = self.by_expiry.iter().find(|(_, id)| !self.is_named(id));
            let ended = unused.or(first.filter(|((_, last_use), _)| is_idle(*last_use)));
            let (&expiry, &id) = ended.ok_or(SessionError::TooManySessions)?;
            self.by_expiry.remove(&expiry);
            self.remove(id);
        }
        Ok(())
    }

    fn is_named(&self, id: &SessionId) -> bool {
        self.sessions.get(id).is_some_and(|session| session.owner.is_some())
    }

    /// Returns the session without a name that expires first among those that were never used.
    fn first_unused(&self) -> Option<(&(ClusterTime, LogIndex), &SessionId)> {
        // The id of a session is the log index at which it was opened. If its last use has the same index, it
        // was never used.
        self.by_expiry.iter().find(|((_, last_use), id)| last_use.0 == id.0 && !self.is_named(id))
    }

    /// Returns the `sessions_max` with which a node submits the next new session.
    ///
    /// A full table evicts unused sessions first, including one whose first write is on its way. That rule
    /// can't change, because every release must apply a log in the same way. So the table may grow by an
    /// eighth, and returns to its limit in one step, while no session is unused.
    pub(crate) fn sessions_max_for_open(&self, requested: u64) -> u64 {
        let (count, spare) = (self.sessions.len() as u64, requested / 8);
        let highest: u64 = requested.saturating_add(spare);
        let is_crowded: bool = (highest - spare / 2..=highest).contains(&count);
        // If other clients have a higher limit, this one evicts a single session, and not all of theirs.
        if is_crowded && self.first_unused().is_none() { requested } else { highest.max(count) }
    }

    /// Records that an open session is used, and deletes the outputs that its client no longer needs.
    pub(crate) fn use_now(&mut self, at: Position, write: WriteId) -> Option<&Session> {
        self.end_expired(at.time);
        let id = write.session;
        let session = self.sessions.get_mut(&id)?;
        self.by_expiry.remove(&session.expiry());
        session.use_now(at);
        self.by_expiry.insert(session.expiry(), id);
        self.changed.push((id, None));
        self.change(id, |session| session.acknowledge(write.lowest_awaited))
    }

    /// Changes the outputs of an open session. `act` returns the sequence numbers of the changed outputs.
    pub(crate) fn change(
        &mut self,
        id: SessionId,
        act: impl FnOnce(&mut Session) -> Sequences,
    ) -> Option<&Session> {
        let session = self.sessions.get_mut(&id)?;
        self.usage.subtract(session);
        let changed = act(session);
        self.usage.add(session);
        self.changed.extend(changed.into_iter().map(|sequence| (id, Some(sequence))));
        Some(session)
    }

    /// Deletes the outputs of the sessions that expire first, but not those of `last_used`. Frees an eighth
    /// of the limit, so that the next write does not need to do this again.
    fn forget_answers(&mut self, last_used: SessionId) {
        let others: Vec<_> = self.by_expiry.values().copied().filter(|id| *id != last_used).collect();
        for id in others {
            if self.usage.kept_bytes <= ALL_ANSWER_BYTES_MAX / 8 * 7 {
                return;
            }
            self.changed.push((id, None));
            self.change(id, Session::forget_answers);
        }
    }
}

impl Session {
    pub(crate) fn new(at: Position, limits: SessionLimits) -> Session {
        let mut session = Session { limits, ..Session::default() };
        session.use_now(at);
        session
    }

    fn use_now(&mut self, at: Position) {
        (self.last_use, self.expires) = (at.id.index, at.time.after(self.limits.idle_max));
    }

    /// Returns the place of the session in the order in which sessions expire. No two sessions have the same
    /// one.
    fn expiry(&self) -> (ClusterTime, LogIndex) {
        (self.expires, self.last_use)
    }

    /// Returns the ids of all records of the session.
    fn record_ids(&self, id: SessionId) -> impl Iterator<Item = RecordId> {
        let answers = self.answers.keys().map(|sequence| Some(*sequence));
        [None].into_iter().chain(answers).map(move |record| (id, record))
    }

    /// Returns whether any write was applied in the session.
    fn has_writes(&self) -> bool {
        self.forgotten_below > 0 || !self.answers.is_empty()
    }

    /// Returns the size of the session's outputs, counted as in [`ALL_ANSWER_BYTES_MAX`].
    fn kept_bytes(&self) -> u64 {
        let overhead = if self.owner.is_some() { 0 } else { ANSWER_OVERHEAD };
        self.answer_bytes + self.answers.len() as u64 * overhead
    }

    /// Deletes outputs that the client has received. The client of a named session may restart and need them
    /// again, so this session deletes them only if they take too much memory.
    fn acknowledge(&mut self, lowest_awaited: u64) -> Sequences {
        let bytes_max = self.limits.answer_bytes_max;
        match self.owner {
            None => self.forget_below(lowest_awaited),
            Some(_) if self.answer_bytes >= bytes_max => self.delete_outputs(lowest_awaited, bytes_max / 2),
            Some(_) => Sequences::new(),
        }
    }

    /// Returns whether the session has room for a new write. There is always room for the oldest write in
    /// flight. Otherwise, a full session could never continue. `unapplied` further writes have run.
    fn has_room_for(&self, write: WriteId, unapplied: u64) -> bool {
        let is_received = |(sequence, _): (&u64, _)| *sequence < write.lowest_awaited;
        let counts_bytes: bool = write.encoding == Encoding::Postcard;
        let is_full = counts_bytes && self.answer_bytes >= self.limits.answer_bytes_max
            || self.answers.len() as u64 + unapplied >= self.answers_max()
                && !self.answers.first_key_value().is_some_and(is_received);
        !is_full || write.sequence <= write.lowest_awaited.max(self.forgotten_below)
    }

    fn answers_max(&self) -> u64 {
        self.limits.answers_max.max(1)
    }

    /// Stores the output of a write. Like the next three methods, it returns the sequence numbers of all
    /// outputs that it has changed.
    fn keep(&mut self, write: WriteId, answer: Bytes) -> Sequences {
        let is_small = answer.len() as u64 <= self.limits.answer_bytes_max || is_mark(&answer);
        let answer = if is_small { answer } else { Bytes::new() };
        self.answer_bytes += answer.len() as u64;
        self.answers.insert(write.sequence, answer);
        let mut changed = self.forget_surplus(write.lowest_awaited);
        changed.push(write.sequence);
        changed
    }

    /// Forgets the writes with the lowest numbers, if there are too many that the client no longer waits for.
    fn forget_surplus(&mut self, lowest_awaited: u64) -> Sequences {
        match (self.answers.len() as u64).saturating_sub(self.answers_max()) {
            0 => Sequences::new(),
            surplus => {
                let lowest_kept = self.answers.keys().nth(surplus as usize).copied();
                self.forget_below(lowest_kept.map_or(lowest_awaited, |lowest| lowest.min(lowest_awaited)))
            }
        }
    }

    /// Forgets all writes with lower sequence numbers.
    fn forget_below(&mut self, lowest: u64) -> Sequences {
        if lowest <= self.forgotten_below {
            return Sequences::new();
        }
        self.forgotten_below = lowest;
        // `split_off` would count the remaining answers, for every write.
        let mut gone = Sequences::new();
        while let Some(first) = self.answers.first_entry().filter(|first| *first.key() < lowest) {
            let (sequence, answer) = first.remove_entry();
            self.answer_bytes -= answer.len() as u64;
            gone.push(sequence);
        }
        gone
    }

    /// Deletes outputs with lower sequence numbers, until the rest is small enough. The session still knows
    /// that their writes were applied.
    fn delete_outputs(&mut self, below: u64, bytes_max: u64) -> Sequences {
        let mut changed = Sequences::new();
        for (sequence, answer) in self.answers.range_mut(..below) {
            if self.answer_bytes <= bytes_max {
                break;
            }
            // An empty value would say that the write was applied.
            if !answer.is_empty() && !is_mark(answer) {
                self.answer_bytes -= std::mem::take(answer).len() as u64;
                changed.push(*sequence);
            }
        }
        changed
    }

    /// Frees the memory of all outputs. Only a named session still knows which writes were applied.
    fn forget_answers(&mut self) -> Sequences {
        let highest = self.answers.last_key_value().map_or(0, |(sequence, _)| *sequence);
        match self.owner {
            None => self.forget_below(highest.saturating_add(1)),
            Some(_) => self.delete_outputs(u64::MAX, 0),
        }
    }
}
