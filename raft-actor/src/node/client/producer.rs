//! A client that continues its session after a restart.

use std::{fmt, sync::Arc};

use super::{Attempts, Client, ClientConfig, Connection, Shared, unnumbered};
use crate::{
    environment::runtime::{Runtime, SharedRuntime},
    model::error::{ClientError, ReadError},
    node::Node,
    state::{
        sessions::{SessionCommand, Sessions},
        state_machine::{BatchStateMachine, Queries},
    },
};

/// A client whose session has a name, and which numbers its writes itself. Created by [`Client::open_named`].
/// Clones share the session, and can write at the same time.
pub struct Producer<S: BatchStateMachine> {
    client: Client<S>,
    is_resumed: bool,
}

impl<S: BatchStateMachine> Client<S> {
    /// Opens the session with this name through nodes in this process, or continues it if there is one.
    ///
    /// Use this for a client that must continue after a restart, such as a producer that sends the rows of a
    /// database table. After a crash, the producer does not know which of its last writes were applied. It
    /// simply repeats them, with the same numbers: each of them is applied only once.
    /// [These rules](crate::sessions#named-sessions) say how long this is possible.
    ///
    /// Only one client with this name can write. If another one opens the session, the first one receives
    /// [`ClientError::SessionExpired`].
    ///
    /// # Errors
    ///
    /// The same as [`Client::open_with`].
    ///
    /// # Example
    ///
    /// This producer deletes a row after the cluster has applied it. If the program crashes before the row is
    /// deleted, the next start writes the row again, and the cluster only returns the same output.
    ///
    /// ```
    /// use std::{collections::BTreeMap, error::Error, sync::Arc};
    ///
    /// use raft_actor::{Client, ClientConfig, Node, NodeId, Sessions, TokioRuntime};
    /// # use raft_actor::{Position, StateMachine};
    /// # use raft_actor_testkit::{memory::MemoryLog, network::Network};
    /// #
    /// # #[derive(Default)]
    /// # struct Counter(u64);
    /// #
    /// # impl StateMachine for Counter {
    /// #     type Command = u64;
    /// #     type Output = u64;
    /// #
    /// #     fn apply(&mut self, _: Position, amount: u64) -> u64 {
    /// #         self.0 = self.0.saturating_add(amount);
    /// #         self.0
    /// #     }
    /// # }
    ///
    /// async fn produce(
    ///     runtime: Arc<TokioRuntime>,
    ///     node: Node<Sessions<Counter>>,
    ///     rows: &mut BTreeMap<u64, u64>,
    /// ) -> Result<(), Box<dyn Error>> {
    ///     let producer = Client::open_named(runtime, [node], "orders", ClientConfig::default()).await?;
    ///     while let Some((&id, &amount)) = rows.first_key_value() {
    ///         producer.write_as(id, amount).await?;
    ///         rows.remove(&id);
    ///     }
    ///     Ok(())
    /// }
    /// #
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn Error>> {
    /// #     let runtime = Arc::new(TokioRuntime::owned(1)?);
    /// #     let network = Network::new(runtime.clone(), 1);
    /// #     let id = NodeId(1);
    /// #     let node = Node::builder(id, Sessions::new(Counter::default()))
    /// #         .members([(id, Network::address(id))])
    /// #         .storage(MemoryLog::new())
    /// #         .transport(network.transport(id))
    /// #         .runtime(runtime.clone())
    /// #         .start()
    /// #         .await?;
    /// #     let rows = BTreeMap::from([(7, 40), (9, 2)]);
    /// #     for _ in 0..2 {
    /// #         produce(runtime.clone(), node.clone(), &mut rows.clone()).await?;
    /// #         assert_eq!(node.read(|sessions| sessions.machine().0).await?, 42);
    /// #     }
    /// #     node.shutdown().await;
    /// #     Ok(())
    /// # }
    /// ```
    pub async fn open_named(
        runtime: impl Runtime,
        nodes: impl IntoIterator<Item = Node<Sessions<S>>>,
        name: impl Into<String>,
        config: ClientConfig,
    ) -> Result<Producer<S>, ClientError>
    where
        S::Command: Clone,
    {
        let connections = nodes.into_iter().map(|node| Arc::new(node) as Arc<dyn Connection<S>>);
        Client::open_named_with(Arc::new(runtime), connections.collect(), name, config).await
    }

    /// The same as [`Client::open_named`], but through these connections.
    ///
    /// # Errors
    ///
    /// The same as [`Client::open_with`].
    pub async fn open_named_with(
        runtime: SharedRuntime,
        connections: Vec<Arc<dyn Connection<S>>>,
        name: impl Into<String>,
        config: ClientConfig,
    ) -> Result<Producer<S>, ClientError>
    where
        S::Command: Clone,
    {
        let (name, client) = (name.into(), runtime.random());
        let open = SessionCommand::OpenNamed { name, client, limits: config.limits };
        let (client, is_resumed) = Client::start(runtime, connections, config, open).await?;
        Ok(Producer { client, is_resumed })
    }
}

impl<S: BatchStateMachine> Producer<S> {
    /// Returns whether the cluster knew earlier writes of this producer when the session was opened.
    ///
    /// If this is false although the producer has written before, it was away for longer than
    /// [`SessionLimits::idle_max`](crate::sessions::SessionLimits::idle_max). The cluster has forgotten its
    /// writes, and would apply them again. Before you repeat one, read the state to find out whether it was
    /// applied.
    pub fn is_resumed(&self) -> bool {
        self.is_resumed
    }

    /// Submits the command with this sequence number, and returns its output. If a command with this number
    /// was applied before, only returns the output of that command.
    ///
    /// Never use a number for two different commands. Begin with the lowest numbers. If a write fails, repeat
    /// it with the same number.
    ///
    /// # Errors
    ///
    /// * [`ClientError::AnswerGone`]: the command was applied, but its output is gone. Do not repeat it.
    /// * [`ClientError::Forgotten`]: the number is too low. The cluster has applied at least
    ///   [`SessionLimits::answers_max`](crate::sessions::SessionLimits::answers_max) writes with higher
    ///   numbers, and no longer knows whether it has applied this one.
    /// * [`ClientError::SessionExpired`]: another client with the same name has opened the session, or the
    ///   session was not used for too long. This call applied nothing, but an earlier call with the same
    ///   number may have.
    /// * After any other error, you can repeat the write.
    pub async fn write_as(&self, sequence: u64, command: S::Command) -> Result<S::Output, ClientError>
    where
        S::Command: Clone,
    {
        let Shared { config, runtime, window, .. } = &*self.client.0;
        self.client
            .repeat(Attempts::new(runtime, config), window.insert(sequence), &mut unnumbered(command))
            .await
    }

    /// Does the same as [`Client::query`].
    ///
    /// # Errors
    ///
    /// The same as [`Client::query`].
    pub async fn query(&self, query: S::Query) -> Result<S::Answer, ReadError>
    where
        S: Queries,
        S::Query: Clone,
    {
        self.client.query(query).await
    }
}

impl<S: BatchStateMachine> Clone for Producer<S> {
    fn clone(&self) -> Producer<S> {
        Producer { client: self.client.clone(), is_resumed: self.is_resumed }
    }
}

impl<S: BatchStateMachine> fmt::Debug for Producer<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Producer(session {})", self.client.session())
    }
}
