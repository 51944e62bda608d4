//! What the deliveries of one outbox share, and how a leader reads, sends and acknowledges its events.

use std::{
    any::Any,
    collections::{BTreeMap, BTreeSet},
    error::Error,
    iter::successors,
    panic::AssertUnwindSafe,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures_util::FutureExt;
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::Semaphore;

use super::{
    gate::Gate,
    retry_after::RetryAfter,
    tracker::{Acknowledgement, Tracker},
};
use crate::{
    codec::guard::reason_of,
    environment::runtime::{BoxFuture, sleep, timeout},
    model::{
        error::WriteError,
        types::{GroupId, ShardId, Term},
    },
    node::{Consistency, FeedEvent, Node, Untyped, retry::Retry},
    state::state_machine::{FeedView, NO_OUTBOX, StateMachineError, WaitingEvent},
};

const ATTEMPT_MAX: Duration = Duration::from_secs(60);

/// How many pages a process delivers at a time. Each belongs to another shard. Retries after a slow failure
/// count separately, so that receivers that hang delay the other shards only once.
const ATTEMPTS_MAX: usize = 64;

const CAUSES_MAX: usize = 8;

/// The next leader repeats the events since the last acknowledgement.
pub(super) const ACKNOWLEDGE_EVERY: Duration = Duration::from_secs(1);

/// How long a delivery may fail before it raises an alarm.
pub(super) const GRACE: Duration = Duration::from_secs(10);

/// One outbox in the state of a group, or in each of its shards.
pub(crate) trait Outboxes: Send + Sync + 'static {
    /// Returns the outbox with this name, or else what `outbox_view` returns.
    fn feeds<'a>(
        &self,
        state: &'a dyn Any,
        name: Option<&'static str>,
    ) -> Vec<(Option<ShardId>, Option<FeedView<'a>>)>;

    /// Returns `false` if the shard has left the group.
    fn acknowledge(
        &self,
        node: &Node<Untyped>,
        term: Option<Term>,
        shard: Option<ShardId>,
        acknowledgement: &Acknowledgement,
    ) -> BoxFuture<'static, Result<bool, WriteError>>;

    /// Returns the node whose membership has the origin of the events in `node`.
    fn origin_node(&self, node: &Node<Untyped>) -> Node<Untyped> {
        node.clone()
    }
}

type Attempt = BoxFuture<'static, Result<(), StateMachineError>>;

type Trackers = BTreeMap<(GroupId, Option<ShardId>), Weak<Tracker>>;

/// What a call of `deliver` shares among the groups of a process.
pub(crate) struct Delivery {
    /// The name for operators.
    pub(crate) name: &'static str,
    /// The name in the state, if `deliver_outbox` has started the delivery.
    pub(super) outbox: Option<&'static str>,
    pub(super) outboxes: Box<dyn Outboxes>,
    trackers: Mutex<Trackers>,
    pub(super) gate: Arc<Gate>,
    origin: OnceLock<Option<u64>>,
    send: Box<dyn Fn(FeedEvent<Bytes>) -> Result<Attempt, String> + Send + Sync>,
    pub(super) attempts: Semaphore,
    pub(super) retries: Semaphore,
    /// How many attempts of one outbox can run at a time.
    pub(super) concurrency: usize,
    /// Each running attempt of an outbox but one needs a permit, so shards don't multiply the concurrency.
    pub(super) extra_attempts: Semaphore,
}

impl Delivery {
    pub(crate) fn new<E, F>(
        name: &'static str,
        outbox: Option<&'static str>,
        outboxes: impl Outboxes,
        concurrency: usize,
        send: impl Fn(FeedEvent<E>) -> F + Send + Sync + 'static,
    ) -> Delivery
    where
        E: Serialize + DeserializeOwned,
        F: Future<Output = Result<(), StateMachineError>> + Send + 'static,
    {
        assert!(concurrency > 0, "the outbox `{name}` would deliver nothing; pass a concurrency above 0");
        let concurrency = concurrency.min(Semaphore::MAX_PERMITS);
        let send = Box::new(move |event: FeedEvent<Bytes>| Ok(Box::pin(send(event.decode()?)) as Attempt));
        Delivery {
            name,
            outbox,
            trackers: Mutex::default(),
            gate: Arc::default(),
            origin: OnceLock::new(),
            outboxes: Box::new(outboxes),
            send,
            attempts: Semaphore::new(ATTEMPTS_MAX),
            retries: Semaphore::new(ATTEMPTS_MAX),
            concurrency,
            extra_attempts: Semaphore::new(concurrency - 1),
        }
    }

