//! The queues of events that a state can contain: a change feed, and an outbox.

use std::{collections::VecDeque, fmt, mem, ptr};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Encoding, Position, StateMachineError};
use crate::codec::guard::guarded;

const DEFAULT_CAPACITY: usize = 1000;

/// The limits of a [`Page`]. Commands wait while the applier encodes one.
const PAGE_EVENTS_MAX: usize = 256;
const PAGE_BYTES_MAX: usize = 256 << 10;

/// The latest events of a state machine, for readers on any node.
///
/// Make it a field of your state, push events in `apply`, and return its [view](Feed::view) from
/// [`StateMachine::change_feed`](super::StateMachine::change_feed). Then `Service::follow` or
/// [`Node::follow`](crate::Node::follow) reads it. Snapshots and backups contain it like any other field.
///
/// Each event has a number, which is the same on every node. Numbers increase, but are not consecutive: an
/// event gets the log index of its entry, or else the next free number. So a cluster that starts from a
/// backup repeats no number.
///
/// ```
/// use raft_actor::{Feed, FeedView, Position, StateMachine};
///
/// #[derive(Default, PartialEq, serde::Serialize, serde::Deserialize)]
/// struct Counter {
///     total: u64,
///     totals: Feed<u64>,
/// }
///
/// impl StateMachine for Counter {
///     type Command = u64;
///     type Output = ();
///
///     fn apply(&mut self, at: Position, amount: u64) {
///         self.total = self.total.saturating_add(amount);
///         self.totals.push(at, self.total);
///     }
///
///     fn change_feed(&self) -> Option<FeedView<'_>> {
///         Some(self.totals.view())
///     }
/// }
/// ```
// The snapshots of applications contain the names and the order of these fields.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Feed<E> {
    capacity: usize,
    /// The number of the last event that has left the queue, or 0.
    dropped: u64,
    events: VecDeque<(u64, E)>,
}

impl<E> Feed<E> {
    /// Creates a feed that keeps the latest `capacity` events, but at least one. Default: 1,000.
    ///
    /// The capacity is a part of the state, so it must be the same in every release of your program. To
    /// change it later, call [`Feed::set_capacity`] in `apply`. If you add a feed to an existing state, its
    /// `#[serde(default)]` must give the same capacity as the initial state.
    pub fn new(capacity: usize) -> Feed<E> {
        Feed { capacity: capacity.max(1), dropped: 0, events: VecDeque::new() }
    }

    /// Sets the capacity. The next push drops the events beyond it.
    pub fn set_capacity(&mut self, capacity: usize) {
        self.capacity = capacity.max(1);
    }

    /// Adds an event, and returns its number. A full feed drops its oldest event.
    pub fn push(&mut self, at: Position, event: E) -> u64 {
        while self.events.len() >= self.capacity
            && let Some((number, _)) = self.events.pop_front()
        {
            self.dropped = number;
        }
        let number = self.last_number().saturating_add(1).max(at.id.index.0);
        self.events.push_back((number, event));
        number
    }

    /// Returns the number of the latest event, or 0. Read it together with your data, and follow the feed
    /// after this number, to see every later change once.
    pub fn last_number(&self) -> u64 {
        self.events.back().map_or(self.dropped, |(number, _)| *number)
    }

    /// Returns the events, oldest first, so that `apply` can erase personal data in them. Readers that have
    /// passed an event do not see the change.
    pub fn events_mut(&mut self) -> impl Iterator<Item = &mut E> {
        self.events.iter_mut().map(|(_, event)| event)
    }

    /// Converts the events to another type. They keep their numbers.
    pub fn map<T>(self, mut convert: impl FnMut(E) -> T) -> Feed<T> {
        let events = self.events.into_iter().map(|(number, event)| (number, convert(event))).collect();
        Feed { capacity: self.capacity, dropped: self.dropped, events }
    }

