//! Clients that wait for a read: for a read index, for the state machine to reach it, or for a leader.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    actors::messages::{Consistency, Read},
    core::Input,
    model::{
        error::ReadError,
        message::ReadId,
        types::{LogIndex, NodeId, Time},
    },
};

/// Reads that wait for a leader are combined if their deadlines differ by at most this much. The earliest
/// deadline then applies to all of them.
const WAIT_TOGETHER: Duration = Duration::from_millis(20);

/// Reads that share a read index.
struct Batch {
    deadline: Time,
    /// See [`Reads::answered`].
    answered: LogIndex,
    /// Whether the leader had not reported the read index as committed at the last check.
    awaits_commit: bool,
    reads: Vec<Read>,
}

pub(crate) struct Reads {
    next_id: u64,
    /// Reads that wait for a read index.
    requested: BTreeMap<ReadId, Batch>,
    /// Reads that wait until the state machine has applied the entry at this index.
    confirmed: Vec<(LogIndex, Batch)>,
    /// Reads that wait for a leader.
    waiting: Vec<Batch>,
    /// The last write that this node had answered before the newest read. Even a local read must see it.
    pub(crate) answered: LogIndex,
    /// When the applier has last refused a read, and the cost of a read then.
    pub(crate) last_refusal: Option<(Time, Duration)>,
}

impl Reads {
    /// `run` distinguishes the requests of this run from those of the node's other runs. Otherwise, a late
    /// reply to a request from before a restart could confirm a new read with an old read index.
    pub(crate) fn new(run: u32) -> Reads {
        let next_id = u64::from(run) << 32;
        Reads {
            next_id,
            requested: BTreeMap::new(),
            confirmed: Vec::new(),
            waiting: Vec::new(),
            answered: LogIndex(0),
            last_refusal: None,
        }
    }

    /// Returns whether no reads are in progress.
    pub(crate) fn is_empty(&self) -> bool {
        self.requested.is_empty() && self.confirmed.is_empty() && self.waiting.is_empty()
    }

    /// Stores reads that arrived together. Returns the inputs with which the core confirms them.
    pub(crate) fn request(&mut self, reads: Vec<Read>, deadline: Time) -> Vec<Input> {
        let mut groups: BTreeMap<Consistency, Vec<Read>> = BTreeMap::new();
        for read in reads {
            groups.entry(read.consistency).or_default().push(read.with_deadline(deadline));
        }
        let mut inputs = Vec::new();
        for (consistency, reads) in groups {
            let batch = Batch { deadline, answered: self.answered, awaits_commit: false, reads };
            inputs.push(match consistency {
                Consistency::Linearizable => Input::Read { id: self.request_one(batch) },
                Consistency::Lease => Input::LeaseRead { id: self.request_one(batch) },
                Consistency::Within(bound) => Input::ReadWithin { id: self.request_one(batch), bound },
                Consistency::Local => {
                    self.confirmed.push((self.answered, batch));
                    continue;
                }
            });
        }
        inputs
    }

    fn request_one(&mut self, batch: Batch) -> ReadId {
        let id = ReadId(self.next_id);
        self.next_id += 1;
        self.requested.insert(id, batch);
        id
    }

    /// Called when these requests have received their read index. Returns the deadline of the last one.
    pub(crate) fn confirmed(&mut self, ids: &[ReadId], read_index: LogIndex) -> Option<Time> {
        let before = self.confirmed.len();
        let batches = ids.iter().filter_map(|id| self.requested.remove(id));
        self.confirmed.extend(batches.map(|batch| (read_index.max(batch.answered), batch)));
        self.confirmed[before..].last().map(|(_, batch)| batch.deadline)
    }

    /// Called when these requests have failed. Their reads wait for a leader.
    pub(crate) fn failed(&mut self, ids: &[ReadId]) {
        for batch in ids.iter().filter_map(|id| self.requested.remove(id)) {
            match self.waiting.last_mut() {
                // Combine reads that arrived at about the same time, so that they are retried with one
                // request.
                Some(last)
                    if (last.deadline..=last.deadline.after(WAIT_TOGETHER)).contains(&batch.deadline) =>
                {
                    last.reads.extend(batch.reads);
                }
                _ => self.waiting.push(batch),
            }
        }
    }

    /// Retries the reads that waited for a leader. Returns the inputs for the core.
    pub(crate) fn retry(&mut self) -> impl Iterator<Item = Input> {
        let waiting = std::mem::take(&mut self.waiting);
        waiting.into_iter().map(|batch| Input::Read { id: self.request_one(batch) })
    }

    /// Removes and returns the reads that can run now that the state machine has applied all entries up to
    /// `applied`.
    pub(crate) fn take_ready(&mut self, applied: LogIndex) -> Vec<Read> {
        let ready = self.confirmed.extract_if(.., |(read_index, _)| *read_index <= applied);
        ready.flat_map(|(_, batch)| batch.reads).collect()
    }

    /// Removes and returns the reads that have no read index yet.
    pub(crate) fn take_unconfirmed(&mut self) -> impl Iterator<Item = Read> {
        let requested = std::mem::take(&mut self.requested).into_values();
        requested.chain(self.waiting.drain(..)).flat_map(|batch| batch.reads)
    }

    /// Gives a new deadline to the reads that have waited for the leader to apply their entries. This node
    /// may need as long again.
    pub(crate) fn follow_commit(&mut self, commit: LogIndex, deadline: Time) {
        for (read_index, batch) in &mut self.confirmed {
            if batch.awaits_commit && *read_index <= commit {
                batch.deadline = deadline;
                batch.reads.iter_mut().for_each(|read| read.deadline = deadline);
            }
            batch.awaits_commit = *read_index > commit;
        }
    }

    /// Fails the reads that need entries after `last`.
    pub(crate) fn fail_after(&mut self, last: LogIndex, reason: &str) {
        for (_, batch) in self.confirmed.extract_if(.., |(read_index, _)| *read_index > last) {
            for read in batch.reads {
                read.answer(Err(ReadError::Unreachable { reason: reason.to_owned() }));
            }
        }
    }

    /// Fails the reads whose deadline has passed.
    pub(crate) fn expire(&mut self, now: Time, leader: Option<NodeId>) {
        for batch in self.waiting.extract_if(.., |batch| batch.deadline <= now) {
            batch.reads.into_iter().for_each(|read| read.answer(Err(ReadError::NotLeader { leader })));
        }
        let requested = self.requested.extract_if(.., |_, batch| batch.deadline <= now);
        let confirmed = self.confirmed.extract_if(.., |(_, batch)| batch.deadline <= now);
        let late = requested.map(|(_, batch)| batch).chain(confirmed.map(|(_, batch)| batch));
        late.flat_map(|batch| batch.reads).for_each(|read| read.answer(Err(ReadError::TimedOut)));
    }
}
