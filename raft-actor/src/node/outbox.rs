//! The calls that start the delivery of an outbox.

mod backlog;
mod delivery;
mod drain;
mod gate;
mod leading;
mod registry;
mod retry_after;
mod steering;
mod tracker;
mod trend;

use std::any::Any;

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

pub(super) use self::registry::Registry;
pub(super) use self::steering::{skip_events, waiting_events};
pub(crate) use self::{
    delivery::{Delivery, Outboxes},
    registry::declared_outboxes,
    tracker::Acknowledgement,
};
pub use self::{retry_after::RetryAfter, steering::ListedEvent};
use super::{FeedEvent, Node, Untyped, downcast};
use crate::{
    actors::messages::Pending,
    environment::runtime::BoxFuture,
    model::{
        error::WriteError,
        types::{ShardId, Term},
    },
    state::state_machine::{BatchStateMachine, FeedView, StateMachineError, outbox_of},
};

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
    /// any command can also submit this one, and so discard events. [`Node::deliver_outbox`] needs no such
    /// command.
    ///
    /// # Panics
    ///
    /// If the outbox has a delivery already. Each would skip the events that the other one has acknowledged.
    pub fn deliver<E, F>(
        &self,
        name: &'static str,
        acknowledgement: impl Fn(u64) -> S::Command + Send + Sync + 'static,
        send: impl Fn(FeedEvent<E>) -> F + Send + Sync + 'static,
    ) where
        E: Serialize + DeserializeOwned,
        F: Future<Output = Result<(), StateMachineError>> + Send + 'static,
    {
        let acknowledge = Box::new(move |node: &Node<S>, term, it: &Acknowledgement| {
            node.submit(term, acknowledgement(it.through))
        });
        self.start_delivery(Delivery::new(name, None, Single { acknowledge }, 1, send));
    }

    /// Starts the delivery of a named outbox. `encode` returns the command of an acknowledgement.
    pub(crate) fn deliver_named<E, F>(
        &self,
        name: &'static str,
        encode: fn(&str, u64, &[u64]) -> Bytes,
        concurrency: usize,
        send: impl Fn(FeedEvent<E>) -> F + Send + Sync + 'static,
    ) where
        E: Serialize + DeserializeOwned,
        F: Future<Output = Result<(), StateMachineError>> + Send + 'static,
    {
        let acknowledge = Box::new(move |node: &Node<S>, term, it: &Acknowledgement| {
            node.submit_encoded(term, 1, Ok(encode(name, it.through, &it.singles)))
        });
        self.start_delivery(Delivery::new(name, Some(name), Single { acknowledge }, concurrency, send));
    }

    fn start_delivery(&self, delivery: Delivery) {
        let (name, delivery) = (delivery.name, self.0.claim_outbox(delivery));
        self.0.spawn_apart(name, delivery.run(&self.cast()));
    }
}

type Acknowledge<S> = Box<
    dyn Fn(&Node<S>, Option<Term>, &Acknowledgement) -> Pending<<S as BatchStateMachine>::Output>
        + Send
        + Sync,
>;

/// The outbox of a state without shards.
struct Single<S: BatchStateMachine> {
    acknowledge: Acknowledge<S>,
}

impl<S: BatchStateMachine> Outboxes for Single<S> {
    fn feeds<'a>(
        &self,
        state: &'a dyn Any,
        name: Option<&'static str>,
    ) -> Vec<(Option<ShardId>, Option<FeedView<'a>>)> {
        vec![(None, outbox_of(downcast::<S>(state), name))]
    }

    fn acknowledge(
        &self,
        node: &Node<Untyped>,
        term: Option<Term>,
        _: Option<ShardId>,
        acknowledgement: &Acknowledgement,
    ) -> BoxFuture<'static, Result<bool, WriteError>> {
        let pending = (self.acknowledge)(&node.cast(), term, acknowledgement);
        Box::pin(async { pending.result().await.map(|_| true) })
    }
}
