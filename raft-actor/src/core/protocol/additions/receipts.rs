//! The first application of an entry defines its result, and every other build must reproduce it.
//!
//! A leader records the results of its own term in [receipts](crate::model::receipt). A node with another
//! build holds each such entry back until it has found its receipt. A receipt states a fact about committed
//! entries, so it need not be committed itself. If the term ends without one, the entry stays unchecked, so
//! nobody waits for a leader that has crashed. From its [switch](super::switch) on, a store needs no
//! receipts.

use std::{collections::BTreeMap, mem, time::Duration};

use super::state::Protocol;
use crate::{
    core::{Effect, LogReader},
    model::{
        entry::{Entry, Payload},
        membership::Membership,
        receipt::{Announcement, EntryResult, RESULTS_MAX, Recorder, is_receipt, results_in},
        types::{LogId, LogIndex, Term, Time},
    },
};

/// How long a receipt waits for the next command, with which it shares an fsync.
const DELAY_MAX: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, Default)]
pub(super) struct Receipts {
    /// A bare core has no release that it could report.
    pub(super) is_in_node: bool,
    /// `None` if the log has no receipts.
    own: Option<Recorder>,
    /// Whether an operator has accepted the results of this build.
    is_accepted: bool,
    /// For each term that another build has led: its announcement, and the last result found so far.
    checked: BTreeMap<Term, (LogIndex, LogIndex)>,
    /// No entry through this one gets a receipt that the applier lacks.
    covered: LogIndex,
    /// The entry that waits for its receipt.
    held: Option<LogId>,
    /// The last entry that was searched for receipts.
    searched: LogId,
    /// The build of the last announcement, and the index at which it has followed another one in this run.
    announced: Option<Recorder>,
    pub(super) build_change: Option<LogIndex>,
    /// Whether the search has reached the end of the log.
    is_exhausted: bool,
}

/// A leader has this from its announcement on.
#[derive(Clone, Debug, Default)]
pub(super) struct Recording {
    unrecorded: Vec<EntryResult>,
    due: Time,
    /// The results through this entry must not wait.
    wanted: LogIndex,
    last_receipt: LogIndex,
}

impl Protocol {
    pub(crate) fn with_receipts(mut self, own: Option<Recorder>, is_accepted: bool) -> Protocol {
        self.receipts = Receipts { is_in_node: true, own, is_accepted, ..Receipts::default() };
        self
    }

    pub(crate) fn recorder(&self) -> Option<Recorder> {
        self.receipts.own
    }

    pub(crate) fn is_receipt(&self, entry: &Entry) -> bool {
        self.receipts.own.is_some() && is_receipt(entry)
    }
}

// The leader.
impl Protocol {
    fn recording(&self) -> Option<&Recording> {
        self.leadership()?.recording.as_ref()
    }

    fn recording_mut(&mut self) -> Option<&mut Recording> {
        self.leadership_mut()?.recording.as_mut()
    }

    /// Called before the leader appends entries that have results.
    pub(super) fn precede_with_receipt(&mut self) {
        if self.recording().is_some() {
            return self.record_results();
        }
        if self.receipts.own.is_some()
            && let Some(leadership) = self.leadership_mut()
        {
            leadership.recording = Some(Recording::default());
            self.effects.push(Effect::RecordResults { term: self.term() });
            self.append_receipt(&[]);
        }
    }

    pub(super) fn results_computed(&mut self, mut results: Vec<EntryResult>) {
        let (due, term_start) = (self.now.after(DELAY_MAX), self.leadership().map(|it| it.term_start));
        let Some(recording) = self.recording_mut() else { return };
        // The applier may still have worked on an earlier term of this node.
        results.retain(|(index, _)| Some(*index) >= term_start);
        if recording.unrecorded.is_empty() {
            (recording.unrecorded, recording.due) = (results, due);
        } else {
            recording.unrecorded.append(&mut results);
        }
    }

    pub(super) fn receipt_wanted(&mut self) {
        let last: LogIndex = self.log.last().index;
        self.recording_mut().into_iter().for_each(|recording| recording.wanted = last);
    }

    pub(super) fn receipt_due(&self) -> Option<Time> {
        let leadership = self.leadership()?;
        let recording = leadership.recording.as_ref()?;
        let (first, _) = recording.unrecorded.first()?;
        match &leadership.transfer {
            // A further entry would cost the successor this node's vote.
            Some(transfer) => transfer.asked_at.is_none().then_some(self.now),
            None => Some(if *first <= recording.wanted { self.now } else { recording.due }),
        }
    }

    #[inline]
    pub(super) fn write_due_receipt(&mut self) {
        if self.receipt_due().is_some_and(|due| due <= self.now) {
            self.record_results();
        }
    }

    fn record_results(&mut self) {
        let results = self.recording_mut().map(|it| mem::take(&mut it.unrecorded)).unwrap_or_default();
        results.chunks(RESULTS_MAX).for_each(|results| self.append_receipt(results));
    }

    fn append_receipt(&mut self, results: &[EntryResult]) {
        let Some(own) = self.receipts.own else { return };
        let id = LogId::new(self.term(), self.log.last().index.next());
        let receipt = Entry::new(id, Payload::Command(own.receipt(id.index, results)));
        self.append(vec![receipt.with_time(self.log.last_time())].into());
        self.recording_mut().into_iter().for_each(|recording| recording.last_receipt = id.index);
    }

