//! Mailboxes: queues with many senders and one reader, which takes messages in batches.

use std::{
    collections::VecDeque,
    fmt,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use parking_lot::{Mutex, MutexGuard};

/// The maximum number of messages per batch. The limit keeps a busy actor from blocking the other actors of
/// its thread.
pub const BATCH_MAX: usize = 4096;

/// The address of an actor. Clones send to the same mailbox. Messages from one sender arrive in order.
pub struct Addr<M>(Arc<Mutex<Queue<M>>>);

struct Queue<M> {
    messages: VecDeque<M>,
    capacity: usize,
    reader: Option<Waker>,
    closed: bool,
}

/// Why a mailbox did not accept a message. The error contains the message.
#[derive(Debug, PartialEq, Eq)]
pub enum SendError<M> {
    /// The mailbox has reached its capacity.
    Full(M),
    /// The actor has stopped.
    Closed(M),
}

impl<M> Addr<M> {
    /// Creates a mailbox. [`Addr::try_send`] fails while the mailbox contains `capacity` messages or more.
    pub fn new(capacity: usize) -> Addr<M> {
        let messages = VecDeque::new();
        Addr(Arc::new(Mutex::new(Queue { messages, capacity, reader: None, closed: false })))
    }

    /// Sends a message if there is room in the mailbox. Use this for new requests.
    pub fn try_send(&self, message: M) -> Result<(), SendError<M>> {
        self.push(message, true)
    }

    /// Sends a message even if the mailbox is full. Use this for replies that the receiver waits for, and for
    /// messages that have another limit, such as permits.
    ///
    /// If the actor has stopped, the message is dropped, and so are the reply channels in it.
    pub fn send(&self, message: M) {
        drop(self.send_or_return(message));
    }

    /// Like [`Addr::send`], but returns the message if the actor has stopped.
    pub(crate) fn send_or_return(&self, message: M) -> Result<(), M> {
        self.push(message, false).map_err(|(SendError::Full(message) | SendError::Closed(message))| message)
    }

    #[inline(always)]
    fn push(&self, message: M, is_bounded: bool) -> Result<(), SendError<M>> {
        let reader = {
            let mut queue = self.0.lock();
            if queue.closed {
                return Err(SendError::Closed(message));
            }
            if is_bounded && queue.messages.len() >= queue.capacity {
                return Err(SendError::Full(message));
            }
            queue.messages.push_back(message);
            queue.reader.take()
        };
        reader.into_iter().for_each(Waker::wake);
        Ok(())
    }

    /// Returns the number of waiting messages.
    pub fn len(&self) -> usize {
        self.0.lock().messages.len()
    }

    /// Returns whether the mailbox is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns whether the actor has stopped.
    pub fn is_closed(&self) -> bool {
        self.0.lock().closed
    }

    /// Moves waiting messages to `batch`, until it contains [`BATCH_MAX`].
    pub(super) fn take(&self, batch: &mut Vec<M>) {
        take_all(self.0.lock(), batch);
    }

    /// Removes and returns all waiting messages.
    pub(crate) fn take_queue(&self) -> VecDeque<M> {
        std::mem::take(&mut self.0.lock().messages)
    }

    /// Like [`Addr::take`], but waits until there is a message.
    pub(super) fn poll_take(&self, batch: &mut Vec<M>, context: &mut Context<'_>) -> Poll<()> {
        let mut queue = self.0.lock();
        if queue.messages.is_empty() {
            queue.remember(context);
            return Poll::Pending;
        }
        take_all(queue, batch);
        Poll::Ready(())
    }

    /// Returns `Ready` if a message is waiting.
    pub(super) fn poll_ready(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut queue = self.0.lock();
        if !queue.messages.is_empty() {
            return Poll::Ready(());
        }
        queue.remember(context);
        Poll::Pending
    }

    /// Closes the mailbox and drops all waiting messages.
    pub(super) fn close(&self) {
        let left = {
            let mut queue = self.0.lock();
            queue.closed = true;
            (std::mem::take(&mut queue.messages), queue.reader.take())
        };
        // Drop these without holding the lock. A dropped reply channel wakes its caller, which may send
        // again, and a dropped waker may drop its task.
        drop(left);
    }
}

impl<M> Queue<M> {
    /// Stores the waker of the reader for the next message.
    fn remember(&mut self, context: &mut Context<'_>) {
        match &mut self.reader {
            Some(waker) => waker.clone_from(context.waker()),
            none => *none = Some(context.waker().clone()),
        }
    }
}

fn take_all<M>(mut queue: MutexGuard<'_, Queue<M>>, batch: &mut Vec<M>) {
    let waiting = queue.messages.len();
    if batch.is_empty() && waiting <= BATCH_MAX {
        // Swap the queue and the batch. This moves no messages, so the lock is held only briefly.
        let empty = VecDeque::from(std::mem::take(batch));
        let messages = std::mem::replace(&mut queue.messages, empty);
        drop(queue);
        *batch = Vec::from(messages);
    } else {
        let room = BATCH_MAX.saturating_sub(batch.len()).min(waiting);
        batch.extend(queue.messages.drain(..room));
    }
}

impl<M> Clone for Addr<M> {
    fn clone(&self) -> Addr<M> {
        Addr(self.0.clone())
    }
}

impl<M> fmt::Debug for Addr<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Addr({} waiting)", self.len())
    }
}
