//! Hands committed entries to the state machine.

use std::collections::{VecDeque, vec_deque};

use bytes::Bytes;

use super::{
    results::{Results, note_receipt},
    skips::Skips,
    watchdog::ProgressFlag,
};
use crate::{
    codec::message_pack::fingerprint,
    model::{
        entry::{Entries, Entry, Payload, SnapshotMeta},
        error::{WriteError, one_line},
        executed::is_switched,
        membership::{Membership, decision::ApplyFailure},
        types::{ClusterTime, LogId, LogIndex},
    },
    state::state_machine::{
        Allowance, Encoding, MachineType, Position, RecordChange, StateMachineError, old_data::Layout,
        position_record, result,
    },
};

/// The applier reads the clock about once per this number of entries.
pub(super) const CLOCK_EVERY: usize = 16;

/// The maximum length of the reason for a failure. Reports to the leader and the status repeat it.
const REASON_CHARS_MAX: usize = 200;

/// Committed entries.
pub(super) struct Committed {
    pub(super) entries: Entries,
    /// The number of entries that the state machine has received.
    pub(super) received: usize,
    /// Whether clients wait for any of the entries.
    pub(super) is_awaited: bool,
}

/// The commands that a client waits for, but that have no output, with the errors. They are sorted.
pub(super) type Errors = Vec<(LogId, WriteError)>;

/// What the commands of a turn are. No turn has entries from both sides of a
/// [switch](crate::model::executed).
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Plain,
    UntilSwitch,
    /// No skip, receipt or halt applies to these entries.
    Executed,
}

impl Mode {
    /// `members` is the membership of the state.
    pub(super) fn of(executes: bool, members: &Membership, next: Option<&Entry>) -> Mode {
        match executes {
            false => Mode::Plain,
            true if members.logs_rows() || next.is_some_and(is_switched) => Mode::Executed,
            true => Mode::UntilSwitch,
        }
    }
}

/// The entries that the state machine applies in one call. If this takes too long, the call ends before the
/// last entry, so that clients get their outputs, and the other actors can run.
pub(crate) struct Turn<'a> {
    pub(super) mode: Mode,
    /// The entries of the current batch that the state machine has not received yet.
    pub(super) entries: &'a [Entry],
    /// Whether clients wait for any entries of the current batch.
    pub(super) is_awaited: bool,
    /// The batches after the current one.
    pub(super) later: vec_deque::Iter<'a, Committed>,
    pub(super) membership: &'a mut (LogId, Box<Membership>),
    pub(super) since_clock: &'a mut usize,
    /// The number of entries so far.
    pub(super) count: usize,
    pub(super) is_over: &'a dyn Fn() -> bool,
    pub(super) progress: &'a ProgressFlag,
    /// The command that the state machine is applying.
    pub(super) in_progress: Option<LogId>,
    /// The last entry that the state machine has received.
    pub(super) last: (LogId, ClusterTime),
    /// Whether the state machine has received the end of the batch.
    pub(super) is_complete: bool,
    /// Whether the state machine has received the records that belong to `last`.
    pub(super) has_records: bool,
    pub(super) skips: &'a mut Skips,
    pub(super) results: &'a mut Results,
    pub(super) errors: &'a mut Errors,
    /// The allowances of the waiting clients that have one, in the order of the log.
    pub(super) allowances: &'a mut VecDeque<(LogIndex, Allowance)>,
    /// Whether this build can't decode the last entry.
    pub(super) is_unreadable: bool,
}

/// An entry, with its encoded command if it has one.
type EncodedEntry<'a> = (Position, Option<&'a Bytes>);

