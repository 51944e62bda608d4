//! The reads of clients that wait for the state machine. Those of the framework bypass this queue.

use std::{collections::VecDeque, time::Duration};

use super::SLICE;
use crate::{
    actors::{
        messages::{Read, ToConsensus},
        overload::{Queue, Work},
    },
    environment::runtime::mailbox::Addr,
    model::{error::ReadError, types::Time},
};

pub(super) struct ReadQueue {
    /// A read stays here until its slice has ended. Whoever runs it has a clone.
    queue: Queue<Read>,
    /// After slow reads, waiting entries come first for as long, but at most for `yield_max`.
    yields_until: Time,
    yield_max: Duration,
    /// When the last reads have ended, if they have left others waiting.
    interrupted_at: Option<Time>,
    consensus: Addr<ToConsensus>,
}

impl ReadQueue {
    pub(super) fn new(consensus: Addr<ToConsensus>, request_timeout: Duration) -> ReadQueue {
        let (queue, yield_max) = (Queue::new(request_timeout), request_timeout / 5);
        ReadQueue { queue, yields_until: Time(0), yield_max, interrupted_at: None, consensus }
    }

    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Takes the refusable ones of these reads.
    pub(super) fn add(&mut self, reads: &mut Vec<Read>, now: Time) {
        if self.queue.is_empty() {
            self.interrupted_at = None;
        }
        reads.extract_if(.., |read| read.reader.is_refusable).for_each(|read| self.queue.push(read, now));
    }

    /// Refuses the excess, and adds the reads that may run now to `next`.
    pub(super) fn admit(&mut self, next: &mut VecDeque<Read>, has_entries: bool, now: Time) {
        let excess: Vec<Read> = std::iter::from_fn(|| self.queue.pop_excess(0, now)).collect();
        self.refuse(excess, now);
        if !has_entries || now >= self.yields_until {
            next.extend(self.queue.iter().cloned());
        }
    }

    /// Refuses reads that could not join the queue yet, because the applier is busy. `ahead` counts the reads
    /// before them, and grows by those that stay.
    pub(super) fn admit_early(&self, reads: &mut Vec<Read>, ahead: &mut usize, now: Time) {
        let ahead_max: usize = self.queue.ahead_max(now);
        let is_excess = |read: &mut Read| {
            let is_excess: bool = read.reader.is_refusable && *ahead > ahead_max;
            *ahead += usize::from(read.reader.is_refusable && !is_excess);
            is_excess
        };
        self.refuse(reads.extract_if(.., is_excess).collect(), now);
    }

    fn refuse(&self, reads: Vec<Read>, now: Time) {
        if !reads.is_empty() {
            self.consensus.send(ToConsensus::ReadsRefused { cost: self.queue.cost(now) });
            reads.into_iter().for_each(|read| read.answer(Err(ReadError::Overloaded)));
        }
    }

    /// Called when the oldest reads have run.
    pub(super) fn finished(&mut self, work: Work, now: Time) {
        if work.count == 0 {
            return;
        }
        // The reads in a queue also wait for the entries between them.
        let time: Duration = self.interrupted_at.map_or(work.time, |at| now.since(at));
        self.queue.record(Work { time, ..work }, now);
        while self.queue.pop_if(Read::has_begun).is_some() {}
        self.interrupted_at = (!self.queue.is_empty()).then_some(now);
        if work.time >= SLICE {
            self.yields_until = now.after(work.time.min(self.yield_max));
        }
    }

    /// Fails the reads that meet the condition.
    pub(super) fn fail_if(&mut self, condition: impl Fn(&Read) -> bool, error: &ReadError) {
        self.queue.take_if(condition).into_iter().for_each(|read| read.answer(Err(error.clone())));
    }
}