    /// Returns the view for [`StateMachine::change_feed`](super::StateMachine::change_feed).
    pub fn view(&self) -> FeedView<'_>
    where
        E: Serialize,
    {
        FeedView::new(self, self.last_number(), self.dropped, None)
    }

    fn count_through(&self, number: u64) -> usize {
        self.events.partition_point(|(it, _)| *it <= number)
    }
}

impl<E> Default for Feed<E> {
    fn default() -> Feed<E> {
        Feed::new(DEFAULT_CAPACITY)
    }
}

/// A [`Feed`] that keeps each event until `Service::deliver_outbox` or
/// [`Node::deliver_outbox`](crate::Node::deliver_outbox) has delivered it. Readers can follow it like any
/// feed. [`outbox!`](crate::outbox) gives it a name, and has an example.
// The snapshots of applications contain the names and the order of these fields.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Outbox<E> {
    feed: Feed<E>,
    delivered: u64,
}

/// An [`Outbox`] has no room for an event. Refuse the command, so that its client can retry later.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, thiserror::Error)]
#[error("the outbox is full, because its events are not delivered yet; try again later")]
#[non_exhaustive]
pub struct OutboxFull;

impl<E> Outbox<E> {
    /// Creates an outbox for `capacity` events. The rules of [`Feed::new`] apply.
    pub fn new(capacity: usize) -> Outbox<E> {
        Outbox { feed: Feed::new(capacity), delivered: 0 }
    }

    /// Sets the capacity. A lower one drops no undelivered event.
    pub fn set_capacity(&mut self, capacity: usize) {
        self.feed.set_capacity(capacity);
    }

    /// Adds an event, and returns its number. Call this before you change the rest of the state.
    ///
    /// # Errors
    ///
    /// The outbox has no [room](Outbox::room), and is unchanged.
    pub fn push(&mut self, at: Position, event: E) -> Result<u64, OutboxFull> {
        if self.room() == 0 { Err(OutboxFull) } else { Ok(self.feed.push(at, event)) }
    }

    /// Returns how many more events fit.
    pub fn room(&self) -> usize {
        self.feed.capacity.saturating_sub(self.waiting())
    }

    fn waiting(&self) -> usize {
        self.feed.events.len() - self.feed.count_through(self.delivered)
    }

    /// Records that the events through `number` are delivered. Call this when you apply the command that you
    /// have passed to [`Node::deliver`](crate::Node::deliver).
    pub fn acknowledge(&mut self, number: u64) {
        self.delivered = self.delivered.max(number.min(self.feed.last_number()));
    }

    /// Returns the feed, which also has delivered events until new ones need their room.
    pub fn feed(&self) -> &Feed<E> {
        &self.feed
    }

    /// Does the same as [`Feed::events_mut`], for the delivered events and the waiting ones.
    pub fn events_mut(&mut self) -> impl Iterator<Item = &mut E> {
        self.feed.events_mut()
    }

    /// Does the same as [`Feed::map`]. The waiting events keep waiting.
    pub fn map<T>(self, convert: impl FnMut(E) -> T) -> Outbox<T> {
        Outbox { feed: self.feed.map(convert), delivered: self.delivered }
    }

    /// Returns the view for [`StateMachine::outbox_view`](super::StateMachine::outbox_view) or `change_feed`.
    pub fn view(&self) -> FeedView<'_>
    where
        E: Serialize,
    {
        FeedView { delivered: Some(self.delivered), ..self.feed.view() }
            .with_backlog(self.waiting() as u64, self.feed.capacity as u64)
    }
}

impl<E> Default for Outbox<E> {
    fn default() -> Outbox<E> {
        Outbox::new(DEFAULT_CAPACITY)
    }
}

/// The number of an undelivered event, and its encoding, or why it has none.
pub(crate) type WaitingEvent = (u64, Result<Bytes, String>);

pub(crate) const NO_OUTBOX: &str =
    "the state has no outbox; return the view of an `Outbox` from `outbox_view`";

