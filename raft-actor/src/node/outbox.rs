//! Delivers the events of the outboxes in a group, while this node leads it.

use std::{
    any::Any,
    collections::BTreeSet,
    error::Error,
    future::pending,
    iter::successors,
    panic::AssertUnwindSafe,
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    FutureExt, StreamExt,
    future::{Either, select},
    stream::FuturesUnordered,
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::Semaphore;

use super::{Consistency, FeedEvent, Node, Untyped, downcast, retry::Retry};
use crate::{
    error::WriteError,
    runtime::{BoxFuture, Runtime as _, sleep, timeout},
    state_machine::{BatchStateMachine, FeedView, Page, StateMachineError, reason_of},
    types::{ShardId, Term},
};

const ATTEMPT_MAX: Duration = Duration::from_secs(60);

/// How many events a process delivers at a time. Each belongs to another shard. Retries after a slow failure
/// count separately, so that receivers that hang delay the other shards only once.
const ATTEMPTS_MAX: usize = 64;

const SLOW_FAILURE: Duration = Duration::from_secs(1);

const CAUSES_MAX: usize = 8;

/// The next leader repeats the events since the last acknowledgement.
const ACKNOWLEDGE_EVERY: Duration = Duration::from_secs(1);

/// How long a delivery may fail before it raises an alarm.
const GRACE: Duration = Duration::from_secs(10);

impl<S: BatchStateMachine> Node<S> {
    /// Delivers the events of the state's [`Outbox`](crate::Outbox) while this node leads: at least once, and
    /// in order. Call this method once on every node. `E` is the type of the events. A
    /// [drill](crate::Config::drill) delivers nothing.
    ///
    /// The leader calls `send` for one event after the other. After an error, a panic or a minute without a
    /// result, it repeats the call with backoff. If it still fails after ten seconds, it appears in
    /// [`Status::failing_tasks`](crate::Status::failing_tasks). Like a [leader task](Node::while_leading),
    /// `send` can't delay the node. It can't time out while it blocks its thread, but is reported then, too.
    ///
    /// The leader records its progress with the command that `acknowledgement` returns for a number. When you
    /// apply it, call [`Outbox::acknowledge`](crate::Outbox::acknowledge). The next leader repeats the later
    /// events, so the receiver must filter by [`FeedEvent::idempotency_key`]. A client that can submit
    /// any command can also submit this one, and so discard events.
    ///
    /// # Panics
    ///
    /// If you call this method twice. Each delivery would skip the events that the other one has
    /// acknowledged.
    pub fn deliver<E, F>(
        &self,
        name: &'static str,
        acknowledgement: impl Fn(u64) -> S::Command + Send + Sync + 'static,
        send: impl Fn(FeedEvent<E>) -> F + Send + Sync + 'static,
    ) where
        E: Serialize + DeserializeOwned,
        F: Future<Output = Result<(), StateMachineError>> + Send + 'static,
    {
        self.claim_outbox();
        if self.holds_back(name) {
            return;
        }
        let delivery = Delivery::new(name, Single::<S>(Box::new(acknowledgement)), send);
        self.0.runtime.spawn_apart(name, delivery.while_leading(&self.cast()));
    }

    /// Reports a failure unless the application calls `deliver` soon. Otherwise, the outbox would fill
    /// unseen.
    pub(crate) fn expect_delivery(&self) {
        self.0.failures.expect_delivery(Some(self.0.runtime.now().after(GRACE)));
    }

    pub(crate) fn claim_outbox(&self) {
        self.0.failures.expect_delivery(None);
        let is_first = !self.0.has_delivery.swap(true, Ordering::Relaxed);
        assert!(
            is_first,
            "`deliver` was called twice, but an outbox has one receiver; call both from one `send`"
        );
    }
}

/// The outboxes in the state of a group.
pub(crate) trait Outboxes: Send + Sync + 'static {
    /// Returns what `outbox_view` returns, for the state or for each shard that the group serves.
    fn feeds<'a>(&self, state: &'a dyn Any) -> Vec<(Option<ShardId>, Option<FeedView<'a>>)>;

    fn acknowledge(
        &self,
        node: &Node<Untyped>,
        term: Term,
        shard: Option<ShardId>,
        number: u64,
    ) -> BoxFuture<'static, Result<(), WriteError>>;
}

