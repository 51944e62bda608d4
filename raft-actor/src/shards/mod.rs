//! Spreads the data of an application over several Raft groups, and moves it between them.
//!
//! The data is divided into a fixed number of *shards*. Each shard is a separate instance of your state
//! machine, with its own sessions. A *data group* is a Raft group that holds some of the shards. One more
//! group runs on all nodes and holds the [`ShardMap`], which assigns each shard to a data group.
//!
//! Implement [`Sharded`] for your state machine, and start a [`ShardedNode`] in each process. A
//! [`ShardClient`] applies each write exactly once, even if its shard moves between two attempts.
//!
//! # How a shard moves
//!
//! Moving a shard from group A to group B takes six steps. Each step is a command in the log of one group.
//!
//! | Step | Log | Command | Effect |
//! |---|---|---|---|
//! | 1 | Shard map | `Move` | The map records that the shard is moving to B |
//! | 2 | A | `Freeze` | A stops serving the shard, and redirects its requests to B |
//! | 3 | B | `Install` | B stores a part of the shard. This step is repeated for each part |
//! | 4 | B | `Open` | B starts serving the shard |
//! | 5 | Shard map | `Moved` | Nodes send requests directly to B |
//! | 6 | A | `Delete` | Once B confirms that it serves the shard, A frees the memory |
//!
//! `Open` always follows `Freeze`, so at most one group serves the shard at any time. Repeating a step does
//! no harm, so a new leader can finish the work of the previous one. Each move increases the *generation* of
//! the shard, and groups ignore commands for earlier generations.

mod backup;
mod client;
mod components;
mod concurrent;
#[cfg(test)]
mod encodings;
mod extension;
mod moves;
mod node;
mod recovery;
mod replicas;
mod requests;
mod routing;
mod state;
pub(crate) mod versions;

use std::time::Duration;

use crc_fast::CrcAlgorithm;
use serde::{Serialize, de::DeserializeOwned};

pub(crate) use self::state::{SHARDS_MAX, group_machine};
pub use self::{
    backup::ShardedBackup,
    client::ShardClient,
    node::{ShardedNode, ShardedNodeBuilder},
    state::{DataGroup, GroupState, MapChange, MapError, Placement, ShardMap},
};
use crate::{
    model::{
        error::{ReadError, WriteError},
        types::{GroupId, ShardId},
    },
    state::state_machine::{BatchStateMachine, Codec, Queries, SerdeMachine, StateMachine},
};

/// The Raft group that holds the [`ShardMap`]. Every node is a member of it, as a voter or as a learner.
pub const MAP_GROUP: GroupId = GroupId(0);

/// The limits for the delay after a step of a move or a recovery has failed.
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(1);

type Error = Box<dyn std::error::Error + Send + Sync>;

/// A state machine that can be divided into shards. [`Default`] creates an empty shard.
///
/// The *routing key* of a request selects its shard. Requests with the same routing key always reach the same
/// shard, and one shard holds the data of many routing keys.
///
/// # Contract
///
/// * A routing key depends only on the request, and stays the same in all releases of the application.
/// * The state lives in memory, and a shard moves as a snapshot. A `ShardedService` takes the snapshots with
///   [`SerdeMachine`]. Without that wrapper, implement `snapshot` and `restore`.
///
/// Each shard has its own [positions](crate::Position). Their indexes have no gaps, and their time never goes
/// back, even if the shard moves. Their term is the generation of the shard.
///
/// ```
/// # use raft_actor::{Position, Queries, Sharded, StateMachine};
/// # #[derive(Default)] struct Counters;
/// # impl StateMachine for Counters {
/// #     type Command = String; type Output = (); fn apply(&mut self, _: Position, _: String) {}
/// # }
/// # impl Queries for Counters { type Query = String; type Answer = (); fn answer(&self, _: String) {} }
/// impl Sharded for Counters {
///     fn command_key(name: &String) -> Option<impl AsRef<[u8]>> {
///         Some(name)
///     }
///
///     fn query_key(name: &String) -> Option<impl AsRef<[u8]>> {
///         Some(name)
///     }
/// }
/// ```
pub trait Sharded: Queries<Command: Clone, Query: Clone> + Default {
    /// Lets `raft-service` export the state.
    #[doc(hidden)]
    const CODEC: Option<Codec<Self>> = None;

    /// Returns the routing key of a command. Return `None` to reject a command that needs the data of several
    /// routing keys.
    fn command_key(command: &Self::Command) -> Option<impl AsRef<[u8]>>;

    /// Returns the routing key of a query. If it is `None`, clients must send the query to every shard, with
    /// [`ShardClient::query_all`].
    fn query_key(query: &Self::Query) -> Option<impl AsRef<[u8]>>;
}

impl<S: Sharded + StateMachine + PartialEq + Serialize + DeserializeOwned> Sharded for SerdeMachine<S>
where
    <S as StateMachine>::Command: Clone,
    S: BatchStateMachine<Command = <S as StateMachine>::Command>,
{
    const CODEC: Option<Codec<Self>> = Some(Codec::SERDE);

    fn command_key(command: &Self::Command) -> Option<impl AsRef<[u8]>> {
        S::command_key(command)
    }

    fn query_key(query: &Self::Query) -> Option<impl AsRef<[u8]>> {
        S::query_key(query)
    }
}

/// Returns the shard of a routing key: its CRC-32C checksum modulo the number of shards.
pub fn shard_of(routing_key: &[u8], shards: u32) -> ShardId {
    ShardId(checksum(routing_key) % shards.max(1))
}

fn checksum(bytes: &[u8]) -> u32 {
    crc_fast::checksum(CrcAlgorithm::Crc32Iscsi, bytes) as u32
}

/// Returns the shard of a command.
///
/// # Errors
///
/// [`WriteError::Rejected`] if the command has no routing key.
pub fn shard_of_command<S: Sharded>(command: &S::Command, shards: u32) -> Result<ShardId, WriteError> {
    let reason = "the command does not have exactly one routing key; send one command per routing key";
    let key = S::command_key(command).ok_or_else(|| WriteError::Rejected { reason: reason.to_owned() })?;
    Ok(shard_of(key.as_ref(), shards))
}

/// Returns the shard of a query.
///
/// # Errors
///
/// [`ReadError::Rejected`] if the query has no routing key.
pub fn shard_of_query<S: Sharded>(query: &S::Query, shards: u32) -> Result<ShardId, ReadError> {
    let reason = "the query does not have exactly one routing key; send it to each shard, with `query_all` \
                  or the header raft-shard";
    let key = S::query_key(query).ok_or_else(|| ReadError::Rejected { reason: reason.to_owned() })?;
    Ok(shard_of(key.as_ref(), shards))
}
