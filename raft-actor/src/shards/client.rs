//! A client for a sharded application. It has one session in each shard that it writes to.

use std::{fmt, sync::Arc};

use async_trait::async_trait;
use tokio::sync::RwLock;

use super::{Sharded, concurrent, node::ShardedNode, shard_of_command, shard_of_query};
use crate::{
    environment::runtime::{Runtime, SharedRuntime, timeout},
    model::{
        error::{ClientError, ReadError, WriteError},
        types::{NodeId, ShardId},
    },
    node::{
        Consistency,
        client::{Client, ClientConfig, Cluster, Connection, WriteAnswer, unnumbered},
    },
    state::sessions::{SessionCommand, SessionId},
};

/// A client that sends each request to its shard, retries it, and applies each write exactly once.
///
/// The client opens a session in a shard before its first write there. Sessions move with their shard. Clones
/// share the sessions, and can write at the same time.
///
/// For nodes in other processes, use `raft_actor_client::connect_sharded`.
pub struct ShardClient<S: Sharded>(Arc<Shared<S>>);

struct Shared<S: Sharded> {
    runtime: SharedRuntime,
    config: ClientConfig,
    shards: Vec<ShardSession<S>>,
}

struct ShardSession<S: Sharded> {
    cluster: Cluster<S>,
    client: RwLock<Option<Client<S>>>,
}

impl<S: Sharded> ShardClient<S> {
    /// Creates a client that uses a node in this process.
    ///
    /// # Errors
    ///
    /// The same as [`ShardedNode::shard_count`].
    pub async fn open(
        runtime: impl Runtime,
        node: &ShardedNode<S>,
        config: ClientConfig,
    ) -> Result<ShardClient<S>, ReadError> {
        let connect = |shard| vec![Arc::new(LocalShard(node.clone(), shard)) as Arc<dyn Connection<S>>];
        Ok(ShardClient::new(Arc::new(runtime), node.shard_count().await?, connect, config))
    }

    /// Creates a client for a cluster with this number of shards. `connect` returns one connection per node
    /// for a shard. They must pass requests to [`ShardedNode::write_to`] and [`ShardedNode::query_in`].
    pub fn new(
        runtime: SharedRuntime,
        shards: u32,
        connect: impl Fn(ShardId) -> Vec<Arc<dyn Connection<S>>>,
        config: ClientConfig,
    ) -> ShardClient<S> {
        let session =
            |shard| ShardSession { cluster: Cluster::new(connect(shard)), client: RwLock::new(None) };
        let shards = (0..shards.max(1)).map(ShardId).map(session).collect();
        ShardClient(Arc::new(Shared { runtime, config, shards }))
    }

    /// Submits a command to its shard, applies it exactly once, and returns its output.
    ///
    /// # Errors
    ///
    /// The same as [`Client::write`]. [`ClientError::Refused`] if the command has no routing key.
    pub async fn write(&self, command: S::Command) -> Result<S::Output, ClientError> {
        let shard = shard_of_command::<S>(&command, self.shard_count()).map_err(ClientError::Refused)?;
        let client = self.session(shard, None).await?;
        let mut write = unnumbered(command);
        match client.write_in_session(&mut write).await {
            // The command was not applied, so it is safe to repeat it in a new session.
            Err(ClientError::SessionExpired) => {
                self.session(shard, Some(client.session())).await?.write_in_session(&mut write).await
            }
            result => result,
        }
    }

    /// Sends a query to its shard, and returns the answer. The read is linearizable.
    ///
    /// # Errors
    ///
    /// The same as [`Client::query`]. [`ReadError::Rejected`] if the query has no routing key.
    pub async fn query(&self, query: S::Query) -> Result<S::Answer, ReadError> {
        self.query_with(Consistency::Linearizable, query).await
    }

    /// Does the same as [`ShardClient::query`] with weaker rules, which makes the query cheaper.
    ///
    /// # Errors
    ///
    /// The same as [`ShardClient::query`].
    pub async fn query_with(
        &self,
        consistency: Consistency,
        query: S::Query,
    ) -> Result<S::Answer, ReadError> {
        let Shared { runtime, config, shards } = &*self.0;
        let shard = shard_of_query::<S>(&query, self.shard_count())?;
        shards[shard.0 as usize].cluster.query(runtime, config, consistency, query).await
    }

    /// Sends a query to all shards, 32 at a time, and returns their answers in the order of the shards. Each
    /// read is linearizable, but the answers come from different moments. A query with a routing key goes
    /// only to its own shard.
    ///
    /// # Errors
    ///
    /// The same as [`Client::query`], for the first shard that fails.
    pub async fn query_all(&self, query: S::Query) -> Result<Vec<S::Answer>, ReadError> {
        if S::query_key(&query).is_some() {
            return Ok(vec![self.query(query).await?]);
        }
        let Shared { runtime, config, shards } = &*self.0;
        let mut queries = Vec::new();
        for shard in shards {
            queries.push(shard.cluster.query(runtime, config, Consistency::Linearizable, query.clone()));
        }
        concurrent::answers(queries).await
    }

    fn shard_count(&self) -> u32 {
        self.0.shards.len() as u32
    }

    /// Returns the session in a shard. Opens one if there is none, or only the `expired` one.
    async fn session(&self, shard: ShardId, expired: Option<SessionId>) -> Result<Client<S>, ClientError> {
        let Shared { runtime, config, shards } = &*self.0;
        let ShardSession { cluster, client } = &shards[shard.0 as usize];
        // The usual call needs no timer, and does not queue behind others.
        if expired.is_none()
            && let Ok(Some(client)) = client.try_read().as_deref()
        {
            return Ok(client.clone());
        }
        let open = async {
            let mut client = client.write().await;
            if let Some(client) = client.as_ref().filter(|client| Some(client.session()) != expired) {
                return Ok(client.clone());
            }
            let opened = Client::open_with(runtime.clone(), cluster.connections.clone(), config.clone());
            Ok(client.insert(opened.await?).clone())
        };
        // The box keeps the future of the usual call small.
        match timeout(runtime, config.deadline, Box::pin(open)).await {
            // The command of the caller was never sent, so its outcome is known.
            None | Some(Err(ClientError::Unknown)) => {
                let reason =
                    format!("cannot open a session in shard {shard}; check that its group has a leader");
                Err(ClientError::DeadlineExceeded { last: WriteError::Unreachable { reason } })
            }
            Some(result) => result,
        }
    }
}

impl<S: Sharded> Clone for ShardClient<S> {
    fn clone(&self) -> ShardClient<S> {
        ShardClient(self.0.clone())
    }
}

impl<S: Sharded> fmt::Debug for ShardClient<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ShardClient({} shards)", self.shard_count())
    }
}

/// The connection to a shard through a node in this process.
struct LocalShard<S: Sharded>(ShardedNode<S>, ShardId);

#[async_trait]
impl<S: Sharded> Connection<S> for LocalShard<S> {
    fn node(&self) -> NodeId {
        self.0.id()
    }

    async fn write(&self, command: SessionCommand<S::Command>) -> WriteAnswer<S> {
        self.0.write_to(self.1, command).await
    }

    async fn query(&self, consistency: Consistency, query: S::Query) -> Result<S::Answer, ReadError> {
        self.0.query_in(self.1, consistency, query).await
    }
}