impl<'a> Turn<'a> {
    /// Returns the next entry, or `None` at the end of the turn.
    #[inline]
    pub(super) fn next_entry(&mut self) -> Result<Option<EncodedEntry<'a>>, StateMachineError> {
        if let Some(id) = self.in_progress {
            return Err(missing_reply(id));
        }
        self.results.end_entry(&self.membership.1)?;
        self.has_records = false;
        self.progress.set();
        let entry = loop {
            match self.advance() {
                Some(entry) if self.results.is_receipt(entry) => note_receipt(entry, &mut self.membership.1),
                Some(entry) => break entry,
                None => return Ok(None),
            }
        };
        let is_plain: bool = self.mode != Mode::Executed;
        if is_plain {
            self.results.begin_entry(entry);
        }
        let version = self.membership.1.version();
        let mut at = Position::new(entry.id).with_time(entry.time).with_version(version);
        at.layout = Layout::of(entry, &self.membership.1);
        match &entry.payload {
            Payload::Command(command) if !is_plain => {
                return Ok(Some((Position { encoding: Encoding::MessagePack, ..at }, Some(command))));
            }
            Payload::Command(command) => {
                at.is_skipped =
                    self.skips.may_cover(entry) && self.skips.covers(entry, command, &mut self.membership.1);
                if at.is_skipped {
                    result::waive();
                }
                return Ok(Some((at, Some(command))));
            }
            Payload::Membership(membership) => self.change_members(entry.id, membership),
            Payload::Noop => {}
        }
        Ok(Some((at, None)))
    }

    #[inline]
    fn advance(&mut self) -> Option<&'a Entry> {
        while self.entries.is_empty()
            && let Some(batch) = self.later.next()
        {
            (self.entries, self.is_awaited) = (&batch.entries[batch.received..], batch.is_awaited);
        }
        // The first entries may be slow ones, and the last reading measures the turn.
        let is_due = *self.since_clock >= CLOCK_EVERY
            || (1..CLOCK_EVERY).contains(&self.count)
            || self.entries.is_empty();
        let is_over = is_due && (self.is_over)();
        let is_next = |entry: &Entry| !is_over && !(self.mode == Mode::UntilSwitch && is_switched(entry));
        let Some((entry, rest)) = self.entries.split_first().filter(|it| is_next(it.0)) else {
            self.is_complete = true;
            return None;
        };
        *self.since_clock = *self.since_clock % CLOCK_EVERY + 1;
        self.count += 1;
        self.entries = rest;
        self.last = (entry.id, entry.time);
        Some(entry)
    }

    /// Removes and returns the allowance for the output of the entry at `index`.
    #[inline]
    pub(super) fn take_allowance(&mut self, index: LogIndex) -> Option<Allowance> {
        loop {
            let (first, allowance) = self.allowances.pop_front_if(|(first, _)| *first <= index)?;
            if first == index {
                return Some(allowance);
            }
        }
    }

    #[cold]
    fn change_members(&mut self, id: LogId, membership: &Membership) {
        let members = self.skips.merge(membership).with_announcement(self.membership.1.announcement());
        *self.membership = (id, Box::new(members));
    }

    pub(super) fn records(&mut self) -> Vec<RecordChange> {
        self.has_records = true;
        let ((last, time), (membership_log_id, membership)) = (self.last, self.membership.clone());
        let contained = SnapshotMeta { last, time, membership, membership_log_id, ..SnapshotMeta::default() };
        let (key, record) = position_record(&contained);
        vec![(key, Some(record))]
    }

    #[cold]
    pub(super) fn undecodable(&mut self, error: StateMachineError) -> StateMachineError {
        self.is_unreadable = true;
        let id = self.last.0;
        let sentence = format!(
            "cannot decode the command at {id} ({error}); start the build of the application that wrote it; \
             if no build can decode it, stop all nodes and replace it with a no-op on each of them (on \
             files: `raft-storage skip-command DIR --index {}`)",
            id.index
        );
        sentence.into()
    }

    /// Describes a failure at the last entry for the cluster. Returns `None` if the node must stop.
    #[cold]
    pub(super) fn failure(
        &self,
        entry: &Entry,
        machine_type: &MachineType,
        is_outside: bool,
        event: &str,
        cause: &str,
    ) -> Option<ApplyFailure> {
        let command = match &entry.payload {
            _ if self.is_unreadable || self.membership.1.is_first_layout() => return None,
            // A second skip would change nothing.
            _ if entry.id.index == self.skips.last_skipped => None,
            Payload::Command(command) if self.in_progress.is_some() && !is_outside => {
                (machine_type.application_part)(command).map(fingerprint)
            }
            _ => None,
        };
        let reason = format!("{event}: {:.REASON_CHARS_MAX$}", one_line(cause));
        Some(ApplyFailure { entry: entry.id, time: entry.time, command, reason })
    }

    /// Describes an error or a panic in `apply_batch`, with the entry and the remedies.
    #[cold]
    pub(super) fn explain(&self, event: &str, cause: &str, is_outside: bool) -> StateMachineError {
        let (index, cause) = (self.last.0.index, one_line(cause));
        let sentence: String = match self.in_progress.filter(|_| !is_outside) {
            _ if self.mode == Mode::Executed => {
                format!("cannot write the rows through index {index}: {cause}")
            }
            Some(_) => format!(
                "the applier {event} at the command with index {index} ({cause}); if the command is the \
                 cause, every node stops there: start a build that fixes `apply`, or stop all nodes and run \
                 `raft-storage skip-command DIR --index {index}` on each, which discards the command"
            ),
            None => format!(
                "the applier {event} outside of a command, at index {index} ({cause}); if every node stops \
                 there, start a build that fixes `fire` or `apply_batch`"
            ),
        };
        sentence.into()
    }
}

#[cold]
fn missing_reply(id: LogId) -> StateMachineError {
    format!("`apply_batch` has not called `Batch::reply` for the command at {id}").into()
}
