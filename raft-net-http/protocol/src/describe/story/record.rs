//! The last events of one node. The node and each story keep the same ones, so a reload changes nothing.

use std::collections::VecDeque;

use raft_actor::events::EventKind;

use crate::events::ChangeEvent;

/// How many events a record keeps.
pub(super) const EVENTS_MAX: usize = 256;

/// Two reports of an event differ by less than this, in milliseconds. A restart repeats the sequence numbers.
const SAME_EVENT_MS: u64 = 1000;

/// A correction of the wall clock rounds the times, so closer events are ordered by their sequence numbers.
const ROUNDING_MS: u64 = 5;

/// The events of a node in their order. Each start of the node is an [`EventKind::Current`].
#[derive(Clone, Debug, Default)]
pub struct Record(VecDeque<ChangeEvent>);

impl Record {
    /// Adds an event, unless it is already known or too frequent. Returns whether it was added.
    pub fn add(&mut self, event: ChangeEvent) -> bool {
        let is_known = |known: &ChangeEvent| {
            known.sequence == event.sequence
                && known.time.abs_diff(event.time) < SAME_EVENT_MS
                && known.change == event.change
        };
        if matches!(event.change, EventKind::Committed { .. }) || self.0.iter().rev().any(is_known) {
            return false;
        }
        // A state has the number of the event before it.
        let number = |it: &ChangeEvent| (it.sequence, matches!(it.change, EventKind::Current { .. }));
        let precedes = |known: &ChangeEvent| match known.time.abs_diff(event.time) < ROUNDING_MS {
            true => number(known) <= number(&event),
            false => known.time < event.time,
        };
        let at: usize = self.0.iter().rposition(precedes).map_or(0, |at| at + 1);
        self.0.insert(at, event);
        if self.0.len() > EVENTS_MAX {
            self.forget_oldest();
        }
        true
    }

    /// Returns the events, from the earliest to the latest.
    pub fn events(&self) -> impl DoubleEndedIterator<Item = &ChangeEvent> {
        self.0.iter()
    }

    /// Returns the time before which events of the node may be missing.
    pub(super) fn incomplete_before(&self) -> Option<u64> {
        let follows_gap = |(at, event): &(usize, &ChangeEvent)| match &event.change {
            EventKind::Current { status, .. } => {
                let has_taken_part: bool =
                    status.voted_for.or(status.leader).is_some() || status.last_log_id.index.0 > 1;
                *at > 0 || self.0.len() == EVENTS_MAX || has_taken_part
            }
            _ if *at == 0 => event.sequence > 0,
            _ => matches!(self.0[at - 1].change, EventKind::Dropped { .. }),
        };
        self.0.iter().enumerate().rfind(follows_gap).map(|(_, event)| event.time)
    }

    /// Merges the oldest change into the state before it, because later events are relative to that state.
    fn forget_oldest(&mut self) {
        let (Some(first), Some(next)) = (self.0.pop_front(), self.0.front_mut()) else { return };
        let EventKind::Current { mut status, unreachable } = first.change else { return };
        match &next.change {
            EventKind::Current { .. } | EventKind::Dropped { .. } => return,
            EventKind::RoleChanged { role, term, leader } => {
                (status.role, status.term, status.leader) = (*role, *term, *leader);
            }
            EventKind::MembershipChanged { log_id, membership, .. } => {
                (status.membership_log_id, status.membership) = (*log_id, membership.clone());
            }
            _ => {}
        }
        next.change = EventKind::Current { status, unreachable };
    }
}
