//! Lets an operator list the waiting events of a group, and skip one.

use std::sync::Arc;

use super::delivery::Delivery;
use crate::{
    error::WriteError,
    node::{Consistency, Node, Untyped},
    runtime::BoxFuture,
    state_machine::{Page, command_text, event_key},
    status::Status,
    types::{Role, ShardId, Term},
};

/// How many events a group lists. Its shards share this number, but each lists its oldest event.
const EVENTS_MAX: usize = 100;
const TEXT_CHARS_MAX: usize = 500;

struct Waiting {
    shard: Option<ShardId>,
    number: u64,
    key: String,
    text: String,
}

/// Returns the key and the text of the oldest events.
pub(in crate::node) fn waiting_events(
    node: Node<Untyped>,
    outbox: String,
) -> BoxFuture<'static, Result<Vec<(String, String)>, String>> {
    Box::pin(async move {
        let events = oldest(&node, find(&node, &outbox)?, EVENTS_MAX).await?;
        Ok(events.into_iter().map(|it| (it.key, it.text)).collect())
    })
}

/// Returns `false` unless the key is that of the oldest event in an outbox of this group. An acknowledgement
/// covers all earlier events, so it can skip no other one.
pub(in crate::node) fn skip_event(
    node: Node<Untyped>,
    outbox: String,
    key: String,
) -> BoxFuture<'static, Result<bool, WriteError>> {
    Box::pin(async move {
        let rejected = |reason| WriteError::Rejected { reason };
        let delivery = find(&node, &outbox).map_err(rejected)?;
        let events = oldest(&node, delivery.clone(), 1).await.map_err(rejected)?;
        let Some(&Waiting { shard, number, .. }) = events.iter().find(|it| it.key == key) else {
            return Ok(false);
        };
        // With a term, the command counts as that of a leader task, which is never refused for overload.
        let status: Status = node.status().await;
        let term: Option<Term> = (status.role == Role::Leader).then_some(status.term);
        if !delivery.outboxes.acknowledge(&node, term, shard, number).await? {
            return Err(rejected("the shard of the event has just moved; try again".to_owned()));
        }
        delivery.skipped.set((shard, number));
        tracing::warn!(node = %node.id(), outbox, key, "an operator has skipped an event");
        Ok(true)
    })
}

fn find(node: &Node<Untyped>, outbox: &str) -> Result<Arc<Delivery>, String> {
    let delivery = node.0.outboxes.delivery(outbox);
    delivery.ok_or_else(|| format!("node {} delivers no outbox named {outbox:.80?}", node.id()))
}

async fn oldest(node: &Node<Untyped>, delivery: Arc<Delivery>, count: usize) -> Result<Vec<Waiting>, String> {
    let own = delivery.clone();
    let read = node.read_any(Consistency::Linearizable, move |state| {
        let feeds = own.feeds(state).into_iter();
        let feeds =
            Vec::from_iter(feeds.filter_map(|(shard, it)| Some((shard, it.filter(|it| it.waiting > 0)?))));
        let (each, mut events) = ((count / feeds.len().max(1)).max(1), Vec::new());
        for (shard, feed) in feeds {
            let event =
                |number, text: String| (feed.key_prefix, shard, number, format!("{text:.TEXT_CHARS_MAX$}"));
            match Page::undelivered(Some(feed)) {
                Ok(page) => events.extend(
                    page.events
                        .iter()
                        .take(each)
                        .map(|(number, value)| event(*number, command_text(value).unwrap_or_default())),
                ),
                // Such an event blocks its outbox, so the operator needs its key.
                Err(reason) => events.extend(feed.first_waiting().map(|number| event(number, reason))),
            }
        }
        events
    });
    let events = read.await.map_err(|error| format!("cannot read the outbox: {error}"))?;
    let origin = if events.is_empty() { None } else { delivery.origin(node).await? };
    let waiting = |(prefix, shard, number, text)| Waiting {
        shard,
        number,
        key: event_key(prefix, shard, number, origin),
        text,
    };
    Ok(events.into_iter().map(waiting).collect())
}
