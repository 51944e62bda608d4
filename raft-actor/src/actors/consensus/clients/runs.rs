//! The writes that the leader of a store runs before they enter the log.
//!
//! One run is open at a time, but many can await their commit. The *tip* is the end of the last accepted run.
//! If the log still ends there, the next run continues from the uncommitted changes. Otherwise, it waits
//! until the whole log is applied, and is a *fresh* run, which forgets them.

use std::{collections::VecDeque, time::Duration};

use super::writes::NewWrite;
use crate::{
    actors::messages::ToApplier,
    core::{Input, Raft},
    environment::runtime::mailbox::Addr,
    model::{
        error::WriteError,
        executed::Work,
        types::{ClusterTime, LogId, LogIndex, Time},
    },
    state::state_machine::execution::{RunOrder, RunResult},
};

/// A run rarely reaches more, and would only return the rest.
const REQUESTS_MAX: usize = 512;
/// While a deadline is pending, the log gets an entry this often, so that a crash loses no more time.
const TIME_LOST_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Runs {
    /// The permits of the writes limit its length.
    waiting: VecDeque<NewWrite>,
    open: Option<Open>,
    tip: Option<LogId>,
    /// When the store has work of its own, according to the run that ends at the tip.
    deadline: Option<ClusterTime>,
    /// The entries of the accepted runs that are not applied: the last index of each run, and its size.
    unapplied: VecDeque<(LogIndex, u64)>,
    /// Why the store's own work does not advance.
    pub(crate) problem: Option<String>,
    /// Why this build starts no further run.
    pub(crate) unfit: Option<String>,
    /// Whether the applier may have answered writes whose entries it lets wait.
    pub(crate) may_rest: bool,
}

/// A run stays open until the applier returns it, even during a transfer. If its writes went to another
/// leader meanwhile, a failed transfer could apply them twice.
struct Open {
    after: LogId,
    time: ClusterTime,
    writes: Vec<NewWrite>,
    /// The following fields are set while the core decides about the entries.
    works: Vec<Work>,
    bytes: u64,
    ends_series: bool,
}

impl Runs {
    /// Returns the number of writes that are not in the log yet.
    pub(crate) fn len(&self) -> usize {
        self.waiting.len() + self.open.as_ref().map_or(0, |open| open.writes.len())
    }

    /// Returns whether the applier has writes of clients.
    pub(crate) fn is_executing(&self) -> bool {
        self.open.as_ref().is_some_and(|open| !open.writes.is_empty())
    }

    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Called while a read waits, here or on a follower.
    pub(crate) fn hurry(&mut self, applier: &Addr<ToApplier>) {
        if std::mem::take(&mut self.may_rest) {
            applier.send(ToApplier::Hurry);
        }
    }

    pub(crate) fn add(&mut self, writes: &mut Vec<NewWrite>) {
        self.waiting.extend(writes.drain(..));
    }

    /// Removes and returns the writes that are in no run.
    pub(crate) fn take_waiting(&mut self) -> impl Iterator<Item = NewWrite> {
        self.waiting.drain(..)
    }

    /// Returns whether a run can begin, and if so, whether it is a fresh one.
    fn next_is_fresh(&self, raft: &Raft) -> Option<bool> {
        if self.open.is_some() || self.unfit.is_some() || !raft.accepts_run() {
            return None;
        }
        let last: LogId = raft.last_log_id();
        if self.tip == Some(last) {
            Some(false)
        } else {
            (raft.applied_index() == last.index).then_some(true)
        }
    }

    fn next_work(&self, raft: &Raft) -> Option<ClusterTime> {
        let deadline: ClusterTime = self.deadline?;
        Some(if raft.is_log_empty() {
            deadline
        } else {
            deadline.min(raft.last_log_time().after(TIME_LOST_MAX))
        })
    }

    /// Returns when the store's own work needs a run. Whatever else a run waits for arrives as a message.
    pub(crate) fn due(&self, raft: &Raft, now: Time) -> Option<Time> {
        let due: ClusterTime = self.next_is_fresh(raft).and_then(|_| self.next_work(raft))?;
        Some(now.after(due.since(raft.cluster_time_at(now)))).filter(|due| *due > now)
    }

