//! The feed and the outbox, with one row per event.

use std::{marker::PhantomData, sync::Arc};

use raft_actor::{
    OutboxFull, Position, StateMachineError,
    internal::{offline::Recode, outbox_name},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    error::StoreError,
    key::{Shape, after, row_key},
    table::{Declared, Kind, Queue, Table},
    transaction::{Transaction, View},
};
use crate::store_format::Row;

/// After its capacity has shrunk, a queue drops this many events for each new one, so that every entry fits.
const DROPPED_MAX: u64 = 100;

/// The row of a queue that has the empty key. Snapshots contain the names of the fields.
#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Head {
    /// The numbers of the latest event, of the last one that has left, and of the last acknowledged one.
    pub(super) last: u64,
    pub(super) dropped: u64,
    pub(super) delivered: u64,
    /// How many events the queue has, and how many of them await their delivery.
    pub(super) length: u64,
    pub(super) pending: u64,
}

/// A [`Feed`](raft_actor::Feed) on disk, which `Service::follow` reads.
///
/// ```
/// # use {raft_actor::*, raft_storage_file::store::{self, *}};
/// store::tables! { const SALES: FeedTable<String> = FeedTable::new("sales", 10_000); }
///
/// fn announce(tables: &mut Transaction, at: Position, item: String) -> StoreResult<u64> {
///     tables.publish(SALES, at, &item)
/// }
/// ```
#[derive(Debug)]
pub struct FeedTable<E> {
    name: &'static str,
    capacity: u64,
    event: PhantomData<fn() -> E>,
}

impl<E> Copy for FeedTable<E> {}

impl<E> Clone for FeedTable<E> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<E> FeedTable<E> {
    /// Declares a feed that keeps the latest `capacity` events, but at least one.
    ///
    /// The store keeps the capacity that it has first seen. To change it, call [`Transaction::set_capacity`].
    /// Until that call, each new [version](Position::version) stores the declared capacity again.
    pub const fn new(name: &'static str, capacity: u64) -> FeedTable<E> {
        FeedTable { name, capacity: if capacity == 0 { 1 } else { capacity }, event: PhantomData }
    }

    fn events(&self) -> Table<u64, E> {
        Table::new(self.name)
    }
}

/// An [`Outbox`](raft_actor::Outbox) on disk, which `Service::deliver_outbox` delivers by its name.
///
/// ```
/// # use {raft_actor::*, raft_storage_file::store::{self, *}};
/// store::tables! { const MAILS: OutboxTable<String> = OutboxTable::named("mails", 100_000); }
///
/// fn confirm(tables: &mut Transaction, at: Position, text: String) -> StoreResult<()> {
///     // With a full outbox, the second `?` undoes the command, and its client gets 503.
///     tables.enqueue(MAILS, at, &text)??;
///     Ok(())
/// }
/// ```
#[derive(Debug)]
pub struct OutboxTable<E>(FeedTable<E>, IsNamed);

type IsNamed = bool;

impl<E> Copy for OutboxTable<E> {}

impl<E> Clone for OutboxTable<E> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<E> OutboxTable<E> {
    /// Declares one of any number of outboxes, for `capacity` events. The rules of [`FeedTable::new`] apply.
    /// The idempotency keys of its events begin with the name, which needs ASCII letters, digits, `_` or `-`.
    pub const fn named(name: &'static str, capacity: u64) -> OutboxTable<E> {
        OutboxTable(FeedTable::new(outbox_name(name), capacity), true)
    }

    /// Declares the one outbox whose keys lack the name. `Service::deliver` can also deliver it, and readers
    /// follow it if the store has no [`FeedTable`].
    pub const fn new(name: &'static str, capacity: u64) -> OutboxTable<E> {
        OutboxTable(FeedTable::new(name, capacity), false)
    }
}

impl<E: PartialEq + Serialize + DeserializeOwned> Queue for FeedTable<E> {
    type Event = E;
}

impl<E: PartialEq + Serialize + DeserializeOwned> Queue for OutboxTable<E> {
    type Event = E;
}

pub(super) fn head_of(queue: &'static str) -> Table<(), Head> {
    Table::new(queue)
}

