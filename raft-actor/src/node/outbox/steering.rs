//! Lets an operator list the waiting events of a group, and skip some.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    delivery::Delivery,
    tracker::{Acknowledgement, Events, Tracker},
};
use crate::{
    codec::message_pack::command_text,
    environment::runtime::BoxFuture,
    model::{
        error::WriteError,
        status::Status,
        types::{Role, ShardId, Term},
    },
    node::{Consistency, Node, Untyped},
    state::state_machine::{FeedView, WaitingEvent, event_key},
};

/// How many events a group lists. Its shards share this number, but each lists its oldest event.
const EVENTS_MAX: usize = 100;
const FAILING_MAX: usize = 10_000;
/// How many failing events one read takes. Commands wait for it.
const READ_EVENTS: usize = 256;
const TEXT_CHARS_MAX: usize = 500;

/// An undelivered event. This is public only for the admin routes.
#[derive(Debug, PartialEq)]
#[allow(missing_docs, reason = "the type is no part of the stable API")]
pub struct ListedEvent {
    pub key: String,
    pub text: String,
    /// Why its last attempt has failed. Only the leader knows that.
    pub error: Option<String>,
    shard: Option<ShardId>,
    number: u64,
}

/// The events of a shard that a read returns: these, and then those after a number.
type Wanted = (Vec<u64>, Option<u64>);

/// Returns the oldest events, or those that fail.
pub(in crate::node) fn waiting_events(
    node: Node<Untyped>,
    outbox: String,
    only_failing: bool,
) -> BoxFuture<'static, Result<Vec<ListedEvent>, String>> {
    Box::pin(async move {
        let delivery: Arc<Delivery> = find(&node, &outbox)?;
        if only_failing {
            failing(&node, &delivery).await
        } else {
            oldest(&node, &delivery, EVENTS_MAX).await
        }
    })
}

/// Returns the keys of the events that this group has skipped. It can skip those that its leader has begun to
/// deliver, and the oldest one of each outbox.
pub(in crate::node) fn skip_events(
    node: Node<Untyped>,
    outbox: String,
    keys: Vec<String>,
) -> BoxFuture<'static, Result<Vec<String>, WriteError>> {
    Box::pin(async move {
        let rejected = |reason| WriteError::Rejected { reason };
        let (delivery, keys) = (find(&node, &outbox).map_err(rejected)?, BTreeSet::from_iter(keys));
        let oldest: Vec<ListedEvent> = oldest(&node, &delivery, 1).await.map_err(rejected)?;
        // With a term, the command counts as that of a leader task, which is never refused for overload.
        let status: Status = node.status().await;
        let term: Option<Term> = (status.role == Role::Leader).then_some(status.term);
        let (trackers, mut skipped) = (delivery.trackers(node.group()), Vec::new());
        for oldest in oldest {
            let tracker: Arc<Tracker> = trackers.get(&oldest.shard).cloned().unwrap_or_default();
            let (own, acknowledgement) = finish(&mut tracker.lock(), &oldest, &keys);
            if own.is_empty() {
                continue;
            }
            tracker.skipped.notify_one();
            let written = delivery.outboxes.acknowledge(&node, term, oldest.shard, &acknowledgement).await;
            if written != Ok(true) {
                tracker.lock().repeat(acknowledgement);
                written?;
                return Err(rejected("the shard of the event has just moved; try again".to_owned()));
            }
            for key in &own {
                tracing::warn!(node = %node.id(), outbox, key, "an operator has skipped an event");
            }
            skipped.extend(own);
        }
        Ok(skipped)
    })
}

/// Finishes the events with these keys in the outbox of `oldest`. Returns the keys that it has found.
fn finish(
    events: &mut Events,
    oldest: &ListedEvent,
    keys: &BTreeSet<String>,
) -> (Vec<String>, Acknowledgement) {
    let with_key = |number: u64| (number, events.key(oldest.shard, number));
    let mut found: Vec<(u64, String)> =
        events.unfinished().map(with_key).filter(|it| keys.contains(&it.1)).collect();
    found.iter().for_each(|(number, _)| events.finish(*number));
    // If its attempt has not begun, no earlier event is unfinished.
    if oldest.number > events.begun && keys.contains(&oldest.key) {
        events.finish_through(oldest.number);
        found.push((oldest.number, oldest.key.clone()));
    }
    let acknowledgement =
        if found.is_empty() { Acknowledgement::default() } else { events.acknowledgement() };
    (found.into_iter().map(|(_, key)| key).collect(), acknowledgement)
}

