//! Actors: the trait, and the loop that runs them.
//!
//! The loop has four rules:
//!
//! 1. It takes all waiting messages as one batch, up to [`BATCH_MAX`](super::mailbox::BATCH_MAX).
//! 2. It calls the actor when a message arrives, and also at the deadline that the actor has set.
//! 3. After each batch, it yields, so that other tasks and timers of the thread can run.
//! 4. On runtimes that steal tasks, it yields once before it takes messages, so that batches get larger (see
//!    [`Runtime::coalesce`](super::Runtime::coalesce)).

use std::{
    future::{Future, poll_fn},
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    task::{Context as TaskContext, Poll},
};

use super::{Affinity, SharedRuntime, mailbox::Addr};
use crate::model::{
    error::{one_line, panic_message},
    types::Time,
};

/// A task with a mailbox and a private state.
pub trait Actor: Send + 'static {
    /// The type of all messages, usually an enum.
    type Message: Send + 'static;

    /// Called once, before the first message.
    fn started(&mut self, context: &mut Context<Self::Message>) {
        let _ = context;
    }

    /// Handles a batch of messages. Messages that are left in `batch` are dropped. The batch is empty if this
    /// is called because of a deadline or an event.
    ///
    /// An actor that does I/O may wait in this method. New messages queue up for its next batch in the
    /// meantime.
    fn handle(
        &mut self,
        batch: &mut Vec<Self::Message>,
        context: &mut Context<Self::Message>,
    ) -> impl Future<Output = ()> + Send;

    /// Returns `Ready` if the actor has work other than handling messages. The loop then calls
    /// [`Actor::handle`]. The loop polls this method whenever the actor is idle.
    fn poll_event(&mut self, task: &mut TaskContext<'_>) -> Poll<()> {
        let _ = task;
        Poll::Pending
    }
}

/// Gives an actor access to its loop and its runtime.
pub struct Context<M> {
    runtime: SharedRuntime,
    address: Addr<M>,
    deadline: Option<Time>,
    stopping: bool,
}

impl<M> Context<M> {
    /// Returns the current time.
    pub fn now(&self) -> Time {
        self.runtime.now()
    }

    /// Returns the runtime of the actor.
    pub fn runtime(&self) -> &SharedRuntime {
        &self.runtime
    }

    /// Returns the actor's own address.
    pub fn address(&self) -> &Addr<M> {
        &self.address
    }

    /// Makes sure that [`Actor::handle`] is called again at `deadline`, even if no message arrives. Each call
    /// of `handle` removes the previous deadline.
    pub fn set_deadline(&mut self, deadline: Time) {
        self.deadline = Some(deadline);
    }

    /// Returns whether [`Context::stop`] was called.
    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping
    }

    /// Stops the actor when the current call returns.
    pub fn stop(&mut self) {
        self.stopping = true;
    }
}

/// How an actor ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Exit {
    /// The actor called [`Context::stop`].
    Stopped,
    /// The actor panicked with this message. Its state is lost.
    Panicked(String),
}

/// Starts an actor that receives the messages sent to `address`. When the actor ends, its mailbox is closed,
/// and then `ended` is called once.
///
/// If the runtime drops the actor, because it shuts down or a simulated machine crashes, the mailbox is
/// closed, too. In this case, `ended` is never called.
pub fn start<A: Actor>(
    runtime: &SharedRuntime,
    name: &'static str,
    place: Affinity,
    address: &Addr<A::Message>,
    actor: A,
    ended: impl FnOnce(Exit) + Send + 'static,
) {
    let mailbox = CloseOnDrop(address.clone());
    let context =
        Context { runtime: runtime.clone(), address: address.clone(), deadline: None, stopping: false };
    let task = async move {
        // Move the mailbox into the task, so that it is closed even if the task is never polled.
        let mailbox = mailbox;
        let exit = match catch_panic(run(actor, context)).await {
            Ok(()) => Exit::Stopped,
            Err(message) => Exit::Panicked(message),
        };
        drop(mailbox);
        ended(exit);
    };
    runtime.spawn(name, place, Box::pin(task));
}

/// Closes the mailbox when the actor ends in any way, so that no sender waits for it.
struct CloseOnDrop<M>(Addr<M>);

impl<M> Drop for CloseOnDrop<M> {
    fn drop(&mut self) {
        self.0.close();
    }
}

async fn run<A: Actor>(mut actor: A, mut context: Context<A::Message>) {
    let mailbox = context.address.clone();
    let coalesce = context.runtime.coalesce();
    let mut timer = context.runtime.timer();
    let mut batch = Vec::new();
    let mut worked = false;
    actor.started(&mut context);
    while !context.stopping {
        let deadline = context.deadline.take();
        if let Some(deadline) = deadline {
            timer.reset(deadline);
        }
        poll_fn(|task| {
            // If possible, take messages while polling. This needs one lock per turn instead of two.
            let mail = if worked || coalesce {
                mailbox.poll_ready(task)
            } else {
                mailbox.poll_take(&mut batch, task)
            };
            let ready = mail.is_ready()
                || actor.poll_event(task).is_ready()
                || (deadline.is_some() && timer.poll(task).is_ready());
            wait(ready, &mut worked, task)
        })
        .await;
        if coalesce {
            yield_once().await;
        }
        if batch.is_empty() {
            mailbox.take(&mut batch);
        }
        actor.handle(&mut batch, &mut context).await;
        batch.clear();
        worked = !coalesce;
    }
}

/// Returns `Ready` if there is something to do. Directly after a batch, it yields first, so that other tasks
/// can run.
fn wait(ready: bool, worked: &mut bool, task: &mut TaskContext<'_>) -> Poll<()> {
    if !ready {
        *worked = false;
        return Poll::Pending;
    }
    if std::mem::replace(worked, false) {
        task.waker().wake_by_ref();
        return Poll::Pending;
    }
    Poll::Ready(())
}

/// Lets the other tasks of the thread run once.
pub async fn yield_once() {
    let mut yielded = false;
    poll_fn(|task| {
        if std::mem::replace(&mut yielded, true) {
            return Poll::Ready(());
        }
        task.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Runs `future`, and returns the panic message if it panics.
pub(crate) async fn catch_panic(future: impl Future<Output = ()>) -> Result<(), String> {
    let mut future = pin!(future);
    poll_fn(|task| match catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(task))) {
        Ok(Poll::Pending) => Poll::Pending,
        Ok(Poll::Ready(())) => Poll::Ready(Ok(())),
        Err(panic) => Poll::Ready(Err(one_line(panic_message(&*panic)))),
    })
    .await
}
