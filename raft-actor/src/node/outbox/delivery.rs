//! Delivers the events of the outboxes in a group, while this node leads it.

use std::{
    any::Any,
    collections::{BTreeMap, BTreeSet},
    error::Error,
    future::pending,
    iter::successors,
    panic::AssertUnwindSafe,
    pin::pin,
    sync::{Arc, OnceLock},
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

use super::gate::Gate;
use crate::{
    error::{WriteError, wording::CANNOT_DELIVER},
    node::{Consistency, FeedEvent, Node, Untyped, retry::Retry},
    runtime::{BoxFuture, Runtime as _, Watch, sleep, timeout},
    state_machine::{FeedView, Page, StateMachineError, reason_of},
    types::{ShardId, Term, Time},
};

const ATTEMPT_MAX: Duration = Duration::from_secs(60);

/// How many pages a process delivers at a time. Each belongs to another shard. Retries after a slow failure
/// count separately, so that receivers that hang delay the other shards only once.
const ATTEMPTS_MAX: usize = 64;

const SLOW_FAILURE: Duration = Duration::from_secs(1);

const CAUSES_MAX: usize = 8;

/// The next leader repeats the events since the last acknowledgement.
const ACKNOWLEDGE_EVERY: Duration = Duration::from_secs(1);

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
        number: u64,
    ) -> BoxFuture<'static, Result<bool, WriteError>>;

    /// Returns the node whose membership has the origin of the events in `node`.
    fn origin_node(&self, node: &Node<Untyped>) -> Node<Untyped> {
        node.clone()
    }
}

type Attempt = BoxFuture<'static, Result<(), StateMachineError>>;

/// What a call of `deliver` shares among the groups of a process.
pub(crate) struct Delivery {
    /// The name for operators.
    pub(crate) name: &'static str,
    /// The name in the state, if `deliver_outbox` has started the delivery.
    pub(super) outbox: Option<&'static str>,
    pub(super) outboxes: Box<dyn Outboxes>,
    /// The shard and the number of the last event that an operator has skipped.
    pub(super) skipped: Watch<(Option<ShardId>, u64)>,
    pub(super) gate: Arc<Gate>,
    origin: OnceLock<Option<u64>>,
    send: Box<dyn Fn(FeedEvent<Bytes>) -> Result<Attempt, String> + Send + Sync>,
    attempts: Semaphore,
    retries: Semaphore,
    /// How many attempts of one page can run at a time.
    concurrency: usize,
    /// Each running attempt of a page but one needs a permit, so shards don't multiply the concurrency.
    extra_attempts: Semaphore,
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
            skipped: Watch::default(),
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