impl View<'_> {
    /// Returns the number of the latest event in a [`FeedTable`] or an [`OutboxTable`], or 0. See
    /// [`Feed::last_number`](raft_actor::Feed::last_number).
    pub fn last_event_number(&self, queue: impl Queue) -> Result<u64, StoreError> {
        Ok(self.head(queue.identity().0)?.last)
    }

    /// Returns how many more events fit into the outbox.
    pub fn room<E>(&self, outbox: OutboxTable<E>) -> Result<u64, StoreError> {
        Ok(self.capacity(outbox.0).saturating_sub(self.head(outbox.0.name)?.pending))
    }

    fn capacity<E>(&self, queue: FeedTable<E>) -> u64 {
        self.capacities.of(queue.name, queue.capacity, self.schema)
    }

    /// Returns the numbers of the events from `first` on. A build need not decode an event to remove it.
    pub(super) fn numbers(
        &self,
        queue: &str,
        first: u64,
    ) -> Result<impl Iterator<Item = Result<u64, StoreError>>, StoreError> {
        Ok(self.events(queue, first)?.map(|event| Ok(event?.0)))
    }

    pub(super) fn events(
        &self,
        queue: &str,
        first: u64,
    ) -> Result<impl Iterator<Item = Result<(u64, Vec<u8>), StoreError>>, StoreError> {
        let numbered = move |(key, value): Row| match key.last_chunk() {
            Some(number) => Ok((u64::from_be_bytes(*number), value)),
            None => self.noted(Err(StoreError::undecodable(queue, "an event has no number"))),
        };
        let rows = self.raw_scan(&row_key(queue, &first), Some(&after(row_key(queue, &()))))?;
        Ok(rows.map(move |row| row.and_then(numbered)))
    }

    pub(super) fn head(&self, queue: &'static str) -> Result<Head, StoreError> {
        Ok(self.get(head_of(queue), &())?.unwrap_or_default())
    }
}

