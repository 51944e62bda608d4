//! Tasks that run only on the leader.

use std::{
    any::{Any, type_name_of_val},
    future::{Future, pending, poll_fn},
    panic::AssertUnwindSafe,
    pin::pin,
    sync::Arc,
    time::Duration,
};

use futures_util::FutureExt;

use super::{Consistency, Node, Shared, retry::Retry};
use crate::{
    actors::messages::{Reader, ToConsensus, downcast},
    codec::guard::reason_of,
    environment::runtime::{Affinity, BoxFuture, Runtime as _, Watch, Watcher, sleep, timeout},
    model::{
        error::{ReadError, WriteError},
        types::Term,
    },
    state::state_machine::BatchStateMachine,
};

/// How long a task must run after a panic until it no longer counts as failing.
const RECOVERED_AFTER: Duration = Duration::from_secs(60);

/// Starts a task for a term.
type Task = Box<dyn FnMut(Term) -> BoxFuture<'static, ()> + Send>;

impl<S: BatchStateMachine> Node<S> {
    /// Runs a task whenever this node is the leader. Call this method on every node, so that one node of the
    /// cluster always runs the task. In a [drill](crate::Config::drill), none does.
    ///
    /// The node calls `task` once in each term that it leads, as soon as its state contains everything that
    /// earlier leaders have committed. It drops the returned future when its leadership ends, or when the
    /// node stops. After a panic, it calls `task` again with backoff, and reports the task in
    /// [`Status::failing_tasks`](crate::Status::failing_tasks) until the task has run for a minute.
    ///
    /// The task runs [apart](crate::runtime::Runtime::spawn_apart) from the actors, so it may block its
    /// thread. But the node can drop the future only at an `await`.
    ///
    /// While the task runs, the leader of a large state pauses for its housekeeping, unless you set
    /// [`Config::interrupt_leader_tasks`](crate::Config::interrupt_leader_tasks).
    ///
    /// If the leader is cut off from the other nodes, it notices this only after
    /// [`Config::election_timeout_max`](crate::Config::election_timeout_max). Until then, two nodes can run
    /// the task. [`Leading::write`] is safe in this case. For everything else, use [`Leading::fence`].
    ///
    /// # Example
    ///
    /// The leader adds 1 to the counter every minute. `Counter` is the state machine from [the first
    /// page](crate).
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// # use raft_actor::{Node, Position, StateMachine};
    /// # struct Counter(u64);
    /// # impl StateMachine for Counter {
    /// #     type Command = u64;
    /// #     type Output = u64;
    /// #     fn apply(&mut self, _: Position, amount: u64) -> u64 { self.0 += amount; self.0 }
    /// # }
    /// fn count_minutes(node: &Node<Counter>) {
    ///     node.while_leading("count minutes", |leading| async move {
    ///         loop {
    ///             leading.sleep(Duration::from_secs(60)).await;
    ///             if let Err(error) = leading.write(1).await {
    ///                 println!("this minute may be missing: {error}");
    ///             }
    ///         }
    ///     });
    /// }
    /// ```
    pub fn while_leading<T: Future<Output = ()> + Send + 'static>(
        &self,
        name: &'static str,
        mut task: impl FnMut(Leading<S>) -> T + Send + 'static,
    ) {
        if self.holds_back(name) {
            return;
        }
        let task = move |leading: Leading<S>| {
            let node = &leading.node.0;
            let hold = (!node.config.interrupt_leader_tasks).then(|| node.turns.tasks.hold());
            task(leading).map(|()| drop(hold))
        };
        self.0.spawn_apart(name, self.leader_loop(name, task));
    }

    /// Returns whether a task of the application must not run, because this node is only a copy.
    pub(crate) fn holds_back(&self, task: &'static str) -> bool {
        if self.0.config.drill {
            tracing::info!(node = %self.id(), task, "this is a drill, so the task does not run");
        }
        self.0.config.drill
    }

    /// Does the same as [`Node::while_leading`] beside the actors, for a task that never blocks.
    pub(crate) fn while_leading_inline<T: Future<Output = ()> + Send + 'static>(
        &self,
        name: &'static str,
        task: impl FnMut(Leading<S>) -> T + Send + 'static,
    ) {
        self.0.runtime.spawn(name, Affinity::Group(self.0.group), self.leader_loop(name, task));
    }

    /// Returns a future that runs a task in each term that the node leads, until the node stops.
    pub(super) fn leader_loop<T: Future<Output = ()> + Send + 'static>(
        &self,
        name: &'static str,
        mut task: impl FnMut(Leading<S>) -> T + Send + 'static,
    ) -> BoxFuture<'static, ()> {
        let node = self.clone();
        watch(
            self.0.clone(),
            name,
            Box::new(move |term| Box::pin(task(Leading { node: node.clone(), term }))),
        )
    }
}

