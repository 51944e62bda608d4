//! Which commands the applier skips.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::{
    codec::message_pack::fingerprint,
    model::{
        entry::Entry,
        membership::{Membership, decision::Decision},
        types::{ClusterTime, LogIndex},
    },
    state::state_machine::MachineType,
};

pub(super) struct Skips {
    application_part: fn(&[u8]) -> Option<&[u8]>,
    /// The committed skips, by the index of their command, until the state machine reaches it.
    upcoming: BTreeMap<LogIndex, Decision>,
    /// The decision in the membership of the state.
    in_force: Option<Decision>,
    /// Only an entry from this index on, or before this time, can be skipped.
    next: LogIndex,
    end_of_repeats: ClusterTime,
    pub(super) last_skipped: LogIndex,
}

impl Skips {
    /// `members` is the membership of the state.
    pub(super) fn new(machine_type: &MachineType, members: &Membership) -> Skips {
        let mut skips = Skips {
            application_part: machine_type.application_part,
            upcoming: BTreeMap::new(),
            in_force: None,
            next: LogIndex(u64::MAX),
            end_of_repeats: ClusterTime(0),
            last_skipped: LogIndex(0),
        };
        skips.follow(members.decision());
        skips
    }

    pub(super) fn add(&mut self, decision: Decision) {
        self.next = self.next.min(decision.subject());
        self.upcoming.insert(decision.subject(), decision);
    }

    /// Puts a decision in force, unless the state already follows a later one.
    fn follow(&mut self, decision: Option<Decision>) {
        if let Some(decision) =
            decision.filter(|new| self.in_force.as_ref().is_none_or(|old| old.at <= new.at))
        {
            self.end_of_repeats = decision.end_of_repeats();
            self.in_force = Some(decision);
        }
    }

    /// Returns the membership that the state stores after an entry with `members`.
    pub(super) fn merge(&mut self, members: &Membership) -> Membership {
        self.follow(members.decision());
        members.clone().with_decision(self.in_force.as_ref())
    }

    #[inline]
    pub(super) fn may_cover(&self, entry: &Entry) -> bool {
        entry.id.index >= self.next || entry.time < self.end_of_repeats
    }

    /// Returns whether the command is skipped. A decision comes into force at its command, and not at its own
    /// entry, because identical commands can lie between the two. So this also updates `members`.
    #[cold]
    pub(super) fn covers(&mut self, entry: &Entry, command: &Bytes, members: &mut Membership) -> bool {
        if entry.id.index >= self.next {
            self.upcoming = self.upcoming.split_off(&entry.id.index);
            let decision = self.upcoming.remove(&entry.id.index);
            self.next = self.upcoming.keys().next().copied().unwrap_or(LogIndex(u64::MAX));
            if decision.is_some() {
                self.follow(decision);
                *members = self.merge(members);
                self.last_skipped = entry.id.index;
                return true;
            }
        }
        let both = self.in_force.as_ref().zip((self.application_part)(command));
        both.is_some_and(|(decision, command)| decision.covers(entry, fingerprint(command)))
    }
}