    /// Opens a run if one is due. Only a run computes the deadline, so a fresh one needs no request.
    pub(crate) fn begin(&mut self, raft: &Raft, bytes_max: u64, now: Time) -> Option<RunOrder> {
        let is_fresh: bool = self.next_is_fresh(raft)?;
        while self.unapplied.pop_front_if(|(last, _)| is_fresh || *last <= raft.applied_index()).is_some() {}
        let (after, time) = (raft.last_log_id(), raft.cluster_time_at(now));
        let is_due: bool =
            is_fresh || self.has_waiting() || self.next_work(raft).is_some_and(|it| it <= time);
        if !is_due || self.unapplied.iter().map(|(_, bytes)| bytes).sum::<u64>() > bytes_max {
            return None;
        }
        let writes: Vec<NewWrite> = self.waiting.drain(..self.waiting.len().min(REQUESTS_MAX)).collect();
        let requests = writes.iter().map(|it| (it.command.clone(), it.waiter.allowance.clone())).collect();
        self.open = Some(Open { after, time, writes, works: Vec::new(), bytes: 0, ends_series: false });
        let (version, is_log_empty) = (raft.membership().version(), raft.is_log_empty());
        let keeps_time: bool = !is_log_empty && time >= raft.last_log_time().after(TIME_LOST_MAX);
        Some(RunOrder { after, time, version, is_fresh, is_log_empty, keeps_time, requests })
    }

    /// Returns the input that offers the entries of the open run to the core.
    pub(crate) fn returned(&mut self, result: RunResult) -> Option<Input> {
        let open: &mut Open = self.open.as_mut()?;
        let (works, entries): (Vec<Work>, Vec<bytes::Bytes>) = result.entries.into_iter().unzip();
        let bytes: u64 = entries.iter().map(|it| it.len() as u64).sum();
        (open.works, open.bytes, open.ends_series) = (works, bytes, result.ends_series);
        (self.deadline, self.problem) = (result.deadline, result.problem);
        Some(Input::AppendRun { after: open.after, time: open.time, entries })
    }

    /// Ends a run that is in the log. Returns each write that it has reached, with its entry.
    pub(crate) fn accepted(&mut self) -> Vec<(LogId, NewWrite)> {
        let Some(Open { after, writes, works, bytes, ends_series, .. }) = self.open.take() else {
            return Vec::new();
        };
        let id_at = |distance: usize| LogId::new(after.term, LogIndex(after.index.0 + distance as u64));
        let end: LogId = id_at(works.len());
        self.tip = (!ends_series).then_some(end);
        self.unapplied.push_back((end.index, bytes));
        let ids = (1..).zip(works).filter(|(_, work)| *work == Work::Request).map(|it| id_at(it.0));
        let mut writes = writes.into_iter();
        let reached: Vec<(LogId, NewWrite)> = ids.zip(writes.by_ref()).collect();
        self.put_back(writes);
        reached
    }

    /// Ends a run that will never be in the log. The store still has its changes, so the next run is fresh.
    pub(crate) fn refused(&mut self, raft: &Raft) {
        let Some(Open { after, mut writes, .. }) = self.open.take() else { return };
        self.tip = None;
        // The write of a leader task enters the log in its own term, or not at all.
        for write in writes.extract_if(.., |it| it.waiter.is_leader_task() && after.term != raft.term()) {
            write.waiter.answer(Err(WriteError::NotLeader { leader: raft.leader() }));
        }
        self.put_back(writes.into_iter());
    }

    fn put_back(&mut self, writes: impl DoubleEndedIterator<Item = NewWrite>) {
        writes.rev().filter(|it| it.waiter.is_waiting()).for_each(|it| self.waiting.push_front(it));
    }

    /// The log of a new term ends with an entry of that term, so the tip needs no change.
    pub(crate) fn leadership_lost(&mut self) {
        self.problem = None;
    }

    /// A write in the open run can still enter the log, so its outcome is unknown.
    pub(crate) fn expire(&mut self, now: Time) {
        let running = self.open.iter_mut().flat_map(|open| &mut open.writes);
        running.filter(|write| write.deadline <= now).for_each(|write| write.waiter.time_out());
        if self.waiting.iter().any(|write| write.deadline <= now) {
            let (late, rest): (VecDeque<NewWrite>, _) =
                self.take_waiting().partition(|it| it.deadline <= now);
            late.into_iter().for_each(|it| it.waiter.answer(Err(WriteError::NotLeader { leader: None })));
            self.waiting = rest;
        }
    }
}