/// The access of a node to a [`Feed`] or an [`Outbox`] with any type of events.
#[derive(Clone, Copy)]
pub struct FeedView<'a> {
    queue: &'a dyn Queue,
    pub(crate) last: u64,
    dropped: u64,
    /// `None` unless this is an outbox.
    pub(crate) delivered: Option<u64>,
    pub(crate) waiting: u64,
    pub(crate) capacity: u64,
    /// Whether an acknowledgement can name single events.
    pub(crate) takes_singles: bool,
    /// The name with which the idempotency keys of the events begin.
    pub(crate) key_prefix: Option<&'static str>,
}

impl<'a> FeedView<'a> {
    /// Returns the view of a queue in the store of `raft-service`. `read` visits the encoded events from a
    /// number on, until the visitor returns `false`.
    #[doc(hidden)]
    pub fn of_stored_events<F>(read: &'a F, last: u64, dropped: u64, delivered: Option<u64>) -> FeedView<'a>
    where
        F: Fn(u64, &mut dyn FnMut(u64, Vec<u8>) -> bool) -> Result<(), StateMachineError>,
    {
        FeedView::new(read, last, dropped, delivered)
    }

    fn new(queue: &'a dyn Queue, last: u64, dropped: u64, delivered: Option<u64>) -> FeedView<'a> {
        FeedView {
            queue,
            last,
            dropped,
            delivered,
            waiting: 0,
            capacity: 1,
            takes_singles: false,
            key_prefix: None,
        }
    }

    /// Sets the number of undelivered events. This and the next two methods are public only for
    /// `raft-service`.
    #[doc(hidden)]
    pub fn with_backlog(self, waiting: u64, capacity: u64) -> FeedView<'a> {
        FeedView { waiting, capacity, ..self }
    }

    #[doc(hidden)]
    pub fn with_key_prefix(self, name: &'static str) -> FeedView<'a> {
        FeedView { key_prefix: Some(name), ..self }
    }

    #[doc(hidden)]
    pub fn with_single_acknowledgements(self, takes_singles: bool) -> FeedView<'a> {
        FeedView { takes_singles, ..self }
    }

    /// Returns up to `count` undelivered events after a number, but at most a page.
    pub(crate) fn waiting_after(self, number: u64, count: usize) -> Result<Vec<WaitingEvent>, String> {
        let number: u64 = number.max(self.delivered.unwrap_or(0));
        match Page::after(self, number, count) {
            Ok(page) => Ok(page.events.into_iter().map(|(number, value)| (number, Ok(value))).collect()),
            Err(reason) => match self.queue.first_after(number) {
                Some(first) => Ok(vec![(first, Err(reason))]),
                None => Err(reason),
            },
        }
    }

    /// Returns the event with this number, unless it is delivered.
    pub(crate) fn waiting_event(self, number: u64) -> Option<WaitingEvent> {
        let first = self.waiting_after(number.saturating_sub(1), 1).map(|mut events| events.pop());
        first.unwrap_or_else(|reason| Some((number, Err(reason)))).filter(|(it, _)| *it == number)
    }

    pub(crate) fn is_same_queue(self, other: FeedView<'_>) -> bool {
        ptr::addr_eq(self.queue, other.queue)
    }

    pub(crate) fn is_outbox(self) -> bool {
        self.delivered.is_some()
    }

    pub(crate) fn misplaced_event(self) -> Option<u64> {
        self.queue.misplaced_event()
    }
}

trait Queue {
    fn contains(&self, number: u64) -> bool;
    fn encode_after(&self, number: u64, count: usize) -> Result<Vec<(u64, Bytes)>, StateMachineError>;

    /// A table knows no number of an event that it can't decode.
    fn first_after(&self, _: u64) -> Option<u64> {
        None
    }

    /// Returns the first number that does not increase. A table sorts its events itself.
    fn misplaced_event(&self) -> Option<u64> {
        None
    }
}

impl<E: Serialize> Queue for Feed<E> {
    fn first_after(&self, number: u64) -> Option<u64> {
        self.events.get(self.count_through(number)).map(|(number, _)| *number)
    }

