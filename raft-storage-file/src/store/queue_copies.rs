//! Changes a whole feed or outbox, and moves one between the store and a state in memory.

use raft_actor::{Encoding, Feed, Outbox};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    error::StoreError,
    key::row_key,
    queue::{FeedTable, Head, OutboxTable, head_of},
    table::{Kind, Queue, Table},
    transaction::{Transaction, View},
};

/// The fields of a [`Feed`] and an [`Outbox`]. Snapshots contain them, so they never change.
#[derive(Serialize, Deserialize)]
struct FeedFields<E> {
    capacity: u64,
    dropped: u64,
    events: Vec<(u64, E)>,
}

#[derive(Serialize, Deserialize)]
struct OutboxFields<E> {
    feed: FeedFields<E>,
    delivered: u64,
}

fn cast<T: Serialize + DeserializeOwned>(value: &impl Serialize) -> Result<T, StoreError> {
    let cast = Encoding::encode_row_value(value).and_then(|bytes| Encoding::decode_row_value(&bytes));
    cast.map_err(|cause| StoreError::new(format!("cannot copy the events: {cause}")))
}

fn events_of<Q: Queue>(queue: &Q) -> Table<u64, Q::Event> {
    Table::new(queue.identity().0)
}

impl View<'_> {
    /// Returns a copy of the feed, for a `Conversion`.
    pub fn feed<E: PartialEq + Serialize + DeserializeOwned>(
        &self,
        feed: FeedTable<E>,
    ) -> Result<Feed<E>, StoreError> {
        self.noted(cast(&self.fields(&feed)?.feed))
    }

    /// Returns a copy of the outbox, for a `Conversion`.
    pub fn outbox<E: PartialEq + Serialize + DeserializeOwned>(
        &self,
        outbox: OutboxTable<E>,
    ) -> Result<Outbox<E>, StoreError> {
        self.noted(cast(&self.fields(&outbox)?))
    }

    fn fields<Q: Queue>(&self, queue: &Q) -> Result<OutboxFields<Q::Event>, StoreError> {
        let (name, declared) = (queue.identity().0, queue.capacity().unwrap_or(1));
        let (Head { dropped, delivered, .. }, capacity) =
            (self.head(name)?, self.capacities.of(name, declared, self.schema));
        let events = self.range(events_of(queue), 0..)?.collect::<Result<_, _>>()?;
        Ok(OutboxFields { feed: FeedFields { capacity, dropped, events }, delivered })
    }
}

impl Transaction<'_> {
    /// Passes each event of a [`FeedTable`] or an [`OutboxTable`] to `change`, and stores the result. Use it
    /// to erase personal data. Readers that have passed an event do not see the change.
    pub fn update_events<Q: Queue>(
        &mut self,
        queue: Q,
        mut change: impl FnMut(&mut Q::Event),
    ) -> Result<(), StoreError> {
        let (events, encoded) = (events_of(&queue), |it: &Q::Event| Encoding::encode_row_value(it).ok());
        self.head(events.name)?;
        let numbers: Vec<u64> = self.numbers(events.name, 0)?.collect::<Result<_, _>>()?;
        for number in numbers {
            let Some(mut event) = self.get(events, &number)? else { continue };
            let before = encoded(&event);
            change(&mut event);
            if encoded(&event) != before {
                self.insert(events, &number, &event)?;
            }
        }
        Ok(())
    }

    /// Replaces the events of `table` with those of `feed`, for a `Conversion`. They keep their numbers,
    /// and the table keeps its capacity.
    pub fn insert_feed<E: PartialEq + Serialize + DeserializeOwned>(
        &mut self,
        table: FeedTable<E>,
        feed: &Feed<E>,
    ) -> Result<(), StoreError> {
        self.replace_events(&table, OutboxFields { feed: self.noted(cast(feed))?, delivered: 0 })
    }

    /// Does the same as [`Transaction::insert_feed`] for an outbox. The waiting events keep waiting.
    pub fn insert_outbox<E: PartialEq + Serialize + DeserializeOwned>(
        &mut self,
        table: OutboxTable<E>,
        outbox: &Outbox<E>,
    ) -> Result<(), StoreError> {
        self.replace_events(&table, self.noted(cast(outbox))?)
    }

    fn replace_events<Q: Queue>(
        &mut self,
        queue: &Q,
        fields: OutboxFields<Q::Event>,
    ) -> Result<(), StoreError> {
        let (OutboxFields { feed, delivered }, (name, kind)) = (fields, queue.identity());
        let numbers: Vec<u64> = self.numbers(name, 0)?.collect::<Result<_, _>>()?;
        for number in numbers {
            self.set(&row_key(name, &number), None)?;
        }
        feed.events.iter().try_for_each(|(number, event)| self.insert(events_of(queue), number, event))?;
        self.count_events(name, kind, (feed.dropped, delivered))
    }

    /// Writes the head that suits the events of a queue.
    pub(super) fn count_events(
        &mut self,
        name: &'static str,
        kind: Kind,
        (dropped, delivered): (u64, u64),
    ) -> Result<(), StoreError> {
        let mut head = Head { last: dropped.max(delivered), dropped, delivered, ..Head::default() };
        for number in self.numbers(name, 0)? {
            let number = number?;
            (head.last, head.length) = (head.last.max(number), head.length + 1);
            head.pending += u64::from(kind == Kind::Outbox && number > delivered);
        }
        self.insert(head_of(name), &(), &head)
    }
}
