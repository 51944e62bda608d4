//! The paths of the routes for an application's clients, and of those for shards.

/// The path for writes. The answer contains the output of the command.
pub const WRITE_PATH: &str = "/raft/v1/write";
/// The path for queries.
pub const QUERY_PATH: &str = "/raft/v1/query";
/// The path that opens sessions: [`OpenSession`](crate::requests::OpenSession).
pub const SESSION_PATH: &str = "/raft/v1/session";
/// The path that returns whether the node leads, as far as it knows.
pub const IS_LEADER_PATH: &str = "/raft/v1/is-leader";
/// The path of the [shard map](raft_actor::shards::ShardMap). `GET` reads it, and `POST` changes it.
pub const SHARDS_PATH: &str = "/raft/v1/shards";
/// The path that gives up a lost data group. The body is the id of the group.
pub const GIVE_UP_PATH: &str = "/raft/v1/shards/give-up";
/// The path that receives a part of a shard from a backup, with the parameters `shard` and `is_first`.
pub const INSTALL_SHARD_PATH: &str = "/raft/v1/shards/install";
/// The path that opens such a shard. The body is `[shard, version, checksum]`.
pub const OPEN_SHARD_PATH: &str = "/raft/v1/shards/open";
/// The path that returns the number of shards.
pub const SHARD_COUNT_PATH: &str = "/raft/v1/shards/count";
/// The path that returns the shard of a command, without applying the command.
pub const FIND_SHARD_PATH: &str = "/raft/v1/shards/find";
