//! Waits for the changes of a shard, follows its feed, and delivers its outbox, wherever the shard is.

use std::{any::Any, collections::BTreeSet, future::pending, sync::Arc, time::Duration};

use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use serde::{Serialize, de::DeserializeOwned};

use super::ShardedNode;
use crate::{
    environment::runtime::{BoxFuture, Runtime as _, sleep, timeout},
    model::{
        error::{ReadError, WriteError},
        status::missing::Method,
        types::{LogIndex, ShardId, Term},
    },
    node::{
        Acknowledgement, AnyNode, Consistency, Delivery, FeedEvent, FeedReader, Fetch, Node, Outboxes,
        Untyped, feed::FeedHistory,
    },
    shards::{
        Sharded,
        requests::{Input, Outcome, Reply, Request, read_error},
        routing::{RETRY_MAX, Router},
        shard_of_query,
        state::{Application, GroupCommand},
    },
    state::{
        exactly_once::command::{BuiltIn, SessionCommand},
        state_machine::{FeedView, StateMachineError},
    },
};

/// How often a delivery looks for new replicas on this node.
const CHECK_EVERY: Duration = Duration::from_millis(200);

impl<S: Sharded> ShardedNode<S> {
    /// Sends a query to its shard, and again after each change of the shard, until `look` returns `Some` for
    /// an answer. Each read is linearizable, and `look` does not see every state between two of them. To stop
    /// waiting, drop the future.
    ///
    /// # Errors
    ///
    /// The same as [`ShardedNode::query`].
    pub async fn wait_for<R>(
        &self,
        query: S::Query,
        mut look: impl FnMut(S::Answer) -> Option<R>,
    ) -> Result<R, ReadError> {
        let shards = self.shard_count().await?;
        let shard = shard_of_query::<S>(&query, shards)?;
        let mut index = None;
        loop {
            // The index is older than the answer, so no change falls between them.
            index = Some(next_index(&self.0, shard, index).await?);
            let query = query.clone();
            let answer = self.query_in(shard, Consistency::Linearizable, query).await?;
            if let Some(seen) = look(answer) {
                return Ok(seen);
            }
        }
    }

    /// Follows the feed of a shard, like [`Node::follow`]. This works on every node, and while the shard
    /// moves.
    ///
    /// # Errors
    ///
    /// The same as [`ShardedNode::query`]. [`ReadError::Rejected`] if the state has no feed.
    pub async fn follow<E: Serialize + DeserializeOwned>(
        &self,
        shard: ShardId,
        after: Option<u64>,
    ) -> Result<FeedReader<E>, ReadError> {
        let fetch = fetch_from(self.0.clone(), shard);
        self.0.map_node.0.feeds.follow(self.0.runtime(), self.feed_history(), Some(shard), fetch, after).await
    }

    /// This is public only for `raft-service`.
    #[doc(hidden)]
    pub fn feed_history(&self) -> FeedHistory {
        FeedHistory::of(&self.0.map_node)
    }

    /// Delivers the outbox of each shard from the leader of its group, like [`Node::deliver`]. Call this
    /// method once on every node.
    ///
    /// Events are in order within a shard, also if it moves. Shards deliver concurrently, so `send` delays
    /// the other shards if it blocks its thread. The acknowledgement needs no routing key. Give it none, so
    /// that no client can send it.
    ///
    /// # Panics
    ///
    /// The same as [`Node::deliver`].
    pub fn deliver<E, F>(
        &self,
        name: &'static str,
        acknowledgement: impl Fn(u64) -> S::Command + Send + Sync + 'static,
        send: impl Fn(FeedEvent<E>) -> F + Send + Sync + 'static,
    ) where
        E: Serialize + DeserializeOwned,
        F: Future<Output = Result<(), StateMachineError>> + Send + 'static,
    {
        let application = self.0.application;
        let acknowledge = Box::new(move |node: &Node<Untyped>, term, shard, number| {
            let write = SessionCommand::WithoutSession(Input::new(acknowledgement(number)));
            application.submit(node, term, GroupCommand::Write(shard, write))
        });
        let outboxes = ShardOutboxes { application, acknowledge, map_node: self.0.map_node.cast() };
        start_delivery(&self.0, Delivery::new(name, None, outboxes, 1, send));
    }

    /// Does the same as [`ShardedNode::deliver`] for a named outbox, like [`Node::deliver_outbox`].
    ///
    /// # Panics
    ///
    /// The same as [`Node::deliver_outbox`].
    pub fn deliver_outbox<E, F>(
        &self,
        name: &'static str,
        send: impl Fn(FeedEvent<E>) -> F + Send + Sync + 'static,
    ) where
        E: Serialize + DeserializeOwned,
        F: Future<Output = Result<(), StateMachineError>> + Send + 'static,
    {
        self.deliver_outbox_concurrently(name, 1, send);
    }