impl Transaction<'_> {
    /// Adds an event to the feed, and returns its number. A full feed drops its oldest event.
    pub fn publish<E: PartialEq + Serialize + DeserializeOwned>(
        &mut self,
        feed: FeedTable<E>,
        at: Position,
        event: &E,
    ) -> Result<u64, StoreError> {
        self.push(self.head(feed.name)?, feed, at, event)
    }

    /// Adds an event to the outbox, and returns its number, unless the outbox is full. Pass that on with
    /// `??`.
    pub fn enqueue<E: PartialEq + Serialize + DeserializeOwned>(
        &mut self,
        outbox: OutboxTable<E>,
        at: Position,
        event: &E,
    ) -> Result<Result<u64, OutboxFull>, StoreError> {
        let head = self.head(outbox.0.name)?;
        if head.pending >= self.settle_capacity(outbox.0) {
            return Ok(Err(OutboxFull::default()));
        }
        self.push(Head { pending: head.pending + 1, ..head }, outbox.0, at, event).map(Ok)
    }

    /// Records that the events through `number` are delivered. Call this when you apply the command that you
    /// have passed to `Service::deliver`.
    pub fn acknowledge<E: Serialize + DeserializeOwned>(
        &mut self,
        outbox: OutboxTable<E>,
        number: u64,
    ) -> Result<(), StoreError> {
        self.acknowledge_in(outbox.0.name, number, &[])
    }

    pub(super) fn acknowledge_named(
        &mut self,
        name: &str,
        number: u64,
        singles: &[u64],
    ) -> Result<(), StoreError> {
        let outbox = self.schema.outboxes().map(|it| it.identity().0).find(|it| *it == name);
        outbox.map_or(Ok(()), |name| self.acknowledge_in(name, number, singles))
    }

    /// The `singles` have passed an undelivered event, and lose their rows. So each row after `delivered`
    /// still waits, and the oldest row of an outbox with room is a delivered one.
    fn acknowledge_in(&mut self, name: &'static str, number: u64, singles: &[u64]) -> Result<(), StoreError> {
        let mut head = self.head(name)?;
        let delivered = head.delivered;
        for event in self.numbers(name, delivered)? {
            match event? {
                event if event > number => break,
                event if event > delivered => {
                    (head.delivered, head.pending) = (event, head.pending.saturating_sub(1))
                }
                _ => {}
            }
        }
        for single in singles.iter().filter(|it| **it > head.delivered) {
            let count: u64 = self.set(&row_key(name, single), None)?.into();
            (head.length, head.pending) = (head.length - count, head.pending - count);
        }
        self.insert(head_of(name), &(), &head)
    }

    /// Sets the capacity of a [`FeedTable`] or an [`OutboxTable`], to at least one. Each new event drops up
    /// to 100 of those beyond it, but never an undelivered one.
    pub fn set_capacity(&mut self, queue: impl Queue, capacity: u64) -> Result<(), StoreError> {
        // This fails for a queue that is not in `TABLES`.
        self.head(queue.identity().0)?;
        self.view.capacities = Arc::new(self.capacities.with(queue.identity().0, capacity.max(1)));
        Ok(())
    }

    /// Returns the capacity for a new event.
    fn settle_capacity<E>(&mut self, queue: FeedTable<E>) -> u64 {
        if let Some(changed) = self.capacities.after_event(queue.name, queue.capacity, self.schema) {
            self.view.capacities = Arc::new(changed);
        }
        self.capacity(queue)
    }

    fn push<E: PartialEq + Serialize + DeserializeOwned>(
        &mut self,
        mut head: Head,
        queue: FeedTable<E>,
        at: Position,
        event: &E,
    ) -> Result<u64, StoreError> {
        let capacity = self.settle_capacity(queue);
        for _ in 0..if self.is_plain() { u64::MAX } else { DROPPED_MAX } {
            if head.length < capacity {
                break;
            }
            // In a run, a scan from 0 would meet the events that earlier commands have dropped.
            let first: u64 = if self.is_plain() { 0 } else { head.dropped.saturating_add(1) };
            let Some(oldest) = self.numbers(queue.name, first)?.next() else { break };
            (head.dropped, head.length) = (oldest?, head.length - 1);
            self.remove(queue.events(), &head.dropped)?;
        }
        (head.last, head.length) = (head.last.saturating_add(1).max(at.id.index.0), head.length + 1);
        self.insert(queue.events(), &head.last, event)?;
        self.insert(head_of(queue.name), &(), &head)?;
        Ok(head.last)
    }
}

impl<E: PartialEq + Serialize + DeserializeOwned> Declared for FeedTable<E> {
    fn identity(&self) -> (&'static str, Kind) {
        (self.name, Kind::Feed)
    }

    fn capacity(&self) -> Option<u64> {
        Some(self.capacity)
    }

    fn hash_row(&self, key: &[u8], value: &[u8]) -> Result<u64, StateMachineError> {
        match key {
            [] => head_of(self.name).hash_row(key, value),
            _ => self.events().hash_row(key, value),
        }
    }

    fn transcode(&self, value: &[u8]) -> Result<Vec<u8>, StateMachineError> {
        self.events().transcode(value)
    }

    fn fields(&self) -> Option<&'static [&'static str]> {
        self.events().fields()
    }

    fn types(&self) -> (Shape, Recode) {
        self.events().types()
    }
}

impl<E: PartialEq + Serialize + DeserializeOwned> Declared for OutboxTable<E> {
    fn identity(&self) -> (&'static str, Kind) {
        (self.0.name, Kind::Outbox)
    }

    fn capacity(&self) -> Option<u64> {
        self.0.capacity()
    }

    fn is_named_outbox(&self) -> bool {
        self.1
    }

    fn hash_row(&self, key: &[u8], value: &[u8]) -> Result<u64, StateMachineError> {
        self.0.hash_row(key, value)
    }

    fn transcode(&self, value: &[u8]) -> Result<Vec<u8>, StateMachineError> {
        self.0.transcode(value)
    }

    fn fields(&self) -> Option<&'static [&'static str]> {
        self.0.fields()
    }

    fn types(&self) -> (Shape, Recode) {
        self.0.types()
    }
}