    pub(super) fn feeds<'a>(&self, state: &'a dyn Any) -> Vec<(Option<ShardId>, Option<FeedView<'a>>)> {
        self.outboxes.feeds(state, self.outbox)
    }

    /// Call this only after `node` has shown an event. Until then, another leader can replace the origin.
    pub(super) async fn origin(&self, node: &Node<Untyped>) -> Result<Option<u64>, String> {
        if let Some(origin) = self.origin.get() {
            return Ok(*origin);
        }
        let membership = self.outboxes.origin_node(node).membership().await;
        // A node that has failed may report no membership.
        if membership.members().is_empty() {
            return Err("cannot read the origin of the outbox keys: the node has stopped".to_owned());
        }
        Ok(*self.origin.get_or_init(|| membership.origin()))
    }

    fn feed<'a>(&self, state: &'a dyn Any, shard: Option<ShardId>) -> Option<Option<FeedView<'a>>> {
        self.feeds(state).into_iter().find(|(it, _)| *it == shard).map(|(_, feed)| feed)
    }

    /// Returns the outboxes that this node drains as the leader of a group.
    pub(super) fn trackers(&self, group: GroupId) -> BTreeMap<Option<ShardId>, Arc<Tracker>> {
        let trackers = self.trackers.lock();
        let own = trackers.iter().filter(|((it, _), _)| *it == group);
        own.filter_map(|((_, shard), tracker)| Some((*shard, tracker.upgrade()?))).collect()
    }
}

/// What one read of an outbox has found.
#[derive(Default)]
pub(super) struct Found {
    pub(super) delivered: u64,
    pub(super) last: u64,
    pub(super) key_parts: (Option<&'static str>, Option<u64>),
    pub(super) takes_singles: bool,
    /// `None` if the read has not looked for new events.
    pub(super) new: Option<Vec<WaitingEvent>>,
    pub(super) retries: Vec<WaitingEvent>,
    /// The events of retries that wait no longer.
    pub(super) gone: Vec<u64>,
}

impl Found {
    fn of(feed: Option<FeedView<'_>>, after: Option<u64>, retries: Vec<u64>) -> Result<Found, String> {
        let (feed, delivered) = feed.and_then(|it| Some((it, it.delivered?))).ok_or(NO_OUTBOX)?;
        let new = after.map(|after| feed.waiting_after(after, usize::MAX)).transpose()?;
        let (last, key_parts, takes_singles) = (feed.last, (feed.key_prefix, None), feed.takes_singles);
        let mut found = Found { delivered, last, key_parts, takes_singles, new, ..Found::default() };
        for number in retries {
            match feed.waiting_event(number) {
                Some(event) => found.retries.push(event),
                None => found.gone.push(number),
            }
        }
        Ok(found)
    }
}

/// Why an attempt has failed, and how long the next one must wait.
pub(super) struct Refusal {
    pub(super) reason: String,
    pub(super) delay: Duration,
}

pub(super) struct Leader {
    pub(super) delivery: Arc<Delivery>,
    pub(super) node: Node<Untyped>,
    pub(super) term: Term,
}

impl Leader {
    pub(super) fn track(&self, shard: Option<ShardId>) -> Arc<Tracker> {
        let tracker: Arc<Tracker> = Arc::default();
        let mut trackers = self.delivery.trackers.lock();
        trackers.insert((self.node.group(), shard), Arc::downgrade(&tracker));
        tracker
    }