struct Single<S: BatchStateMachine>(Box<dyn Fn(u64) -> S::Command + Send + Sync>);

impl<S: BatchStateMachine> Outboxes for Single<S> {
    fn feeds<'a>(&self, state: &'a dyn Any) -> Vec<(Option<ShardId>, Option<FeedView<'a>>)> {
        vec![(None, downcast::<S>(state).outbox_view())]
    }

    fn acknowledge(
        &self,
        node: &Node<Untyped>,
        term: Term,
        _: Option<ShardId>,
        number: u64,
    ) -> BoxFuture<'static, Result<(), WriteError>> {
        let pending = node.cast::<S>().submit(Some(term), self.0(number));
        Box::pin(async { pending.result().await.map(drop) })
    }
}

type Attempt = BoxFuture<'static, Result<(), StateMachineError>>;

/// What a call of `deliver` shares among the groups of a process.
pub(crate) struct Delivery {
    name: &'static str,
    outboxes: Box<dyn Outboxes>,
    send: Box<dyn Fn(FeedEvent<Bytes>) -> Result<Attempt, String> + Send + Sync>,
    attempts: Semaphore,
    retries: Semaphore,
}

impl Delivery {
    pub(crate) fn new<E, F>(
        name: &'static str,
        outboxes: impl Outboxes,
        send: impl Fn(FeedEvent<E>) -> F + Send + Sync + 'static,
    ) -> Arc<Delivery>
    where
        E: Serialize + DeserializeOwned,
        F: Future<Output = Result<(), StateMachineError>> + Send + 'static,
    {
        let send = Box::new(move |event: FeedEvent<Bytes>| Ok(Box::pin(send(event.decode()?)) as Attempt));
        Arc::new(Delivery {
            name,
            outboxes: Box::new(outboxes),
            send,
            attempts: Semaphore::new(ATTEMPTS_MAX),
            retries: Semaphore::new(ATTEMPTS_MAX),
        })
    }

    /// Returns a future that delivers in each term that `node` leads, until it stops.
    pub(crate) fn while_leading(self: Arc<Self>, node: &Node<Untyped>) -> BoxFuture<'static, ()> {
        let own = node.clone();
        node.leader_loop(self.name, move |leading| {
            Leader { delivery: self.clone(), node: own.clone(), term: leading.fence() }.run()
        })
    }
}

struct Leader {
    delivery: Arc<Delivery>,
    node: Node<Untyped>,
    term: Term,
}

impl Leader {
    /// Drains each outbox that has events, all at the same time.
    async fn run(self) {
        let (mut draining, mut busy) = (FuturesUnordered::new(), BTreeSet::new());
        loop {
            let step = {
                let drained = pin!(async {
                    match draining.next().await {
                        Some(shard) => shard,
                        None => pending().await,
                    }
                });
                match select(drained, pin!(self.wait_for_events(busy.clone()))).await {
                    Either::Left((shard, _)) => Either::Left(shard),
                    Either::Right((shards, _)) => Either::Right(shards),
                }
            };
            match step {
                Either::Left(shard) => _ = busy.remove(&shard),
                Either::Right(shards) => {
                    draining.extend(shards.iter().map(|shard| self.drain(*shard)));
                    busy.extend(shards);
                }
            }
        }
    }

    /// Returns the outboxes that have undelivered events, and are not `busy`. A missing outbox counts, so
    /// that it fails.
    async fn wait_for_events(&self, busy: BTreeSet<Option<ShardId>>) -> Vec<Option<ShardId>> {
        let delivery = self.delivery.clone();
        let found = self.node.wait_for_any(move |state| {
            let mut feeds = delivery.outboxes.feeds(state);
            feeds.retain(|(shard, feed)| {
                feed.is_none_or(|feed| feed.delivered < Some(feed.last)) && !busy.contains(shard)
            });
            (!feeds.is_empty()).then(|| feeds.iter().map(|(shard, _)| *shard).collect())
        });
        if let Ok(shards) = found.await {
            return shards;
        }
        sleep(&self.node.0.runtime, ACKNOWLEDGE_EVERY).await;
        Vec::new()
    }

