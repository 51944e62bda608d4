//! Clients that wait for a read: for a read index, for the state machine to reach it, or for a leader.

use std::{
    collections::BTreeMap,
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    str::FromStr,
    sync::{Arc, Mutex, PoisonError},
    thread,
    time::Duration,
};

use tokio::sync::oneshot;

use crate::{
    core::Input,
    error::ReadError,
    message::ReadId,
    runtime::Permit,
    state_machine::BatchStateMachine,
    types::{LogIndex, NodeId, Time},
};

/// Reads that wait for a leader are combined if their deadlines differ by at most this much. The earliest
/// deadline then applies to all of them.
const WAIT_TOGETHER: Duration = Duration::from_millis(20);

/// How recent the data of a [`Node::read_with`](crate::node::Node::read_with) must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub enum Consistency {
    /// The state includes every write that succeeded before the read began.
    /// [`Node::read`](crate::node::Node::read) uses this.
    Linearizable,
    /// The same, but the leader can answer from its lease, without contacting the other nodes (thesis
    /// §6.4.1).
    ///
    /// This requires [`Config::lease_reads`](crate::Config::lease_reads) on every node. The read is
    /// linearizable as long as no clock runs faster than another by more than
    /// [`Config::clock_drift_percent_max`](crate::Config::clock_drift_percent_max). On a follower, or without
    /// a lease, it is the same as [`Linearizable`](Consistency::Linearizable).
    Lease,
    /// The state is at most this old: it includes every write that was committed at least this long before
    /// the read began.
    ///
    /// If this node has confirmed another read within this time, it answers immediately, without contacting
    /// other nodes. Otherwise, this is the same as [`Linearizable`](Consistency::Linearizable).
    Within(Duration),
    /// The current state of this node. It can be out of date by any amount.
    Local,
}

impl fmt::Display for Consistency {
    /// Writes `linearizable`, `lease`, `local`, or for example `within=500`, with a number of milliseconds.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Consistency::Linearizable => f.write_str("linearizable"),
            Consistency::Lease => f.write_str("lease"),
            Consistency::Within(age) => write!(f, "within={}", age.as_millis()),
            Consistency::Local => f.write_str("local"),
        }
    }
}

impl FromStr for Consistency {
    type Err = &'static str;

    /// Reads what `Display` has written.
    fn from_str(text: &str) -> Result<Consistency, &'static str> {
        let milliseconds = || text.strip_prefix("within=")?.parse().ok();
        match text {
            "linearizable" => Ok(Consistency::Linearizable),
            "lease" => Ok(Consistency::Lease),
            "local" => Ok(Consistency::Local),
            _ => milliseconds()
                .map(|age| Consistency::Within(Duration::from_millis(age)))
                .ok_or("use linearizable, lease, local, or within= and a number of milliseconds"),
        }
    }
}

/// What the function of a read has returned, or its panic.
type ReadResult<R> = Result<thread::Result<R>, ReadError>;

/// The function of a read, and its caller. They have separate locks, so that the caller can time out while
/// the function runs.
struct Call<F, R> {
    look: Mutex<Option<F>>,
    caller: Mutex<Option<(oneshot::Sender<ReadResult<R>>, Permit)>>,
}

trait Answer<S>: Send + Sync {
    fn answer(&self, state: Result<&S, ReadError>);
}

impl<S, R: Send, F: FnOnce(&S) -> R + Send> Answer<S> for Call<F, R> {
    fn answer(&self, state: Result<&S, ReadError>) {
        let result = match (state, take(&self.look)) {
            // A panic of the caller's closure belongs to the caller. It must not stop the applier.
            (Ok(state), Some(look)) => Ok(catch_unwind(AssertUnwindSafe(|| look(state)))),
            (Ok(_), None) => return,
            (Err(error), _) => Err(error),
        };
        if let Some((reply, permit)) = take(&self.caller) {
            drop(permit);
            // The caller may have stopped waiting. That is not an error.
            let _ = reply.send(result);
        }
    }
}

fn take<T>(slot: &Mutex<Option<T>>) -> Option<T> {
    slot.lock().unwrap_or_else(PoisonError::into_inner).take()
}

