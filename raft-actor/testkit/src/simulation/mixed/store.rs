//! A node of any type. That of a store comes from a crate that this one can't import.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use super::counters::Query;
use crate::{simulator::take_time, stored::SimulatedStore};
use raft_actor::{
    BatchStateMachine, Consistency, Node, Queries, Sessions, WriteError,
    internal::{AnswerInView, KeyRefusal, KeyedRequest},
    sessions::{SessionCommand, SessionOutput},
};

/// Increments a counter, passes the padding to [`panic_on_poison`](super::panic_on_poison) and
/// [`work_for`](super::work_for), and returns the count. A query returns the count of its key. The seeds with
/// keys also need [two outboxes](super::has_events).
pub trait CountingStore:
    SimulatedStore<Command = (u8, Bytes), Output = i64> + Queries<Query = u8, Answer = i64>
{
}

impl<M> CountingStore for M where
    M: SimulatedStore<Command = (u8, Bytes), Output = i64> + Queries<Query = u8, Answer = i64>
{
}

#[async_trait]
pub(super) trait StoredNode: Send + Sync {
    async fn increment(&self, command: (u8, Bytes)) -> Result<i64, WriteError>;
    /// The read takes `time`.
    async fn count(&self, level: Consistency, query: Query, time: Duration) -> Option<i64>;
    async fn increment_once(
        &self,
        _: KeyedRequest,
        _: (u8, Bytes),
    ) -> Result<Result<i64, KeyRefusal>, WriteError> {
        unreachable!("only a node with sessions has keys")
    }
}

#[async_trait]
impl<M: CountingStore> StoredNode for Node<M> {
    async fn increment(&self, command: (u8, Bytes)) -> Result<i64, WriteError> {
        self.write(command).await
    }

    async fn count(&self, level: Consistency, query: Query, time: Duration) -> Option<i64> {
        count(self, (|store, query| store.answer(query.key), M::ANSWER_IN_VIEW), level, query, time).await
    }
}

/// The functions that read a state machine, and its view if it has one.
pub(super) type Answers<M> = (fn(&M, Query) -> i64, Option<AnswerInView<u8, i64>>);

async fn count<M: BatchStateMachine>(
    node: &Node<M>,
    (answer, in_view): Answers<M>,
    level: Consistency,
    query: Query,
    time: Duration,
) -> Option<i64> {
    let read = node.read_beside(level, "count", move |seen, now| {
        take_time(time);
        match seen.downcast_ref::<M>() {
            Some(state) => answer(state, query),
            None => in_view.expect("only a store has views")(seen, now, query.key),
        }
    });
    read.await.ok()
}

pub(super) struct WithKeys<M: BatchStateMachine>(
    pub(super) Node<Sessions<M>>,
    pub(super) Answers<Sessions<M>>,
);

#[async_trait]
impl<M: BatchStateMachine<Command = (u8, Bytes), Output = i64>> StoredNode for WithKeys<M> {
    async fn increment(&self, command: (u8, Bytes)) -> Result<i64, WriteError> {
        match self.0.write(SessionCommand::WithoutSession(command)).await? {
            SessionOutput::Output(count) => Ok(count),
            other => unreachable!("a write without a session gets {other:?}"),
        }
    }

    async fn count(&self, level: Consistency, query: Query, time: Duration) -> Option<i64> {
        count(&self.0, self.1, level, query, time).await
    }

    async fn increment_once(
        &self,
        request: KeyedRequest,
        command: (u8, Bytes),
    ) -> Result<Result<i64, KeyRefusal>, WriteError> {
        self.0.write_keyed(request, command).await
    }
}
