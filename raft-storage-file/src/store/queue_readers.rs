//! The node's access to the feed and the outboxes between two batches.

use std::sync::Arc;

use raft_actor::{FeedView, StateMachineError};

use super::{
    database::Database,
    error::StoreError,
    queue::Head,
    table::{AnyTable, Kind},
    transaction::View,
};

type Visit<'a> = &'a mut dyn FnMut(u64, Vec<u8>) -> bool;
type ReadEvents = Box<dyn Fn(u64, Visit<'_>) -> Result<(), StateMachineError> + Send>;

#[derive(Default)]
pub(super) struct QueueReaders(Vec<QueueReader>);

struct QueueReader {
    queue: &'static dyn AnyTable,
    head: Head,
    capacity: u64,
    takes_singles: bool,
    read: ReadEvents,
}

impl QueueReaders {
    pub(super) fn of(view: &View<'_>, database: &Arc<Database>) -> Result<QueueReaders, StoreError> {
        let queues = view.schema.0.iter().filter(|table| table.identity().1.is_queue());
        queues
            .map(|queue| QueueReader::of(*queue, view, database))
            .collect::<Result<_, _>>()
            .map(QueueReaders)
    }

    /// Returns the feed, or the outbox from `OutboxTable::new`.
    pub(super) fn of_kind(&self, kind: Kind) -> Option<FeedView<'_>> {
        self.0
            .iter()
            .find(|it| it.queue.identity().1 == kind && !it.queue.is_named_outbox())
            .map(QueueReader::view)
    }

    pub(super) fn outbox(&self, name: &str) -> Option<FeedView<'_>> {
        self.0.iter().find(|it| it.queue.identity() == (name, Kind::Outbox)).map(QueueReader::view)
    }

    pub(super) fn outboxes(&self) -> Vec<FeedView<'_>> {
        self.0.iter().filter(|it| it.queue.identity().1 == Kind::Outbox).map(QueueReader::view).collect()
    }
}

impl QueueReader {
    fn of(
        queue: &'static dyn AnyTable,
        view: &View<'_>,
        database: &Arc<Database>,
    ) -> Result<QueueReader, StoreError> {
        let (name, schema, database) = (queue.identity().0, view.schema, database.clone());
        let read: ReadEvents = Box::new(move |first, visit| {
            let view = View::current(&database, schema);
            for event in view.events(name, first)? {
                let (number, value) = event?;
                if !visit(number, queue.transcode(&value)?) {
                    break;
                }
            }
            Ok(())
        });
        let capacity = view.capacities.of(name, queue.capacity().unwrap_or(1), schema);
        // A single acknowledgement removes its event, which the readers of a followed outbox would miss.
        let is_followed: bool = !queue.is_named_outbox() && schema.of_kind(Kind::Feed).is_none();
        let takes_singles: bool = view.catalog()?.version > 0 && !is_followed;
        Ok(QueueReader { queue, head: view.head(name)?, capacity, takes_singles, read })
    }

    fn view(&self) -> FeedView<'_> {
        let (Head { last, dropped, delivered, pending, .. }, (name, kind)) =
            (&self.head, self.queue.identity());
        let view = FeedView::of_stored_events(
            &self.read,
            *last,
            *dropped,
            (kind == Kind::Outbox).then_some(*delivered),
        )
        .with_backlog(*pending, self.capacity)
        .with_single_acknowledgements(self.takes_singles);
        if self.queue.is_named_outbox() { view.with_key_prefix(name) } else { view }
    }
}
