//! Clients that wait for a write: until its entry is committed and applied, or until they time out.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::{
    actors::messages::{EntryWaiter, Waiter},
    model::{
        error::WriteError,
        types::{LogId, LogIndex, Time},
    },
    state::state_machine::MachineType,
};

/// A write that is not in the log yet.
pub(crate) struct NewWrite {
    pub(crate) command: Bytes,
    /// The version that introduced the command.
    pub(crate) since: u32,
    pub(crate) waiter: Waiter,
    /// How long the client waits.
    pub(crate) deadline: Time,
    /// Whether the write waits in the leader's [queue](super::write_queue), which can refuse it.
    pub(crate) is_refusable: bool,
}

impl NewWrite {
    /// The framework's own commands, and those of leader tasks and operators, are not refusable.
    #[inline]
    pub(crate) fn new(
        machine_type: &MachineType,
        command: Bytes,
        since: u32,
        waiter: Waiter,
        deadline: Time,
    ) -> NewWrite {
        let is_refusable: bool = machine_type.has_clients
            && !waiter.is_leader_task()
            && (machine_type.application_part)(&command).is_some()
            && !(machine_type.is_correction)(&command);
        NewWrite { command, since, waiter, deadline, is_refusable }
    }

    /// Fails a local write with `error`. A write from another node goes back to that node, which retries it
    /// with the next leader.
    pub(crate) fn reject(self, error: WriteError) {
        let error = if self.waiter.is_local() { error } else { WriteError::NotLeader { leader: None } };
        self.waiter.answer(Err(error));
    }
}

/// The writes that this node has proposed as the leader.
#[derive(Default)]
pub(crate) struct Writes {
    /// The clients whose commands were passed to the core, but not accepted or rejected yet. The core does
    /// this in the same step. Their `command` is empty meanwhile.
    unanswered: Vec<NewWrite>,
    /// The clients whose writes are in the log, in the order of the log.
    in_log: VecDeque<EntryWaiter>,
}

impl Writes {
    /// Returns whether no write is in progress.
    pub(crate) fn is_empty(&self) -> bool {
        self.in_log.is_empty()
    }

    /// Returns whether any client waits for an entry.
    pub(crate) fn any_waiting(&self) -> bool {
        self.in_log.iter().any(|write| write.waiter.is_waiting())
    }

    /// Takes these writes, and returns their commands for the core.
    pub(crate) fn propose(&mut self, writes: &mut Vec<NewWrite>) -> Vec<Bytes> {
        let commands = writes.iter_mut().map(|write| std::mem::take(&mut write.command)).collect();
        match self.unanswered.is_empty() {
            true => std::mem::swap(&mut self.unanswered, writes),
            false => self.unanswered.append(writes),
        }
        commands
    }

    /// Returns the indexes of the proposed writes that are refusable, if the first write gets `first`.
    pub(crate) fn refusable_from(&self, first: LogIndex) -> impl Iterator<Item = LogIndex> {
        (first.0..).zip(&self.unanswered).filter(|(_, it)| it.is_refusable).map(|(index, _)| LogIndex(index))
    }

    /// Called when the core has appended the proposed writes to the log. `first` is the ID of the first one.
    pub(crate) fn accepted(&mut self, first: LogId) {
        let ids = (first.index.0..).map(|index| LogId::new(first.term, LogIndex(index)));
        let waiters = ids.zip(self.unanswered.drain(..));
        self.in_log.extend(waiters.map(|(id, NewWrite { waiter, deadline, .. })| EntryWaiter {
            id,
            waiter,
            deadline,
        }));
    }

    /// Called when the core has appended a run with these writes.
    pub(crate) fn appended(&mut self, writes: Vec<(LogId, NewWrite)>) {
        let waiter = |(id, NewWrite { waiter, deadline, .. })| EntryWaiter { id, waiter, deadline };
        self.in_log.extend(writes.into_iter().map(waiter));
    }

    /// Called when the core has rejected the proposed writes. Returns them with their commands.
    pub(crate) fn rejected(&mut self, commands: Vec<Bytes>) -> impl Iterator<Item = NewWrite> {
        let writes = commands.into_iter().zip(self.unanswered.drain(..));
        writes.map(|(command, write)| NewWrite { command, ..write })
    }

    /// Removes and returns the waiters of all entries up to `last`.
    pub(crate) fn committed(&mut self, last: LogIndex) -> VecDeque<EntryWaiter> {
        let count = self.in_log.partition_point(|write| write.id.index <= last);
        let later = self.in_log.split_off(count);
        std::mem::replace(&mut self.in_log, later)
    }

    /// Called when this node no longer leads the term in which the writes were proposed. A later leader may
    /// or may not commit them, so their outcome is unknown.
    pub(crate) fn leadership_lost(&mut self) {
        self.in_log.drain(..).for_each(|write| write.waiter.answer(Err(WriteError::Unknown)));
    }

    /// Answers the clients whose deadline has passed: a majority or this node's own disk does not respond.
    pub(crate) fn expire(&mut self, now: Time) {
        let late = self.in_log.iter_mut().filter(|write| write.deadline <= now);
        late.for_each(|write| write.waiter.time_out());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        actors::messages::Reply, environment::runtime::Permits, model::types::Term,
        state::state_machine::Encoding,
    };

    /// Returns two batches of three writes. The first begins at index 5 in term 2, the second at index 8 in
    /// term 3.
    fn two_batches() -> (Writes, Permits) {
        let (mut writes, permits) = (Writes::default(), Permits::new(10, 0));
        for first in [LogId::new(Term(2), LogIndex(5)), LogId::new(Term(3), LogIndex(8))] {
            let new = (0..3).map(|_| {
                let permit = permits.try_acquire(0).expect("six of ten permits are free");
                let waiter = Waiter::local(Reply::new::<()>(Encoding::Postcard).0, permit);
                let deadline = Time(first.index.0);
                NewWrite { command: Bytes::new(), since: 1, waiter, deadline, is_refusable: true }
            });
            assert_eq!(writes.propose(&mut new.collect()).len(), 3);
            writes.accepted(first);
        }
        (writes, permits)
    }

    fn ids(waiters: &VecDeque<EntryWaiter>) -> Vec<(u64, u64)> {
        waiters.iter().map(|write| (write.id.term.0, write.id.index.0)).collect()
    }

    #[test]
    fn the_waiters_of_a_batch_are_returned_as_its_entries_are_committed() {
        let (mut writes, permits) = two_batches();
        assert_eq!(ids(&writes.committed(LogIndex(4))), []);
        assert_eq!(ids(&writes.committed(LogIndex(6))), [(2, 5), (2, 6)]);
        assert_eq!(permits.in_use(), 4);
        assert_eq!(ids(&writes.committed(LogIndex(8))), [(2, 7), (3, 8)]);
        assert_eq!(ids(&writes.committed(LogIndex(20))), [(3, 9), (3, 10)]);
        assert!(!writes.any_waiting());
        assert_eq!(permits.in_use(), 0);
    }

    #[test]
    fn a_write_keeps_its_permit_after_its_client_has_timed_out() {
        let (mut writes, permits) = two_batches();
        writes.expire(Time(5));
        assert_eq!(permits.in_use(), 6);
        assert!(writes.any_waiting());
        writes.expire(Time(8));
        assert!(!writes.any_waiting());
        writes.committed(LogIndex(6));
        assert_eq!(permits.in_use(), 4);
    }
}
