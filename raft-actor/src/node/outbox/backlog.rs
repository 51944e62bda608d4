//! Measures the backlog of an outbox on each replica.
//!
//! Events have no time, so a replica notes when it has first seen each number. After a restart, the age of
//! the waiting events therefore begins anew.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use super::{delivery::Delivery, trend::Trend};
use crate::{
    environment::runtime::{Affinity, BoxFuture, Runtime as _, sleep},
    model::{
        status::Backlog,
        types::{ShardId, Time},
    },
    node::{AnyNode as _, Consistency, Node, Untyped},
};

const MEASURE_EVERY: Duration = Duration::from_secs(1);

/// An outbox with waiting events.
struct Level {
    shard: Option<ShardId>,
    delivered: u64,
    last: u64,
    waiting: u64,
    capacity: u64,
}

/// What the earlier measurements of an outbox have found.
#[derive(Default)]
struct History {
    /// The numbers of undelivered events, and when they were first seen.
    seen: VecDeque<(u64, Time)>,
    trend: Trend,
}

type Sightings = BTreeMap<Option<ShardId>, History>;

impl Delivery {
    /// Starts to measure, and returns a future that delivers in each term that `node` leads, until it stops.
    pub(crate) fn run(self: Arc<Self>, node: &Node<Untyped>) -> BoxFuture<'static, ()> {
        node.0.outboxes.report(&self, Backlog::default());
        // `send` may block the thread of the delivery.
        let measure = Box::pin(measure(self.clone(), node.clone()));
        node.0.runtime.spawn("backlog of an outbox", Affinity::Group(node.group()), measure);
        if node.holds_back(self.name) {
            let node = node.clone();
            return Box::pin(async move { drop(node.stopped().await) });
        }
        self.while_leading(node)
    }
}

async fn measure(delivery: Arc<Delivery>, node: Node<Untyped>) {
    let mut sightings = Sightings::new();
    while !node.has_stopped() {
        let own = delivery.clone();
        let levels = node.read_any(Consistency::Local, move |state| {
            let levels = own.feeds(state).into_iter().filter_map(|(shard, feed)| {
                let (feed, delivered) = (feed.filter(|it| it.waiting > 0)?, feed?.delivered?);
                Some(Level {
                    shard,
                    delivered,
                    last: feed.last,
                    waiting: feed.waiting,
                    capacity: feed.capacity,
                })
            });
            Vec::from_iter(levels)
        });
        if let Ok(levels) = levels.await {
            node.0.outboxes.report(&delivery, backlog(&levels, &mut sightings, node.0.runtime.now()));
        }
        sleep(&node.0.runtime, MEASURE_EVERY).await;
    }
}

fn backlog(levels: &[Level], sightings: &mut Sightings, now: Time) -> Backlog {
    let (mut earlier, mut backlog) = (std::mem::take(sightings), Backlog::default());
    for level in levels {
        let History { mut seen, mut trend } = earlier.remove(&level.shard).unwrap_or_default();
        seen.drain(..seen.partition_point(|(number, _)| *number <= level.delivered));
        if seen.back().is_none_or(|(number, _)| *number < level.last) {
            seen.push_back((level.last, now));
        }
        backlog.waiting += level.waiting;
        backlog.full_percent = backlog.full_percent.max(level.waiting * 100 / level.capacity.max(1));
        backlog.age = seen.front().map_or(Duration::ZERO, |(_, first)| now.since(*first)).max(backlog.age);
        trend.record(level.waiting, level.delivered, level.capacity);
        sightings.insert(level.shard, History { seen, trend });
    }
    backlog.is_congested = sightings.values().any(|history| history.trend.is_congested());
    backlog
}