fn watch(node: Arc<Shared>, name: &'static str, task: Task) -> BoxFuture<'static, ()> {
    let term = Watch::default();
    let leadership = term.watcher();
    node.consensus.send(ToConsensus::WatchLeadership(term));
    Box::pin(run(node, name, leadership, task))
}

async fn run(node: Arc<Shared>, name: &'static str, leadership: Watcher<Option<Term>>, mut task: Task) {
    // `None` means that the node has stopped.
    while let Some(Some(term)) = leadership.wait_for(Option::is_some).await {
        let mut work = pin!(async {
            complete(&node, name, term, &mut task).await;
            // The task completes only once in each term.
            pending::<()>().await;
        });
        let mut end = pin!(leadership.wait_for(|now| *now != Some(term)));
        let is_running = poll_fn(|context| {
            let end = end.as_mut().poll(context).map(|end| end.is_some());
            if end.is_pending() {
                let _ = work.as_mut().poll(context);
            }
            end
        });
        if !is_running.await {
            return;
        }
    }
}

/// Starts the task again after each panic.
async fn complete(node: &Arc<Shared>, name: &'static str, term: Term, task: &mut Task) {
    let mut retry = Retry::new(node.clone(), name, Duration::ZERO);
    loop {
        let mut attempt = pin!(AssertUnwindSafe(async { task(term).await }).catch_unwind());
        let mut early = None;
        if retry.is_failing() {
            early = timeout(&node.runtime, RECOVERED_AFTER, attempt.as_mut()).await;
        }
        let result = match early {
            Some(result) => result,
            None => {
                retry.succeeded();
                attempt.await
            }
        };
        let Err(panic) = result else { return };
        let reason = reason_of(Err(panic));
        tracing::error!(node = %node.id, %term, task = name, "a leader task {reason}; starting it again");
        retry.failed(reason).await;
    }
}

/// The access of a task to the node that leads. See [`Node::while_leading`].
pub struct Leading<S: BatchStateMachine> {
    node: Node<S>,
    term: Term,
}

impl<S: BatchStateMachine> Leading<S> {
    /// Submits a command, and returns its output once it is committed and applied.
    ///
    /// The command enters the log while this node leads this term, or not at all. So no other leader has
    /// written anything since the task has started.
    ///
    /// # Errors
    ///
    /// The same as [`Node::write`]. [`WriteError::NotLeader`] comes immediately, because this method waits
    /// for no other leader. After [`WriteError::Unknown`], the next leader may still commit the command.
    pub async fn write(&self, command: S::Command) -> Result<S::Output, WriteError> {
        self.node.submit(Some(self.term), command).result().await.map(|(_, output)| output)
    }

    /// Reads the state, like [`Node::read`].
    ///
    /// # Errors
    ///
    /// The same as [`Node::read`].
    pub async fn read<R: Send + 'static>(
        &self,
        look: impl FnOnce(&S) -> R + Send + 'static,
    ) -> Result<R, ReadError> {
        let reader = Reader { name: type_name_of_val(&look), is_refusable: false, takes_view: false };
        self.node.submit_read(Consistency::Linearizable, reader, move |state, _| look(downcast(state))).await
    }

    /// Reads the state, like [`Node::read_beside`]. This is public only for our other crates.
    #[doc(hidden)]
    pub async fn read_beside<R: Send + 'static>(
        &self,
        name: &'static str,
        look: impl FnOnce(&dyn Any) -> R + Send + 'static,
    ) -> Result<R, ReadError> {
        let reader = Reader { name, is_refusable: false, takes_view: true };
        self.node.submit_read(Consistency::Linearizable, reader, move |seen, _| look(seen)).await
    }

    /// Waits for `duration`, on any runtime.
    pub async fn sleep(&self, duration: Duration) {
        sleep(&*self.node.0.runtime, duration).await;
    }

    /// Returns the term that this node leads. Each later leader has a higher term.
    ///
    /// Send this number with every request to an external system, and let that system reject requests with a
    /// lower number than the highest one it has seen. Otherwise, a leader that has been replaced without
    /// noticing it could overwrite the work of its successor.
    pub fn fence(&self) -> Term {
        self.term
    }
}