    /// Delivers until the outbox is empty, or its shard has left.
    async fn drain(&self, shard: Option<ShardId>) -> Option<ShardId> {
        let task = self.delivery.name;
        let mut retry = Retry::new(self.node.0.clone(), task, GRACE);
        let (mut progress, mut hangs) = (Progress::default(), false);
        loop {
            let sent = progress.sent;
            let turn = if hangs { &self.delivery.retries } else { &self.delivery.attempts }.acquire().await;
            let began = self.node.0.runtime.now();
            let result = self.deliver_page(shard, &mut progress).await;
            hangs = result.is_err() && self.node.0.runtime.now().since(began) >= SLOW_FAILURE;
            drop(turn);
            if progress.sent > sent {
                retry.succeeded();
            }
            match result {
                Ok(true) => {}
                Ok(false) => return shard,
                Err(reason) => {
                    if !retry.is_failing() {
                        tracing::warn!(node = %self.node.id(), task, ?reason, "cannot deliver; retrying");
                    }
                    retry.failed(reason).await;
                }
            }
        }
    }

    /// Delivers some events, and acknowledges them. Returns whether there were any.
    async fn deliver_page(&self, shard: Option<ShardId>, progress: &mut Progress) -> Result<bool, String> {
        let delivery = self.delivery.clone();
        let page = self.node.read_any(Consistency::Local, move |state| {
            let feed = delivery.outboxes.feeds(state).into_iter().find(|(it, _)| *it == shard);
            feed.map_or_else(|| Ok(Page::default()), |(_, feed)| Page::undelivered(feed))
        });
        let Page { after, events } =
            page.await.map_err(|error| format!("cannot read the outbox: {error}"))??;
        if events.is_empty() {
            return Ok(false);
        }
        let is_ignored = after < progress.acknowledged;
        let runtime = &self.node.0.runtime;
        let (due, sent, mut result) = (runtime.now().after(ACKNOWLEDGE_EVERY), progress.sent, Ok(true));
        for (number, value) in events.into_iter().filter(|(number, _)| *number > sent) {
            let event = FeedEvent { shard, number, value };
            let key = event.idempotency_key();
            if let Err(reason) = self.attempt(event).await {
                result = Err(format!("cannot deliver event {key}: {reason}"));
                break;
            }
            progress.sent = number;
            if runtime.now() >= due {
                break;
            }
        }
        if progress.sent > after {
            let written = self.delivery.outboxes.acknowledge(&self.node, self.term, shard, progress.sent);
            written.await.map_err(|error| format!("cannot write the acknowledgement: {error}"))?;
            progress.acknowledged = progress.sent;
        }
        match is_ignored {
            true => Err("`apply` does not call `Outbox::acknowledge` for the acknowledgement".to_owned()),
            false => result,
        }
    }

    async fn attempt(&self, event: FeedEvent<Bytes>) -> Result<(), String> {
        let _watch = Retry::new(self.node.0.clone(), self.delivery.name, GRACE)
            .fails_after(ATTEMPT_MAX + GRACE, "a delivery has blocked its thread for over a minute");
        let attempt = AssertUnwindSafe(async { (self.delivery.send)(event)?.await }).catch_unwind();
        match timeout(&self.node.0.runtime, ATTEMPT_MAX, attempt).await {
            Some(Ok(result)) => result.map_err(|error| reason_of(Ok(with_causes(&*error).into()))),
            Some(Err(panic)) => Err(reason_of(Err(panic))),
            None => Err(format!("no result within {} seconds", ATTEMPT_MAX.as_secs())),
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

/// The numbers through which this leader has sent and acknowledged the events of an outbox.
#[derive(Default)]
struct Progress {
    sent: u64,
    acknowledged: u64,
}
