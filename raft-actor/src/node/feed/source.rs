//! Fetches the events of a feed for its readers on this node.
//!
//! The readers that keep up share the *tail*: a copy of the latest events, which one fetch at a time extends.
//! So the applier does the same work for one of them as for thousands. Any other reader has fetches of its
//! own, and these take turns.
//!
//! A command can overwrite an event after the tail has copied it. So a reader takes from the tail only the
//! events that are newer than the reader, and a purge drops all copies.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, future::Shared};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};

use crate::{
    environment::runtime::{Affinity, BoxFuture, SharedRuntime, timeout},
    model::error::ReadError,
    state::state_machine::Page,
};

const TAIL_EVENTS_MAX: usize = 1024;
const TAIL_BYTES_MAX: usize = 1 << 20;

/// How many pages are fetched at a time for the readers that lag. Commands wait while the applier encodes
/// them.
const FETCHES_MAX: usize = 4;

/// How long such a fetch waits for its turn.
const TURN_WAIT_MAX: Duration = Duration::from_secs(5);

/// Returns the page after a number. With `true`, it waits a while for events. With `false`, it only checks
/// the number, and the page has no events.
pub(crate) type Fetch =
    Box<dyn Fn(Option<u64>, bool) -> BoxFuture<'static, Result<Page, ReadError>> + Send + Sync>;

/// Each fetch is a task of its own, so that a reader that is not polled delays no other one.
type Fetching = Shared<oneshot::Receiver<Result<Page, ReadError>>>;

pub(super) struct Source {
    runtime: SharedRuntime,
    fetch: Fetch,
    turns: Semaphore,
    tail: Mutex<Tail>,
    purges: AtomicU64,
}

impl Source {
    pub(super) fn new(runtime: SharedRuntime, fetch: Fetch, after: u64) -> Source {
        let tail = Mutex::new(Tail { start: after, ..Tail::default() });
        Source { runtime, fetch, turns: Semaphore::new(FETCHES_MAX), tail, purges: AtomicU64::new(0) }
    }

    /// Called for a new reader. Returns the number of the latest event.
    pub(super) async fn latest(&self) -> Result<u64, ReadError> {
        let end = self.tail.lock().end();
        let latest = (self.fetch)(None, false).await?.after;
        // The recovery of a shard has discarded the events in the tail.
        if latest < end {
            self.tail.lock().restart(latest);
        }
        Ok(latest)
    }

    pub(super) fn purge(&self) {
        let mut tail = self.tail.lock();
        (tail.start, tail.events, tail.bytes) = (tail.end(), VecDeque::new(), 0);
        self.purges.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn purges(&self) -> u64 {
        self.purges.load(Ordering::Relaxed)
    }

    /// Returns the page of a reader whose last event has the number `after`. It can be empty.
    pub(super) fn next_page(
        self: Arc<Self>,
        after: u64,
        uses_tail: bool,
    ) -> BoxFuture<'static, Result<Page, ReadError>> {
        Box::pin(async move {
            loop {
                let (from, fetching) = {
                    let mut tail = self.tail.lock();
                    if let Some(event) = tail.event_after(after).filter(|_| uses_tail) {
                        return Ok(Page { after, events: vec![event] });
                    }
                    if after < tail.end() || !uses_tail {
                        (after, self.catch_up(after))
                    } else {
                        self.extend(&mut tail, after)
                    }
                };
                match fetching.await.unwrap_or(Err(ReadError::Stopped)) {
                    // An event that can't be encoded concerns only the readers that need it.
                    Ok(_) | Err(ReadError::Rejected { .. }) if from != after => {}
                    page => return page,
                }
            }
        })
    }

    /// Returns the fetch that extends the tail, and the number after which it reads.
    fn extend(self: &Arc<Self>, tail: &mut Tail, wanted: u64) -> (u64, Fetching) {
        tail.wanted = tail.wanted.max(wanted);
        if let Some(running) = tail.fetch.clone().filter(|(_, it)| it.clone().now_or_never().is_none()) {
            return running;
        }
        let (source, from, wanted) = (self.clone(), tail.end(), tail.wanted);
        let (reply, page) = oneshot::channel();
        self.spawn(async move {
            let page = (source.fetch)(Some(from), true).await;
            let mut tail = source.tail.lock();
            match &page {
                _ if tail.end() != from => {}
                Ok(page) => tail.append(page, wanted),
                Err(ReadError::Rejected { .. }) if wanted > from => tail.restart(wanted),
                Err(_) => {}
            }
            tail.fetch = None;
            // The readers may be gone. That is not an error.
            let _ = reply.send(page);
        });
        tail.fetch.insert((from, page.shared())).clone()
    }

    fn catch_up(self: &Arc<Self>, after: u64) -> Fetching {
        let (source, (reply, page)) = (self.clone(), oneshot::channel());
        self.spawn(async move {
            let page = match timeout(&source.runtime, TURN_WAIT_MAX, source.turns.acquire()).await {
                _ if reply.is_closed() => return,
                Some(_turn) => (source.fetch)(Some(after), true).await,
                None => Err(ReadError::Overloaded),
            };
            let _ = reply.send(page);
        });
        page.shared()
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn("change feed", Affinity::Any, Box::pin(task));
    }
}

#[derive(Default)]
struct Tail {
    /// The number that `events` directly follow.
    start: u64,
    events: VecDeque<(u64, Bytes)>,
    bytes: usize,
    /// The highest number of a reader.
    wanted: u64,
    fetch: Option<(u64, Fetching)>,
}

impl Tail {
    fn end(&self) -> u64 {
        self.events.back().map_or(self.start, |(number, _)| *number)
    }

    fn event_after(&self, number: u64) -> Option<(u64, Bytes)> {
        let next = match self.events.binary_search_by_key(&number, |(it, _)| *it) {
            Ok(place) => place + 1,
            Err(_) if number == self.start => 0,
            Err(_) => return None,
        };
        self.events.get(next).cloned()
    }

    /// `wanted` is the highest number of a reader before the page was fetched.
    fn append(&mut self, page: &Page, wanted: u64) {
        if page.after != self.end() {
            return self.restart(page.after);
        }
        self.bytes += page.events.iter().map(|(_, event)| event.len()).sum::<usize>();
        self.events.extend(page.events.iter().cloned());
        while (self.events.len() > TAIL_EVENTS_MAX || self.bytes > TAIL_BYTES_MAX)
            && let Some((number, event)) = self.events.pop_front()
        {
            (self.start, self.bytes) = (number, self.bytes - event.len());
        }
        if self.end() < wanted {
            // The tail is more than a page behind another reader, so its own readers don't keep up.
            self.restart(self.wanted);
        }
    }

    fn restart(&mut self, start: u64) {
        *self = Tail { start, fetch: self.fetch.take(), ..Tail::default() };
    }
}
