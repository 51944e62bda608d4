//! Hashes the results that this node records, and checks those that another build has recorded.

use std::collections::BTreeMap;

use crate::{
    model::{
        entry::Entry,
        membership::Membership,
        receipt::{Announcement, EntryResult, Mismatch, Recorder, is_receipt},
        types::{LogId, LogIndex, Term},
    },
    state::state_machine::{StateMachineError, result},
};

#[derive(Default)]
pub(super) struct Results {
    /// `None` if the log has no receipts.
    own: Option<Recorder>,
    /// The term whose results this node records.
    pub(super) recording: Option<Term>,
    /// The results that the core has not received yet.
    pub(super) recorded: Vec<EntryResult>,
    /// A rebuild applies the entries through this one again.
    last_recorded: LogIndex,
    /// The recorded results of the entries ahead.
    pub(super) expected: BTreeMap<LogIndex, u32>,
    /// The entry whose result is being summed.
    current: Option<LogId>,
    /// Whether a mismatch fails the batch. That needs a way back to the state before the entry.
    pub(super) halts: bool,
    /// The first mismatch that the core does not know yet.
    pub(super) mismatch: Option<Mismatch>,
    /// Whether the state contains an entry with a mismatch.
    pub(super) is_state_wrong: bool,
}

impl Results {
    pub(super) fn new(own: Option<Recorder>) -> Results {
        Results { own, ..Results::default() }
    }

    #[inline]
    pub(super) fn is_receipt(&self, entry: &Entry) -> bool {
        self.own.is_some() && is_receipt(entry)
    }

    /// Forgets the entries through `applied`, and the sum of an entry that has failed.
    pub(super) fn begin_turn(&mut self, applied: LogIndex) {
        while let Some(first) = self.expected.first_entry().filter(|it| *it.key() <= applied) {
            first.remove();
        }
        self.current = None;
        result::waive();
    }

    #[inline]
    pub(super) fn begin_entry(&mut self, entry: &Entry) {
        let records: bool = self.records(entry.id) && self.own.is_some_and(|own| own.has_result(entry));
        result::set_first_application(records);
        if records || self.expected.contains_key(&entry.id.index) {
            self.current = Some(entry.id);
            result::begin();
        }
    }

    fn records(&self, id: LogId) -> bool {
        self.recording == Some(id.term) && id.index > self.last_recorded
    }

    /// `members` is the membership of the state.
    #[inline]
    pub(super) fn end_entry(&mut self, members: &Membership) -> Result<(), StateMachineError> {
        let Some(id) = self.current.take() else { return Ok(()) };
        let hash: u32 = result::take();
        if self.records(id) {
            self.last_recorded = id.index;
            self.recorded.push((id.index, hash));
        } else if self.expected.get(&id.index).is_some_and(|it| *it != hash && *it != 0 && hash != 0) {
            return self.differs(id, members);
        }
        Ok(())
    }

    #[cold]
    fn differs(&mut self, entry: LogId, members: &Membership) -> Result<(), StateMachineError> {
        let recorded_by: Option<Recorder> = members.announcement().map(|it| it.recorder);
        self.mismatch.get_or_insert(Mismatch { entry, recorded_by });
        let recorded_by: u32 = recorded_by.map_or(0, Recorder::executable);
        self.is_state_wrong = !self.halts;
        match self.halts {
            true => {
                Err(format!("the result differs from the one that build {recorded_by:08x} has recorded")
                    .into())
            }
            false => Ok(()),
        }
    }
}

/// Stores the first receipt of a term in the membership of the state.
pub(super) fn note_receipt(entry: &Entry, members: &mut Membership) {
    if members.announcement().is_none_or(|it| it.id.term != entry.id.term) {
        let announcement = Recorder::of(entry).map(|recorder| Announcement { id: entry.id, recorder });
        *members = std::mem::take(members).with_announcement(announcement);
    }
}
