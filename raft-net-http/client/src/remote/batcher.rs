//! Decides which concurrent calls to a node share a request, and when it leaves.

use std::{
    collections::{HashMap, VecDeque, hash_map::Entry},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::Mutex;
use raft_actor::Encoding;
use raft_actor_protocol::internal::batch::{ItemHead, write_frame};
use tokio::{
    runtime::{Handle, Id},
    sync::{Notify, oneshot},
    task::yield_now,
    time::timeout,
};

use super::{
    RemoteNode,
    batch::{Batch, Caller, Delivery, Refusal, accepts_batches},
    support::Support,
};

/// A batch leaves at once if it has this many items for each batch in flight. Otherwise, it leaves when one
/// of them ends, or an interval after the last one. So batches grow, but stalled ones block nothing.
const ITEMS_PER_OPEN_BATCH: usize = 16;
const INTERVAL: Duration = Duration::from_millis(1);

/// The interval grows with the node's delay, so that about this many batches await their first result. Each
/// needs a connection. With a fixed interval, a slow node would get more of them, and become slower still.
const UNANSWERED_BATCHES: u32 = 4;
const INTERVAL_MAX: Duration = Duration::from_millis(50);

/// A batch of this size takes no further item. It is far below the default limits of servers and proxies.
const BATCH_BYTES: usize = 64 << 10;

/// An estimate of what a frame adds to its item.
const HEAD_BYTES: usize = 32;

/// After a refusal, calls use single requests until a probe succeeds.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Batches the calls to one route of one node.
pub(super) struct Batcher {
    pub(super) path: &'static str,
    items_max: usize,
    pub(super) support: Support,
    calls: Arc<AtomicUsize>,
    batches: Arc<AtomicUsize>,
    batch_ended: Notify,
    state: Mutex<State>,
}

struct State {
    /// Each runtime sends its own calls, because another one can stop running at any time. A queue has one
    /// item per caller, and exists as long as its [`Flush`].
    queues: HashMap<Id, Vec<Queued>>,
    batch_bytes: usize,
    /// `None` once that batch has ended.
    last_sent: Option<Instant>,
    /// The send times of the batches that are newer than the last one with a response.
    unanswered: VecDeque<Instant>,
    last_refused: Option<Instant>,
}

impl State {
    /// Returns how long the next batch can still grow.
    fn time_left(&self, now: Instant) -> Duration {
        let delay = self.unanswered.front().map_or(Duration::ZERO, |sent| now - *sent);
        let interval = (delay / UNANSWERED_BATCHES).clamp(INTERVAL, INTERVAL_MAX);
        self.last_sent.map_or(Duration::ZERO, |sent| sent + interval - now)
    }
}

struct Queued {
    head: ItemHead,
    caller: Caller,
}

impl Batcher {
    pub(super) fn new(path: &'static str, items_max: usize) -> Arc<Batcher> {
        let state = Mutex::new(State {
            queues: HashMap::new(),
            batch_bytes: BATCH_BYTES,
            last_sent: None,
            unanswered: VecDeque::new(),
            last_refused: None,
        });
        let (support, calls, batches, batch_ended) = Default::default();
        Arc::new(Batcher { path, items_max, support, calls, batches, batch_ended, state })
    }

    pub(super) fn count_call(&self) -> Counted {
        Counted::new(&self.calls)
    }

    /// Adds a counted call to the next batch. Returns the body if the caller must send a single request.
    pub(super) fn enqueue(
        self: &Arc<Self>,
        node: &RemoteNode,
        encoding: Encoding,
        head: ItemHead,
        body: Bytes,
    ) -> Result<oneshot::Receiver<(Delivery, Bytes)>, Bytes> {
        if !self.support.admits_call() || self.calls.load(Relaxed) == 1 {
            return Err(body);
        }
        let Ok(runtime) = Handle::try_current() else { return Err(body) };
        let (sender, delivery) = oneshot::channel();
        let mut state = self.state.lock();
        if state.last_refused.is_some_and(|refused| refused.elapsed() >= PROBE_INTERVAL) {
            state.last_refused = Some(Instant::now());
            runtime.spawn(self.clone().probe(node.for_shard(None), encoding));
        }
        if state.last_refused.is_some() || body.len() >= state.batch_bytes / 4 {
            return Err(body);
        }
        let queued = Queued { head, caller: Caller { request: body, sender } };
        match state.queues.entry(runtime.id()) {
            Entry::Occupied(queue) => queue.into_mut().push(queued),
            Entry::Vacant(queue) => {
                queue.insert(vec![queued]);
                // A runtime that shuts down drops the task inside `spawn`, which takes the lock.
                drop(state);
                let flush = Flush { batcher: self.clone(), runtime: Some(runtime.id()) };
                runtime.spawn(flush.run(Arc::new(node.for_shard(None)), encoding));
            }
        }
        Ok(delivery)
    }

    async fn probe(self: Arc<Self>, node: RemoteNode, encoding: Encoding) {
        if self.support.is_announced().await == Some(true)
            && timeout(PROBE_INTERVAL, accepts_batches(&node, self.path, encoding)).await == Ok(true)
        {
            self.state.lock().last_refused = None;
        }
    }

    async fn send(self: Arc<Self>, node: Arc<RemoteNode>, batch: Batch, sent: Instant, in_flight: Counted) {
        let bytes = batch.body.len();
        let refused = |refusal| {
            let mut state = self.state.lock();
            match refusal {
                Refusal::TooLarge => state.batch_bytes = state.batch_bytes.min(bytes / 2),
                Refusal::Other => state.last_refused = Some(Instant::now()),
            }
        };
        batch.send(&node, self.path, || self.state.lock().unanswered.retain(|it| *it > sent), refused).await;
        drop(in_flight);
        self.state.lock().last_sent.take_if(|last| *last == sent);
        self.batch_ended.notify_waiters();
    }
}

/// The task that sends the queue of one runtime. It outlives a caller that gives up.
struct Flush {
    batcher: Arc<Batcher>,
    /// `None` once the task has taken its queue.
    runtime: Option<Id>,
}

impl Flush {
    async fn run(mut self, node: Arc<RemoteNode>, encoding: Encoding) {
        self.gather().await;
        if !self.await_support().await {
            return self.take().into_iter().for_each(|it| it.caller.deliver(Delivery::SendAlone));
        }
        let queue = self.take();
        let bytes: usize = queue.iter().map(|it| HEAD_BYTES + it.caller.request.len()).sum();
        let mut queue = queue.into_iter().filter(|it| !it.caller.sender.is_closed()).peekable();
        let batcher = &self.batcher;
        let batch_bytes = batcher.state.lock().batch_bytes;
        while queue.peek().is_some() {
            let mut batch =
                Batch { encoding, body: Vec::with_capacity(bytes.min(batch_bytes)), callers: Vec::new() };
            for Queued { head, caller } in queue.by_ref().take(batcher.items_max) {
                write_frame(&mut batch.body, &head, &caller.request);
                batch.callers.push(Some(caller));
                if batch.body.len() >= batch_bytes {
                    break;
                }
            }
            let sent = *batcher.state.lock().last_sent.insert(Instant::now());
            batcher.state.lock().unanswered.push_back(sent);
            tokio::spawn(batcher.clone().send(node.clone(), batch, sent, Counted::new(&batcher.batches)));
        }
    }

    /// Returns whether the route accepts batches. Until its first response, a doubling number of calls leaves
    /// alone. A connection for every call would overwhelm a node that is only busy.
    async fn await_support(&self) -> bool {
        let mut count = 1;
        loop {
            if let Some(is_announced) = self.batcher.support.is_announced().await {
                return is_announced;
            }
            count *= 2;
            let newest = match self.batcher.state.lock().queues.get_mut(&Handle::current().id()) {
                Some(queue) if queue.len() > count => queue.split_off(queue.len() - count),
                _ => return false,
            };
            newest.into_iter().for_each(|it| it.caller.deliver(Delivery::SendAlone));
        }
    }

    async fn gather(&self) {
        let Batcher { items_max, batches, batch_ended, .. } = &*self.batcher;
        self.let_callers_run().await;
        let batch_ended = batch_ended.notified();
        let time_left = self.batcher.state.lock().time_left(Instant::now());
        let wanted = (batches.load(Relaxed) * ITEMS_PER_OPEN_BATCH).min(*items_max);
        if self.queued() < wanted && !time_left.is_zero() {
            let _ = timeout(time_left, batch_ended).await;
            self.let_callers_run().await;
        }
    }

    /// Yields while the queue grows. A response wakes many callers, whose next calls belong in one batch.
    async fn let_callers_run(&self) {
        let (start, mut seen) = (Instant::now(), 0);
        loop {
            let queued = self.queued();
            if queued == seen || queued >= self.batcher.items_max || start.elapsed() >= INTERVAL {
                return;
            }
            seen = queued;
            yield_now().await;
        }
    }

    fn queued(&self) -> usize {
        self.runtime.and_then(|id| self.batcher.state.lock().queues.get(&id).map(Vec::len)).unwrap_or(0)
    }

    fn take(&mut self) -> Vec<Queued> {
        self.runtime.take().and_then(|id| self.batcher.state.lock().queues.remove(&id)).unwrap_or_default()
    }
}

impl Drop for Flush {
    fn drop(&mut self) {
        self.take();
    }
}

/// Adds 1 to a counter until it is dropped.
pub(super) struct Counted(Arc<AtomicUsize>);

impl Counted {
    fn new(counter: &Arc<AtomicUsize>) -> Counted {
        counter.fetch_add(1, Relaxed);
        Counted(counter.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_is_a_second_late_gets_dozens_of_batches_instead_of_a_thousand() {
        let (batcher, start) = (Batcher::new("/", 1), Instant::now());
        let mut state = batcher.state.lock();
        for now in (0..1000).map(|it| start + INTERVAL * it) {
            if state.time_left(now).is_zero() {
                state.last_sent = Some(now);
                state.unanswered.push_back(now);
            }
        }
        assert!((20..60).contains(&state.unanswered.len()), "{}", state.unanswered.len());
        assert_eq!(state.unanswered[3], start + INTERVAL * 3);
    }
}
