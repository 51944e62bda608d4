//! Tasks that run only on the leader.

use std::{
    any::{Any, type_name_of_val},
    time::Duration,
};

use raft_actor::{
    BatchStateMachine, SerdeMachine, Sessions, Term,
    sessions::{SessionCommand, SessionOutput},
};
use raft_actor_client::error::ErrorKind;

use crate::error::Error;

/// The handle of a task that runs on the leader. See
/// [`Service::while_leading`](crate::Service::while_leading).
///
/// ```
/// # type Counter = raft_service::Interface<u64, u64>;
/// # fn count_minutes(raft: raft_service::Service<Counter>) {
/// raft.while_leading("count minutes", |leading| async move {
///     loop {
///         leading.sleep(std::time::Duration::from_secs(60)).await;
///         if let Err(error) = leading.write(1).await {
///             eprintln!("this minute may be missing: {error}");
///         }
///     }
/// });
/// # }
/// ```
///
/// During a partition, two nodes can briefly run the task. [`Leading::write`] is safe in that case. For
/// external systems, [`Leading::fence`] returns a fencing token.
pub struct Leading<S, M: BatchStateMachine = SerdeMachine<S>> {
    pub(crate) leading: raft_actor::Leading<Sessions<M>>,
    pub(crate) state: fn(&M) -> &S,
}

impl<S: 'static, M: BatchStateMachine> Leading<S, M> {
    /// Submits a command, and returns its output. The command enters the log in this term, or not at all.
    ///
    /// # Errors
    ///
    /// The same as [`raft_actor::Leading::write`].
    pub async fn write(&self, command: M::Command) -> Result<M::Output, Error> {
        match self.leading.write(SessionCommand::WithoutSession(command)).await? {
            SessionOutput::Output(output) => Ok(output),
            _ => Err(Error::new(ErrorKind::Unknown, "a write without a session has returned no output")),
        }
    }

    /// Reads the state, like [`Service::read`](crate::Service::read).
    ///
    /// # Errors
    ///
    /// The same as [`Service::read`](crate::Service::read).
    pub async fn read<R: Send + 'static>(
        &self,
        look: impl FnOnce(&S) -> R + Send + 'static,
    ) -> Result<R, Error> {
        let (state, name) = (self.state, type_name_of_val(&look));
        Ok(self.leading.read_beside(name, move |seen| look(state_in(seen, state))).await?)
    }

    /// Waits for `duration`, on any runtime.
    pub async fn sleep(&self, duration: Duration) {
        self.leading.sleep(duration).await;
    }

    /// Returns the term that this node leads, as a fencing token for external systems.
    pub fn fence(&self) -> Term {
        self.leading.fence()
    }
}

/// Returns the state in what a read sees: the node's state machine, or a view of the store.
pub(crate) fn state_in<S: 'static, M: BatchStateMachine>(seen: &dyn Any, state: fn(&M) -> &S) -> &S {
    match seen.downcast_ref::<Sessions<M>>() {
        Some(sessions) => state(sessions.machine()),
        None => seen.downcast_ref().expect("the state of a store is its view"),
    }
}