    /// Returns a future that delivers in each term that `node` leads, until it stops.
    pub(super) fn while_leading(self: Arc<Self>, node: &Node<Untyped>) -> BoxFuture<'static, ()> {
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
            let mut feeds = delivery.feeds(state);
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
        let mut progress = Progress { window: self.delivery.concurrency, ..Progress::default() };
        loop {
            let before = self.delivery.skipped.get();
            let skipped = self.delivery.skipped.wait_for(|it| *it != before && it.0 == shard);
            // A skip ends the attempt, its backoff and its alarm.
            if let Either::Left(_) = select(pin!(self.drain_from(shard, &mut progress)), pin!(skipped)).await
            {
                return shard;
            }
        }
    }

    async fn drain_from(&self, shard: Option<ShardId>, progress: &mut Progress) {
        let task = self.delivery.name;
        let (mut retry, mut hangs) = (Retry::new(self.node.0.clone(), task, GRACE), false);
        loop {
            let sent = progress.sent;
            let turn = if hangs { &self.delivery.retries } else { &self.delivery.attempts }.acquire().await;
            let began = self.node.0.runtime.now();
            let result = self.deliver_page(shard, progress).await;
            hangs = result.is_err() && self.node.0.runtime.now().since(began) >= SLOW_FAILURE;
            drop(turn);
            if progress.sent > sent {
                if retry.is_failing() {
                    tracing::info!(node = %self.node.id(), task, "delivering again");
                }
                retry.succeeded();
            }
            match result {
                Ok(true) => {}
                Ok(false) => return,
                Err(reason) => {
                    if !retry.is_failing() {
                        tracing::warn!(
                            node = %self.node.id(), task, ?reason, "cannot deliver; retrying"
                        );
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
            let feed = delivery.feeds(state).into_iter().find(|(it, _)| *it == shard);
            let Some((_, feed)) = feed else { return Ok((Page::default(), None)) };
            Page::undelivered(feed).map(|page| (page, feed.and_then(|it| it.key_prefix)))
        });
        let (Page { after, events }, key_prefix) =
            page.await.map_err(|error| format!("cannot read the outbox: {error}"))??;
        if events.is_empty() {
            return Ok(false);
        }
        let origin = self.delivery.origin(&self.node).await?;
        let is_ignored = after < progress.acknowledged;
        let runtime = &self.node.0.runtime;
        // The gate comes after the read, so no event of this page is newer than a hold.
        if self.delivery.gate.pass(runtime).await {
            // Meanwhile, the shard or the leadership may have moved.
            let confirmed = self.node.read_any(Consistency::Linearizable, |_| true).await;
            return confirmed.map_err(|error| format!("cannot read the outbox: {error}"));
        }
        let events =
            events.into_iter().map(|(number, value)| FeedEvent { shard, number, value, key_prefix, origin });
        let result = self.send_page(shard, after, events.collect(), progress).await;
        if progress.sent > after {
            let written = self.acknowledge(shard, progress.sent);
            written.await.map_err(|error| format!("cannot write the acknowledgement: {error}"))?;
            progress.acknowledged = progress.sent;
        }
        match is_ignored {
            true => Err("`apply` does not call `Outbox::acknowledge` for the acknowledgement".to_owned()),
            false => result.map(|()| true),
        }
    }

    /// Starts attempts in order, until one fails or an acknowledgement is due, and waits for all of them.
    /// Returns the failure of the oldest event, which is the one that an operator can skip.
    async fn send_page(
        &self,
        shard: Option<ShardId>,
        after: u64,
        mut events: Vec<FeedEvent<Bytes>>,
        progress: &mut Progress,
    ) -> Result<(), String> {
        let (runtime, delivery) = (&self.node.0.runtime, &self.delivery);
        events.retain(|it| it.number > progress.sent);
        let mut numbers = Vec::from_iter(events.iter().map(|it| it.number)).into_iter().peekable();
        progress.ahead.retain(|number| *number > after);
        events.retain(|it| !progress.ahead.contains(&it.number));
        let (mut events, mut running) = (events.into_iter(), FuturesUnordered::new());
        let (mut permits, mut failures) = (Vec::new(), BTreeMap::new());
        let end = runtime.now().after(ACKNOWLEDGE_EVERY);
        let mut due = end;
        loop {
            while let Some(number) = numbers.next_if(|it| progress.ahead.remove(it)) {
                progress.sent = number;
            }
            while failures.is_empty() && runtime.now() < end && running.len() < progress.window {
                if running.len() > permits.len() {
                    let Ok(permit) = delivery.extra_attempts.try_acquire() else { break };
                    permits.push(permit);
                }
                let Some(event) = events.next() else { break };
                let (number, key) = (event.number, event.idempotency_key());
                running.push(self.attempt(event).map(move |result| (number, key, result)));
            }
            permits.truncate(running.len().saturating_sub(1));
            let sent = (progress.sent > after).then_some(progress.sent);
            match select(running.next(), pin!(self.acknowledge_at(&mut due, shard, sent))).await {
                Either::Left((Some((number, _, Ok(()))), _)) => {
                    progress.ahead.insert(number);
                    progress.window = (progress.window + 1).min(delivery.concurrency);
                }
                Either::Left((Some((number, key, Err(reason))), _)) => {
                    failures.insert(number, format!("{CANNOT_DELIVER}{key}: {reason}"));
                    progress.window = progress.window.div_ceil(2);
                }
                _ => return failures.into_values().next().map_or(Ok(()), Err),
            }
        }
    }

    async fn acknowledge(&self, shard: Option<ShardId>, number: u64) -> Result<bool, WriteError> {
        self.delivery.gate.pass(&self.node.0.runtime).await;
        self.delivery.outboxes.acknowledge(&self.node, Some(self.term), shard, number).await
    }

    /// Records the progress while an attempt hangs, so that its event is the one that operators see first.
    /// Never returns.
    async fn acknowledge_at(&self, due: &mut Time, shard: Option<ShardId>, sent: Option<u64>) {
        if let Some(number) = sent {
            sleep(&self.node.0.runtime, due.since(self.node.0.runtime.now())).await;
            *due = self.node.0.runtime.now().after(ACKNOWLEDGE_EVERY);
            // The end of the page repeats this.
            let _ = self.acknowledge(shard, number).await;
        }
        pending().await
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
    /// The events that have arrived before an older one, so that no retry repeats them. At most a page.
    ahead: BTreeSet<u64>,
    /// How many attempts may run now. A failure halves it, and a success adds one, so a receiver that is down
    /// gets one request per retry.
    window: usize,
}