fn find(node: &Node<Untyped>, outbox: &str) -> Result<Arc<Delivery>, String> {
    let delivery = node.0.outboxes.delivery(outbox);
    delivery.ok_or_else(|| format!("node {} delivers no outbox named {outbox:.80?}", node.id()))
}

/// A state in memory still has the events that have passed an unfinished one, so the leader omits them.
async fn oldest(
    node: &Node<Untyped>,
    delivery: &Arc<Delivery>,
    count: usize,
) -> Result<Vec<ListedEvent>, String> {
    let wanted = delivery.trackers(node.group()).into_iter().map(|(shard, tracker)| {
        let events = tracker.lock();
        (shard, (events.unfinished().take(EVENTS_MAX).collect(), Some(events.begun)))
    });
    read(node, delivery, wanted.collect(), Some(0), count).await
}

async fn failing(node: &Node<Untyped>, delivery: &Arc<Delivery>) -> Result<Vec<ListedEvent>, String> {
    // A node that does not lead would list nothing.
    if node.status().await.role != Role::Leader {
        return Err(format!("group {} has no leader, so its failing events are unknown", node.group()));
    }
    let mut events: Vec<ListedEvent> = Vec::new();
    for (shard, tracker) in delivery.trackers(node.group()) {
        let numbers: Vec<u64> =
            tracker.lock().failing.keys().copied().take(FAILING_MAX - events.len()).collect();
        for numbers in numbers.chunks(READ_EVENTS) {
            let wanted = [(shard, (numbers.to_vec(), None))].into();
            events.extend(read(node, delivery, wanted, None, usize::MAX).await?);
        }
    }
    events.retain(|it| it.error.is_some());
    Ok(events)
}

/// The other shards list their events after `others`. All shards share `count`.
async fn read(
    node: &Node<Untyped>,
    delivery: &Arc<Delivery>,
    mut wanted: BTreeMap<Option<ShardId>, Wanted>,
    others: Option<u64>,
    count: usize,
) -> Result<Vec<ListedEvent>, String> {
    let own = delivery.clone();
    let read = node.read_any(Consistency::Linearizable, move |state| {
        let feeds = own.feeds(state).into_iter();
        let feeds =
            Vec::from_iter(feeds.filter_map(|(shard, it)| Some((shard, it.filter(|it| it.waiting > 0)?))));
        let (each, mut events) = ((count / feeds.len().max(1)).max(1), Vec::new());
        for (shard, feed) in feeds {
            for (number, value) in select(feed, wanted.remove(&shard).unwrap_or((Vec::new(), others)), each) {
                // An event that can't be encoded fails, so the operator needs its key.
                let text: String =
                    value.map_or_else(|reason| reason, |it| command_text(&it).unwrap_or_default());
                events.push((feed.key_prefix, shard, number, format!("{text:.TEXT_CHARS_MAX$}")));
            }
        }
        events
    });
    let events = read.await.map_err(|error| format!("cannot read the outbox: {error}"))?;
    let origin = if events.is_empty() { None } else { delivery.origin(node).await? };
    let trackers = delivery.trackers(node.group());
    let listed = |(prefix, shard, number, text)| {
        let error = trackers.get(&shard).and_then(|it| Some(it.lock().failing.get(&number)?.reason.clone()));
        ListedEvent { key: event_key(prefix, shard, number, origin), text, error, shard, number }
    };
    Ok(events.into_iter().map(listed).collect())
}

fn select(feed: FeedView<'_>, (numbers, after): Wanted, count: usize) -> Vec<WaitingEvent> {
    let mut events = Vec::from_iter(numbers.into_iter().filter_map(|it| feed.waiting_event(it)).take(count));
    let rest: usize = count - events.len();
    events.extend(
        after.filter(|_| rest > 0).and_then(|it| feed.waiting_after(it, rest).ok()).unwrap_or_default(),
    );
    events
}