    /// Returns the outboxes that have undelivered events, and are not `busy`. A missing outbox counts, so
    /// that it fails.
    pub(super) async fn wait_for_events(&self, busy: BTreeSet<Option<ShardId>>) -> Vec<Option<ShardId>> {
        let delivery = self.delivery.clone();
        let found = self.node.wait_for_any(move |state| {
            let mut feeds = delivery.feeds(state);
            feeds.retain(|(shard, feed)| {
                feed.is_none_or(|feed| !feed.is_outbox() || feed.waiting > 0) && !busy.contains(shard)
            });
            (!feeds.is_empty()).then(|| feeds.iter().map(|(shard, _)| *shard).collect())
        });
        if let Ok(shards) = found.await {
            return shards;
        }
        sleep(&self.node.0.runtime, ACKNOWLEDGE_EVERY).await;
        Vec::new()
    }

    /// Also returns if the shard has left.
    pub(super) async fn wait_for_event_after(&self, shard: Option<ShardId>, last: u64) {
        let delivery = self.delivery.clone();
        let found = self.node.wait_for_any(move |state| {
            delivery.feed(state, shard).flatten().is_none_or(|feed| feed.last > last).then_some(())
        });
        if found.await.is_err() {
            sleep(&self.node.0.runtime, ACKNOWLEDGE_EVERY).await;
        }
    }

    /// Reads a page of the events after a number, and those of the retries. Returns `None` if the shard has
    /// left.
    pub(super) async fn read(
        &self,
        shard: Option<ShardId>,
        after: Option<u64>,
        retries: Vec<u64>,
    ) -> Result<Option<Found>, String> {
        let unreadable = |error| format!("cannot read the outbox: {error}");
        loop {
            let (delivery, retries) = (self.delivery.clone(), retries.clone());
            let found = self.node.read_any(Consistency::Local, move |state| {
                delivery.feed(state, shard).map(|feed| Found::of(feed, after, retries)).transpose()
            });
            let Some(mut found) = found.await.map_err(unreadable)?? else { return Ok(None) };
            if found.retries.is_empty() && found.new.as_ref().is_none_or(Vec::is_empty) {
                found.key_parts.1 = self.delivery.origin.get().copied().flatten();
                return Ok(Some(found));
            }
            found.key_parts.1 = self.delivery.origin(&self.node).await?;
            // The gate comes after the read, so none of these events is newer than a hold.
            if !self.delivery.gate.pass(&self.node.0.runtime).await {
                return Ok(Some(found));
            }
            // Meanwhile, the shard or the leadership may have moved.
            self.node.read_any(Consistency::Linearizable, |_| ()).await.map_err(unreadable)?;
        }
    }

    pub(super) async fn acknowledge(
        &self,
        shard: Option<ShardId>,
        acknowledgement: &Acknowledgement,
    ) -> Result<bool, WriteError> {
        self.delivery.gate.pass(&self.node.0.runtime).await;
        self.delivery.outboxes.acknowledge(&self.node, Some(self.term), shard, acknowledgement).await
    }

    pub(super) async fn attempt(&self, event: Result<FeedEvent<Bytes>, String>) -> Result<(), Refusal> {
        let refusal = |reason: String| Refusal { reason, delay: Duration::ZERO };
        let event: FeedEvent<Bytes> = event.map_err(refusal)?;
        let _watch = Retry::new(self.node.0.clone(), self.delivery.name, GRACE)
            .fails_after(ATTEMPT_MAX + GRACE, "a delivery has blocked its thread for over a minute");
        let attempt = AssertUnwindSafe(async { (self.delivery.send)(event)?.await }).catch_unwind();
        match timeout(&self.node.0.runtime, ATTEMPT_MAX, attempt).await {
            Some(Ok(result)) => result.map_err(|error| Refusal {
                reason: reason_of(Ok(with_causes(&*error).into())),
                delay: error.downcast_ref().map_or(Duration::ZERO, RetryAfter::delay),
            }),
            Some(Err(panic)) => Err(refusal(reason_of(Err(panic)))),
            None => Err(refusal(format!("no result within {} seconds", ATTEMPT_MAX.as_secs()))),
        }
    }
}

/// The error of an HTTP client usually has its cause only in its source.
fn with_causes(error: &(dyn Error + 'static)) -> String {
    let causes = successors(error.source(), |&cause| cause.source()).take(CAUSES_MAX);
    causes.map(ToString::to_string).fold(error.to_string(), |text, cause| match text.contains(&cause) {
        true => text,
        false => format!("{text}: {cause}"),
    })
}
