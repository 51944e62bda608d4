//! A node whose counters are in a store. Its type comes from a crate that this one can't import.

use async_trait::async_trait;
use bytes::Bytes;

use crate::stored::SimulatedStore;
use raft_actor::{Consistency, Node, Queries, WriteError};

/// Increments a counter, calls [`panic_on_poison`](super::panic_on_poison) with the padding, and returns the
/// count. A query returns the count of its key.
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
    async fn count(&self, level: Consistency, key: u8) -> Option<i64>;
}

#[async_trait]
impl<M: CountingStore> StoredNode for Node<M> {
    async fn increment(&self, command: (u8, Bytes)) -> Result<i64, WriteError> {
        self.write(command).await
    }

    async fn count(&self, level: Consistency, key: u8) -> Option<i64> {
        self.read_with(level, move |store| store.answer(key)).await.ok()
    }
}