    /// Returns whether this leader has computed a result that no committed receipt contains.
    pub(crate) fn owes_receipt(&self) -> bool {
        self.recording().is_some_and(|it| !it.unrecorded.is_empty() || it.last_receipt > self.commit_index)
    }

    /// Returns the entry that this leader must apply before a transfer, so that all results are recorded, and
    /// all clients are answered.
    pub(super) fn last_to_record(&self) -> LogIndex {
        match (self.recording().is_some() || self.logs_rows())
            && !self.disk_is_behind_quorum()
            && !self.is_log_full()
        {
            true => self.log.last().index.min(self.last_applicable()),
            false => LogIndex(0),
        }
    }
}

// A node with another build.
impl Protocol {
    /// `members` is the membership of a state that was loaded.
    pub(super) fn follow_announcement_in(&mut self, members: &Membership) {
        members.announcement().into_iter().for_each(|it| self.follow_announcement(it));
    }

    fn follow_announcement(&mut self, Announcement { id, recorder }: Announcement) {
        if self.receipts.announced.replace(recorder).is_some_and(|before| before != recorder) {
            self.receipts.build_change = Some(id.index);
        }
        if !self.receipts.is_accepted && self.receipts.own.is_some_and(|own| own.checks(recorder)) {
            let oldest: Term = self.log_id_at(self.applied_index).term;
            self.receipts.checked.retain(|term, _| *term >= oldest);
            self.receipts.checked.entry(id.term).or_insert((id.index, id.index));
        }
    }

    /// Returns how many of the next entries the state machine may apply, and holds the one after them.
    #[inline]
    pub(super) fn count_before_held(&mut self, entries: &[Entry]) -> usize {
        let Some(own) = self.receipts.own else { return entries.len() };
        for (position, entry) in entries.iter().enumerate() {
            let Receipts { checked, covered, .. } = &self.receipts;
            if let Some(recorder) = Recorder::of(entry) {
                self.follow_announcement(Announcement { id: entry.id, recorder });
            } else if checked.get(&entry.id.term).is_some_and(|(it, _)| entry.id.index > *it.max(covered))
                && own.has_result(entry)
                && !self.logs_rows_at(entry.id.index)
            {
                self.receipts.held = Some(entry.id);
                return position;
            }
        }
        entries.len()
    }

    fn held_entry(&self) -> Option<LogId> {
        self.receipts.held.filter(|it| it.index == self.dispatched_index.next())
    }

    /// Searches the log for the receipt of the held entry. Returns whether that entry must still wait.
    #[inline]
    pub(super) fn awaits_receipt(&mut self) -> bool {
        let Some(held) = self.held_entry() else { return false };
        if self.receipts.searched < held || !self.log.holds(self.receipts.searched) {
            self.receipts.searched = held;
        }
        self.receipts.is_exhausted = false;
        while self.receipts.covered < held.index {
            if !self.search_further(held.term) {
                return true;
            }
        }
        self.receipts.held = None;
        false
    }

    /// Returns `false` if the search must wait for the disk or for the leader.
    fn search_further(&mut self, term: Term) -> bool {
        let first: LogIndex = self.receipts.searched.index.next();
        // The next leader can truncate the other entries while the disk reads them.
        let last = if first > self.log.last_uncached() { self.log.last().index } else { self.commit_index };
        if self.term_at(first) != Some(term) || first > last {
            let has_ended: bool = first <= self.commit_index;
            if has_ended {
                self.receipts.covered = first.previous();
            }
            self.receipts.is_exhausted = !has_ended;
            return has_ended;
        }
        let bytes_max: u64 = self.config.append_bytes_max;
        let Some(entries) = self.read_log(LogReader::Applier, first, last, bytes_max) else { return false };
        let mut results: Vec<EntryResult> = Vec::new();
        for entry in entries.iter().take_while(|entry| entry.id.term == term) {
            results.extend(results_in(entry));
            self.receipts.searched = entry.id;
        }
        if let Some(&(last, _)) = results.last() {
            self.receipts.covered = self.receipts.covered.max(last);
            self.receipts.checked.entry(term).and_modify(|(_, through)| *through = last.max(*through));
            self.effects.push(Effect::ExpectResults { results });
        }
        true
    }

    /// Returns whether another build has applied an entry that this one has reached.
    pub(super) fn has_receipt(&self, entry: LogId) -> bool {
        let checked: Option<&(LogIndex, LogIndex)> = self.receipts.checked.get(&entry.term);
        checked.is_some_and(|(after, through)| *after < entry.index && entry.index <= *through)
    }

    /// Returns whether only a leader can end the wait for a receipt.
    pub(super) fn lacks_receipt(&self) -> bool {
        self.held_entry().is_some() && self.receipts.is_exhausted
    }

    /// Returns the entry that this node must read before the state machine can continue.
    pub(super) fn next_to_read(&self) -> LogIndex {
        self.held_entry().map_or(self.dispatched_index, |held| self.receipts.searched.max(held).index).next()
    }
}