    /// Does the same as [`Node::deliver_outbox_concurrently`] for each shard. Beyond one call of `send` each,
    /// the shards of a node share `concurrency - 1` calls. Transfers between shards need their order, so use
    /// [`ShardedNode::deliver_outbox`] for them.
    ///
    /// # Panics
    ///
    /// The same as [`Node::deliver_outbox_concurrently`].
    pub fn deliver_outbox_concurrently<E, F>(
        &self,
        name: &'static str,
        concurrency: usize,
        send: impl Fn(FeedEvent<E>) -> F + Send + Sync + 'static,
    ) where
        E: Serialize + DeserializeOwned,
        F: Future<Output = Result<(), StateMachineError>> + Send + 'static,
    {
        let outboxes = named(&self.0, name);
        start_delivery(&self.0, Delivery::new(name, Some(name), outboxes, concurrency, send));
    }
}

fn named(router: &Router, name: &'static str) -> ShardOutboxes {
    let application = router.application;
    let acknowledge = Box::new(move |node: &Node<Untyped>, term, shard, number| {
        application.submit_encoded(node, term, shard, 1, &BuiltIn::acknowledgement(name, number, &[]))
    });
    ShardOutboxes { application, acknowledge, map_node: router.map_node.cast() }
}

fn start_delivery(router: &Arc<Router>, delivery: Delivery) {
    let (name, delivery) = (delivery.name, router.map_node.0.claim_outbox(delivery));
    let spawned = router.runtime().spawn_apart(name, deliver_all(router.clone(), delivery));
    router.groups.missing().or_default(Method::SpawnApart, spawned);
}

fn fetch_from(router: Arc<Router>, shard: ShardId) -> Fetch {
    Box::new(move |after, waits| {
        let router = router.clone();
        Box::pin(async move {
            match poll(&router, shard, Request::Feed { after, waits }).await? {
                Reply::Feed(page) => page.map_err(|reason| ReadError::Rejected { reason }),
                _ => Err(ReadError::TimedOut),
            }
        })
    })
}

type Acknowledge =
    Box<dyn Fn(&Node<Untyped>, Option<Term>, ShardId, u64) -> BoxFuture<'static, Outcome> + Send + Sync>;

struct ShardOutboxes {
    application: &'static dyn Application,
    acknowledge: Acknowledge,
    map_node: Node<Untyped>,
}

impl Outboxes for ShardOutboxes {
    fn feeds<'a>(
        &self,
        state: &'a dyn Any,
        name: Option<&'static str>,
    ) -> Vec<(Option<ShardId>, Option<FeedView<'a>>)> {
        self.application.shards(state).outboxes(name)
    }

    /// If the shard has left, the group ignores the command, and the next group repeats the events.
    fn acknowledge(
        &self,
        node: &Node<Untyped>,
        term: Option<Term>,
        shard: Option<ShardId>,
        acknowledgement: &Acknowledgement,
    ) -> BoxFuture<'static, Result<bool, WriteError>> {
        let outcome =
            (self.acknowledge)(node, term, shard.expect("`feeds` names each shard"), acknowledgement.through);
        Box::pin(outcome.map(|outcome| outcome.map(|reply| matches!(reply, Reply::Output(_)))))
    }

    /// A node starts its replicas only after it has applied the map, and therefore the origin.
    fn origin_node(&self, _: &Node<Untyped>) -> Node<Untyped> {
        self.map_node.clone()
    }
}

/// Runs a delivery for each replica on this node, all in one task, until the node stops.
fn deliver_all(router: Arc<Router>, delivery: Arc<Delivery>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let (mut tasks, mut running) = (FuturesUnordered::new(), BTreeSet::new());
        while !router.map_node.has_stopped() {
            for (group, replica) in router.replicas.all() {
                if !replica.has_stopped() && running.insert(group) {
                    tasks.push(delivery.clone().run(&replica).map(move |()| group));
                }
            }
            let stopped = async {
                match tasks.next().await {
                    Some(group) => group,
                    None => pending().await,
                }
            };
            if let Some(group) = timeout(router.runtime(), CHECK_EVERY, stopped).await {
                running.remove(&group);
            }
        }
    })
}

/// Waits until the index of a shard differs from `known`.
fn next_index(
    router: &Router,
    shard: ShardId,
    known: Option<LogIndex>,
) -> BoxFuture<'_, Result<LogIndex, ReadError>> {
    Box::pin(async move {
        loop {
            match poll(router, shard, Request::Index(known)).await? {
                Reply::Index(index) if Some(index) == known => {}
                Reply::Index(index) => return Ok(index),
                _ => return Err(ReadError::TimedOut),
            }
        }
    })
}

/// Repeats a request without a reply. A waiting one is always in flight when its receiver crashes.
async fn poll(router: &Router, shard: ShardId, request: Request) -> Result<Reply, ReadError> {
    let mut deadline = None;
    loop {
        let outcome = router.send_to_shard(shard, request.clone()).await;
        let now = router.runtime().now();
        let is_late = now >= *deadline.get_or_insert(now.after(router.config.request_timeout));
        if is_late || !matches!(outcome, Err(WriteError::Unknown)) {
            return outcome.map_err(read_error);
        }
        sleep(router.runtime(), RETRY_MAX).await;
    }
}
