//! Tasks that run only on the leader.

use std::time::Duration;

use raft_actor::{
    BatchStateMachine, SerdeMachine, Sessions, Term,
    sessions::{SessionCommand, SessionOutput},
};
use raft_actor_client::error::ErrorKind;

use crate::error::Error;

/// The access of a task to the node that leads. See
/// [`Service::while_leading`](crate::Service::while_leading).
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
        let state = self.state;
        Ok(self.leading.read(move |sessions| look(state(sessions.machine()))).await?)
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