/// Clones refer to the same read, and the first answer counts.
pub(crate) struct Read<S: BatchStateMachine> {
    consistency: Consistency,
    /// [`Reads::request`] sets this.
    pub(crate) deadline: Time,
    call: Arc<dyn Answer<S>>,
}

impl<S: BatchStateMachine> Read<S> {
    pub(crate) fn new<R: Send + 'static>(
        consistency: Consistency,
        look: impl FnOnce(&S) -> R + Send + 'static,
        reply: oneshot::Sender<ReadResult<R>>,
        permit: Permit,
    ) -> Read<S> {
        let call = Call { look: Mutex::new(Some(look)), caller: Mutex::new(Some((reply, permit))) };
        Read { consistency, deadline: Time(0), call: Arc::new(call) }
    }

    /// Releases the permit, then answers the read.
    pub(crate) fn answer(self, state: Result<&S, ReadError>) {
        self.call.answer(state);
    }
}

impl<S: BatchStateMachine> Clone for Read<S> {
    fn clone(&self) -> Read<S> {
        Read { call: self.call.clone(), ..*self }
    }
}

/// The function of a [`Node::wait_for`](crate::node::Node::wait_for). Returns whether it must be called again
/// when the state has changed.
pub(crate) type Condition<S> = Box<dyn FnMut(&S) -> bool + Send>;

/// Reads that share a read index.
struct Batch<S: BatchStateMachine> {
    deadline: Time,
    reads: Vec<Read<S>>,
}

pub(crate) struct Reads<S: BatchStateMachine> {
    next_id: u64,
    /// Reads that wait for a read index.
    requested: BTreeMap<ReadId, Batch<S>>,
    /// Reads that wait until the state machine has applied the entry at this index.
    confirmed: Vec<(LogIndex, Batch<S>)>,
    /// Reads that wait for a leader.
    waiting: Vec<Batch<S>>,
}

impl<S: BatchStateMachine> Reads<S> {
    /// `run` distinguishes the requests of this run from those of the node's other runs. Otherwise, a late
    /// reply to a request from before a restart could confirm a new read with an old read index.
    pub(crate) fn new(run: u32) -> Reads<S> {
        let next_id = u64::from(run) << 32;
        Reads { next_id, requested: BTreeMap::new(), confirmed: Vec::new(), waiting: Vec::new() }
    }

    /// Returns whether no reads are in progress.
    pub(crate) fn is_empty(&self) -> bool {
        self.requested.is_empty() && self.confirmed.is_empty() && self.waiting.is_empty()
    }

    /// Stores reads that arrived together. Returns the inputs with which the core confirms them.
    pub(crate) fn request(&mut self, reads: Vec<Read<S>>, deadline: Time) -> Vec<Input> {
        let mut groups: BTreeMap<Consistency, Vec<Read<S>>> = BTreeMap::new();
        for read in reads {
            groups.entry(read.consistency).or_default().push(Read { deadline, ..read });
        }
        let mut inputs = Vec::new();
        for (consistency, reads) in groups {
            let batch = Batch { deadline, reads };
            inputs.push(match consistency {
                Consistency::Linearizable => Input::Read { id: self.request_one(batch) },
                Consistency::Lease => Input::LeaseRead { id: self.request_one(batch) },
                Consistency::Within(bound) => Input::ReadWithin { id: self.request_one(batch), bound },
                Consistency::Local => {
                    self.confirmed.push((LogIndex(0), batch));
                    continue;
                }
            });
        }
        inputs
    }

    fn request_one(&mut self, batch: Batch<S>) -> ReadId {
        let id = ReadId(self.next_id);
        self.next_id += 1;
        self.requested.insert(id, batch);
        id
    }

    /// Called when these requests have received their read index. Returns the deadline of the last one.
    pub(crate) fn confirmed(&mut self, ids: &[ReadId], read_index: LogIndex) -> Option<Time> {
        let before = self.confirmed.len();
        let batches = ids.iter().filter_map(|id| self.requested.remove(id));
        self.confirmed.extend(batches.map(|batch| (read_index, batch)));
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
    pub(crate) fn take_ready(&mut self, applied: LogIndex) -> Vec<Read<S>> {
        let ready = self.confirmed.extract_if(.., |(read_index, _)| *read_index <= applied);
        ready.flat_map(|(_, batch)| batch.reads).collect()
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
