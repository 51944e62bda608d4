//! A read, with the client that waits for it.

use std::{
    any::Any,
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    str::FromStr,
    sync::Arc,
    thread,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::{
    environment::runtime::Permit,
    model::{
        error::ReadError,
        types::{ClusterTime, Time},
    },
};

/// How recent the data of a [`Node::read_with`](crate::node::Node::read_with) or a `Service::read_with` must
/// be. The page of `raft_service::Service` has an example.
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
    /// The state is at most this old: it includes every write that succeeded at least this long before
    /// the read began.
    ///
    /// If this node has confirmed another read within this time, it answers immediately, without contacting
    /// other nodes. Otherwise, this is the same as [`Linearizable`](Consistency::Linearizable).
    Within(Duration),
    /// The current state of this node. It can be out of date by any amount, but a restart does not take it
    /// back to a snapshot (see [`LogStorage::record_applied`](crate::storage::LogStorage::record_applied)).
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

/// Called after a function has seen the state. An error replaces its result.
pub(crate) type Veto<'a> = &'a dyn Fn() -> Option<ReadError>;

trait Answer: Send + Sync {
    fn answer(&self, state: Result<(&dyn Any, ClusterTime), ReadError>, veto: Veto<'_>);
    fn has_begun(&self) -> bool;
}

impl<R: Send, F: FnOnce(&dyn Any, ClusterTime) -> R + Send> Answer for Call<F, R> {
    fn answer(&self, state: Result<(&dyn Any, ClusterTime), ReadError>, veto: Veto<'_>) {
        let result = match (state, take(&self.look)) {
            // A panic of the caller's closure belongs to the caller. It must not stop the applier.
            (Ok((state, now)), Some(look)) => Ok(catch_unwind(AssertUnwindSafe(|| look(state, now)))),
            (Ok(_), None) => return,
            (Err(error), _) => Err(error),
        };
        let veto: Option<ReadError> = veto();
        if let Some((reply, permit)) = take(&self.caller) {
            let result = veto.map_or(result, Err);
            if matches!(result, Err(ReadError::Overloaded)) {
                permit.count_refusal();
            }
            drop(permit);
            // The caller may have stopped waiting. That is not an error.
            let _ = reply.send(result);
        }
    }

    fn has_begun(&self) -> bool {
        self.look.lock().is_none()
    }
}

fn take<T>(slot: &Mutex<Option<T>>) -> Option<T> {
    slot.lock().take()
}

/// Who reads, and how.
#[derive(Clone, Copy)]
pub(crate) struct Reader {
    /// The type of the function or the query, for the notice about slow reads.
    pub(crate) name: &'static str,
    /// Whether the applier may refuse the read for overload.
    pub(crate) is_refusable: bool,
    /// Whether the function also accepts the state of a [`ReadView`](crate::state_machine::ReadView).
    pub(crate) takes_view: bool,
}

/// Clones refer to the same read, and the first answer counts.
#[derive(Clone)]
pub(crate) struct Read {
    pub(crate) consistency: Consistency,
    /// `Reads::request` sets this.
    pub(crate) deadline: Time,
    pub(crate) reader: Reader,
    call: Arc<dyn Answer>,
}

impl Read {
    pub(crate) fn new<R: Send + 'static>(
        consistency: Consistency,
        reader: Reader,
        look: impl FnOnce(&dyn Any, ClusterTime) -> R + Send + 'static,
        reply: oneshot::Sender<ReadResult<R>>,
        permit: Permit,
    ) -> Read {
        let call = Call { look: Mutex::new(Some(look)), caller: Mutex::new(Some((reply, permit))) };
        Read { consistency, deadline: Time(0), reader, call: Arc::new(call) }
    }

    pub(crate) fn with_deadline(self, deadline: Time) -> Read {
        Read { deadline, ..self }
    }

    /// Returns whether the function was called or dropped.
    pub(crate) fn has_begun(&self) -> bool {
        self.call.has_begun()
    }

    /// Releases the permit, then answers the read.
    pub(crate) fn answer(self, state: Result<(&dyn Any, ClusterTime), ReadError>) {
        self.call.answer(state, &|| None);
    }

    /// Does the same as [`Read::answer`] with a state.
    pub(crate) fn run(self, state: &dyn Any, now: ClusterTime, veto: Veto<'_>) {
        self.call.answer(Ok((state, now)), veto);
    }
}

/// The function of a [`Node::wait_for`](crate::node::Node::wait_for). Returns whether it must be called again
/// when the state has changed.
pub(crate) type Condition = Box<dyn FnMut(&dyn Any, Veto<'_>) -> bool + Send>;

/// Gives the state its type back. Only a handle with the type of the state machine can pass a function.
pub(crate) fn downcast<S: 'static>(state: &dyn Any) -> &S {
    state.downcast_ref().expect("a handle has the type of its node's state machine")
}
