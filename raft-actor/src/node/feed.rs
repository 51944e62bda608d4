//! Follows the change feed of a state.
//!
//! Readers pull pages of events, so the node keeps nothing for a slow one.

use std::{
    any::{Any, type_name},
    collections::{BTreeMap, VecDeque},
    fmt,
    marker::PhantomData,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};

use super::{Consistency, Node, Untyped, downcast};
use crate::{
    environment::runtime::{BoxFuture, SharedRuntime, timeout},
    model::{error::ReadError, types::ShardId},
    state::state_machine::{BatchStateMachine, Encoding, FeedView, Page, event_key},
};

mod history;
mod source;

pub use history::FeedHistory;
pub(crate) use source::Fetch;
use source::Source;

/// How long a replica waits for a change before it confirms with the leader that there is none.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// An event of a [`Feed`](crate::Feed) or an [`Outbox`](crate::Outbox).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FeedEvent<E> {
    /// The shard of the event, in a sharded application. Each shard has its own numbers.
    pub shard: Option<ShardId>,
    /// The number of the event, which is the same on every node.
    pub number: u64,
    /// What `apply` has pushed.
    pub value: E,
    pub(super) key_prefix: Option<&'static str>,
    pub(super) origin: Option<u64>,
}

impl<E> FeedEvent<E> {
    /// Returns a text that only this event of the cluster has: `NUMBER`, or `SHARD-NUMBER`. In
    /// [`Node::deliver_outbox`], the name of the outbox and a hyphen come first, unless the outbox has
    /// [`plain_keys`](crate::outbox).
    ///
    /// In a delivery, a hyphen and the cluster's [origin](FeedEvent::has_origin) come last. After a restore
    /// from a backup, a command or a deadline that happens again gives an event with a new key.
    pub fn idempotency_key(&self) -> String {
        event_key(self.key_prefix, self.shard, self.number, self.origin)
    }

    /// Returns whether the key ends with the origin: 16 random hexadecimal digits that a new cluster draws,
    /// and that a restore keeps. Data from before release 0.2.0 never gets one, so add a prefix to its keys
    /// if clusters share a receiver. The events of a [`FeedReader`] have none either.
    pub fn has_origin(&self) -> bool {
        self.origin.is_some()
    }
}

impl FeedEvent<Bytes> {
    pub(super) fn decode<E: Serialize + DeserializeOwned>(&self) -> Result<FeedEvent<E>, String> {
        let FeedEvent { shard, number, key_prefix, origin, .. } = *self;
        match Encoding::MessagePack.decode(&self.value) {
            Ok(value) => Ok(FeedEvent { shard, number, value, key_prefix, origin }),
            Err(error) => Err(format!("cannot decode event {number} as {}: {error}", type_name::<E>())),
        }
    }
}

/// Why a [`FeedReader`] has no next event.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FeedError {
    /// The reader has missed events: the feed has dropped them, or its position is from another history. It
    /// continues after the latest event, so read the state again.
    #[error("the reader has fallen behind the feed; read the state again")]
    Behind,
    /// The node can't read the feed. The reader keeps its number, so you can retry, or continue on another
    /// node.
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// Returns the events of a change feed in order, each once. See [`Node::follow`].
pub struct FeedReader<E> {
    source: Arc<Source>,
    history: FeedHistory,
    shard: Option<ShardId>,
    /// The number of the last event that the caller has received.
    last: u64,
    /// The number that `events` directly follow. It differs from `last` if the reader has missed events.
    after: u64,
    events: VecDeque<(u64, Bytes)>,
    /// The number of the latest event when the reader began.
    began_at: u64,
    /// How many purges have preceded the fetch of `events` and `pending`.
    purges: u64,
    /// A dropped call of `next` keeps its place in the queue. The mutex only makes the reader `Sync`.
    pending: Mutex<Option<BoxFuture<'static, Result<Page, ReadError>>>>,
    event: PhantomData<fn() -> E>,
}

impl<E: Serialize + DeserializeOwned> FeedReader<E> {
    /// Waits for the next event. Dropping the future loses no event.
    ///
    /// # Errors
    ///
    /// See [`FeedError`]. [`ReadError::Rejected`] if `E` is not the type of the events.
    pub async fn next(&mut self) -> Result<FeedEvent<E>, FeedError> {
        loop {
            if self.after != self.last {
                self.last = self.after;
                return Err(FeedError::Behind);
            }
            if self.purges != self.source.purges() {
                (self.events, self.pending) = Default::default();
                self.purges = self.source.purges();
            }
            if let Some((number, value)) = self.events.front().cloned() {
                let event = FeedEvent { shard: self.shard, number, value, key_prefix: None, origin: None };
                let event = event.decode().map_err(|reason| ReadError::Rejected { reason })?;
                self.events.pop_front();
                (self.last, self.after) = (number, number);
                return Ok(event);
            }
            let pending = self.pending.get_mut();
            let fetch = || self.source.clone().next_page(self.last, self.last >= self.began_at);
            let page = pending.get_or_insert_with(fetch).await;
            *pending = None;
            let Page { after, events } = page?;
            (self.after, self.events) = (after, events.into());
        }
    }

