//! The client for a service in other processes.

use raft_actor::{ClientError, ReadError, SerdeMachine, Sharded, StateMachine};
use raft_actor_client::ConnectOptions;
use serde::{Serialize, de::DeserializeOwned};

/// A client of a [`Service`](crate::Service) with the state `S`. It finds the leader, and retries writes in a
/// session, or with idempotency keys after [`ConnectOptions::with_login`].
///
/// ```no_run
/// # type Counter = raft_service::Interface<u64, u64, (), u64>;
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// use raft_service::{Client, ClientConfig, connect};
///
/// let client: Client<Counter> = connect(["127.0.0.1:7001"], ClientConfig::default()).await?;
/// let output = client.write(2).await?;
/// let answer = client.query(()).await?;
/// # Ok(()) }
/// ```
///
/// For a service with a login, `S` is an [`Interface`](crate::Interface).
pub type Client<S> = raft_actor::Client<SerdeMachine<S>>;

/// A [`Client`] whose session has a name, and survives a restart of the client.
///
/// ```no_run
/// # type Counter = raft_service::Interface<u64, u64>;
/// # async fn run(row_id: u64, amount: u64) -> Result<(), Box<dyn std::error::Error>> {
/// use raft_service::{ClientConfig, connect_named};
///
/// let producer = connect_named::<Counter>(["127.0.0.1:7001"], "imports", ClientConfig::default()).await?;
/// // After a restart, the same number gets the first output.
/// let output = producer.write_as(row_id, amount).await?;
/// # Ok(()) }
/// ```
pub type Producer<S> = raft_actor::Producer<SerdeMachine<S>>;

/// A client of a [`ShardedService`](crate::ShardedService) whose shards have the state `S`. It retries writes
/// in one session per shard.
pub type ShardClient<S> = raft_actor::ShardClient<SerdeMachine<S>>;

/// Connects to the cluster whose nodes have these addresses (`host:port`). One running node is enough.
///
/// With a login, `S` is an [`Interface`](crate::Interface). For a store without one, or a
/// [`CustomService`](crate::CustomService), use [`raft_actor_client::connect`].
///
/// # Errors
///
/// The same as [`raft_actor_client::connect`].
pub async fn connect<S: StateMachine<Command: Clone> + PartialEq + Serialize + DeserializeOwned>(
    addresses: impl IntoIterator<Item = impl AsRef<str>>,
    options: impl Into<ConnectOptions>,
) -> Result<Client<S>, ClientError> {
    raft_actor_client::connect(addresses, options).await
}

/// Does the same as [`connect`] for a client that continues its session after a restart.
///
/// # Errors
///
/// The same as [`raft_actor_client::connect_named`].
pub async fn connect_named<S: StateMachine<Command: Clone> + PartialEq + Serialize + DeserializeOwned>(
    addresses: impl IntoIterator<Item = impl AsRef<str>>,
    name: impl Into<String>,
    options: impl Into<ConnectOptions>,
) -> Result<Producer<S>, ClientError> {
    raft_actor_client::connect_named(addresses, name, options).await
}

/// Does the same as [`connect`] for a [`ShardedService`](crate::ShardedService).
///
/// For a [`CustomShardedService`](crate::CustomShardedService), use [`raft_actor_client::connect_sharded`].
///
/// # Errors
///
/// The same as [`raft_actor_client::connect_sharded`].
pub async fn connect_sharded<S>(
    addresses: impl IntoIterator<Item = impl AsRef<str>>,
    options: impl Into<ConnectOptions>,
) -> Result<ShardClient<S>, ReadError>
where
    SerdeMachine<S>: Sharded,
{
    raft_actor_client::connect_sharded::<SerdeMachine<S>>(addresses, options).await
}