    fn misplaced_event(&self) -> Option<u64> {
        let mut previous = self.dropped;
        self.events.iter().map(|(number, _)| *number).find(|it| *it <= mem::replace(&mut previous, *it))
    }

    fn contains(&self, number: u64) -> bool {
        self.events.binary_search_by_key(&number, |(it, _)| *it).is_ok()
    }

    fn encode_after(&self, number: u64, count: usize) -> Result<Vec<(u64, Bytes)>, StateMachineError> {
        let (mut encoded, mut size) = (Vec::new(), 0);
        for (number, event) in self.events.range(self.count_through(number)..).take(count) {
            let bytes = match Encoding::MessagePack.encode(event) {
                // The next page reports the error.
                Err(_) if !encoded.is_empty() => break,
                bytes => bytes?,
            };
            size += bytes.len();
            if size > PAGE_BYTES_MAX && !encoded.is_empty() {
                break;
            }
            encoded.push((*number, bytes));
        }
        Ok(encoded)
    }
}

impl<F: Fn(u64, &mut dyn FnMut(u64, Vec<u8>) -> bool) -> Result<(), StateMachineError>> Queue for F {
    fn contains(&self, number: u64) -> bool {
        let mut first = None;
        let read = self(number, &mut |number, _| {
            first = Some(number);
            false
        });
        // An error must not move a reader to the end. `encode_after` reports it.
        read.is_err() || first == Some(number)
    }

    fn encode_after(&self, number: u64, count: usize) -> Result<Vec<(u64, Bytes)>, StateMachineError> {
        let (mut encoded, mut size) = (Vec::new(), 0);
        let read = self(number.saturating_add(1), &mut |number, bytes| {
            size += bytes.len();
            if size <= PAGE_BYTES_MAX || encoded.is_empty() {
                encoded.push((number, bytes.into()));
            }
            size < PAGE_BYTES_MAX && encoded.len() < count
        });
        // The reader gets the events before an error first.
        if encoded.is_empty() { read.map(|()| encoded) } else { Ok(encoded) }
    }
}

/// The events that directly follow the number `after`, as MessagePack.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Page {
    pub(crate) after: u64,
    pub(crate) events: Vec<(u64, Bytes)>,
}

impl Page {
    /// Returns the page of a reader. It begins at the end of the feed without a number, and for a number that
    /// the feed does not know: a reader has fallen behind, or has seen events that a restore has discarded.
    pub(crate) fn of(
        feed: Option<FeedView<'_>>,
        after: Option<u64>,
        with_events: bool,
    ) -> Result<Page, String> {
        let feed = feed.ok_or("the state has no change feed; implement `change_feed`")?;
        let known = after.filter(|after| *after == feed.dropped || feed.queue.contains(*after));
        let after = known.unwrap_or(feed.last);
        if with_events {
            Page::after(feed, after, usize::MAX)
        } else {
            Ok(Page { after, events: Vec::new() })
        }
    }

    /// Returns the first undelivered events of an outbox.
    pub(crate) fn undelivered(feed: Option<FeedView<'_>>) -> Result<Page, String> {
        match feed {
            Some(feed @ FeedView { delivered: Some(delivered), .. }) => {
                Page::after(feed, delivered, usize::MAX)
            }
            _ => Err(NO_OUTBOX.to_owned()),
        }
    }

    fn after(feed: FeedView<'_>, after: u64, count: usize) -> Result<Page, String> {
        match guarded(|| feed.queue.encode_after(after, count.min(PAGE_EVENTS_MAX))) {
            Ok(events) => Ok(Page { after, events }),
            Err(reason) => Err(format!("cannot encode an event after number {after}: {reason}")),
        }
    }
}

impl fmt::Debug for FeedView<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FeedView({} to {})", self.dropped, self.last)
    }
}