    /// Returns the number after which the reader continues.
    pub fn last_number(&self) -> u64 {
        self.last
    }

    /// Returns the same position as a text that also names the history of this cluster. Store this instead of
    /// the number, because a cluster that is created anew has the same numbers. `follow_from` of a `Service`
    /// continues after it.
    pub fn last_id(&self) -> String {
        self.history.id_of(self.last)
    }
}

impl<E> fmt::Debug for FeedReader<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FeedReader(after {})", self.last)
    }
}

impl<S: BatchStateMachine> Node<S> {
    /// Follows the [`Feed`](crate::Feed) of the state, whose events have the type `E`. The reader begins
    /// after the event with the number `after`, which can come from any node. With `Some(0)`, it begins at
    /// the very first event, and with `None`, after every write that succeeded before this call.
    ///
    /// A slow reader delays no write, and gets [`FeedError::Behind`] if it has missed an event. On a node
    /// without a leader, a reader gets an error after [`Config::request_timeout`](crate::Config).
    ///
    /// # Errors
    ///
    /// The same as [`Node::read`]. [`ReadError::Rejected`] if the state has no feed.
    pub async fn follow<E: Serialize + DeserializeOwned>(
        &self,
        after: Option<u64>,
    ) -> Result<FeedReader<E>, ReadError> {
        let fetch = fetch_from(self.cast(), |state| downcast::<S>(state).change_feed());
        self.0.feeds.follow(&self.0.runtime, FeedHistory::of(self), None, fetch, after).await
    }
}

type FeedOf = fn(&dyn Any) -> Option<FeedView<'_>>;

fn fetch_from(node: Node<Untyped>, feed_of: FeedOf) -> Fetch {
    Box::new(move |after, waits| {
        let node = node.clone();
        Box::pin(async move {
            let is_ready = move |state: &dyn Any| feed_of(state).is_none_or(|feed| Some(feed.last) > after);
            let page =
                node.long_poll(waits, is_ready, move |state| Page::of(feed_of(state), after, waits)).await?;
            page.map_err(|reason| ReadError::Rejected { reason })
        })
    })
}

impl Node<Untyped> {
    /// Reads the state of this replica as soon as it is ready. If that takes long, or without `waits`, the
    /// read is linearizable. So a replica that is cut off fails, instead of waiting forever.
    pub(crate) async fn long_poll<R: Send + 'static>(
        &self,
        waits: bool,
        is_ready: impl Fn(&dyn Any) -> bool + Send + 'static,
        look: impl Fn(&dyn Any) -> R + Copy + Send + 'static,
    ) -> Result<R, ReadError> {
        if waits {
            // The request of another node must not time out.
            let wait = WAIT_MAX.min(self.0.config.request_timeout / 4);
            let ready = self.wait_for_any(move |state| is_ready(state).then(|| look(state)));
            if let Some(result) = timeout(&self.0.runtime, wait, ready).await {
                return result;
            }
        }
        self.read_any(Consistency::Linearizable, look).await
    }
}

/// The feeds that have readers on this node. The node of the shard map has those of all shards.
#[derive(Default)]
pub(crate) struct Sources(Mutex<BTreeMap<Option<ShardId>, Weak<Source>>>);

impl Sources {
    pub(crate) async fn follow<E>(
        &self,
        runtime: &SharedRuntime,
        history: FeedHistory,
        shard: Option<ShardId>,
        fetch: Fetch,
        after: Option<u64>,
    ) -> Result<FeedReader<E>, ReadError> {
        if after == Some(history::UNCHECKED) {
            let reason = "this node does not know its cluster yet; retry, or use another node".to_owned();
            return Err(ReadError::Unreachable { reason });
        }
        // This checks the number, so no reader ever waits for one beyond the end of the feed.
        let start = fetch(after, false).await?.after;
        let source = self.source(runtime, shard, fetch, start);
        Ok(FeedReader {
            began_at: source.latest().await?,
            purges: source.purges(),
            source,
            history,
            shard,
            last: after.unwrap_or(start),
            after: start,
            events: VecDeque::new(),
            pending: Mutex::default(),
            event: PhantomData,
        })
    }

    /// Makes all readers fetch their next events from the state.
    pub(super) fn purge(&self) {
        let sources = self.0.lock();
        sources.values().filter_map(Weak::upgrade).for_each(|source| source.purge());
    }

    fn source(
        &self,
        runtime: &SharedRuntime,
        shard: Option<ShardId>,
        fetch: Fetch,
        after: u64,
    ) -> Arc<Source> {
        let mut sources = self.0.lock();
        let known = sources.entry(shard).or_default();
        known.upgrade().unwrap_or_else(|| {
            let source = Arc::new(Source::new(runtime.clone(), fetch, after));
            *known = Arc::downgrade(&source);
            source
        })
    }
}
