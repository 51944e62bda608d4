//! Delivers the events of the outboxes in a group, while this node leads it.

use std::{collections::BTreeSet, future::pending, pin::pin, sync::Arc};

use futures_util::{
    StreamExt,
    future::{Either, select},
    stream::FuturesUnordered,
};

use super::{
    delivery::{Delivery, Leader},
    drain::drain,
};
use crate::{
    environment::runtime::BoxFuture,
    node::{Node, Untyped},
};

impl Delivery {
    /// Returns a future that delivers in each term that `node` leads, until it stops.
    pub(super) fn while_leading(self: Arc<Self>, node: &Node<Untyped>) -> BoxFuture<'static, ()> {
        let own = node.clone();
        node.leader_loop(self.name, move |leading| {
            drain_all(Leader { delivery: self.clone(), node: own.clone(), term: leading.fence() })
        })
    }
}

/// Drains each outbox that has events, all at the same time.
async fn drain_all(leader: Leader) {
    let (mut draining, mut busy) = (FuturesUnordered::new(), BTreeSet::new());
    loop {
        let step = {
            let drained = pin!(async {
                match draining.next().await {
                    Some(shard) => shard,
                    None => pending().await,
                }
            });
            match select(drained, pin!(leader.wait_for_events(busy.clone()))).await {
                Either::Left((shard, _)) => Either::Left(shard),
                Either::Right((shards, _)) => Either::Right(shards),
            }
        };
        match step {
            Either::Left(shard) => _ = busy.remove(&shard),
            Either::Right(shards) => {
                draining.extend(shards.iter().map(|shard| drain(&leader, *shard)));
                busy.extend(shards);
            }
        }
    }
}
