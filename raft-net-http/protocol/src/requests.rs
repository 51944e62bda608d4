//! Requests of an application's clients: `POST /raft/v1/write`, `query` and `session`.
//!
//! The body of a write is a command, and the body of a query is a query. Both can be JSON or in an
//! [`Encoding`](raft_actor::Encoding). The answer has the same format, except that errors are always JSON.
//! Everything else is in headers. `docs/src/reference/http-api.md` also describes batches of these requests.

use raft_actor::{
    sessions::{SessionId, SessionLimits},
    types::ClusterId,
};
use serde::{Deserialize, Serialize};

/// The content type of JSON.
pub const JSON: &str = "application/json";
/// The content type of postcard.
pub const POSTCARD: &str = "application/postcard";
/// The content type of [`Encoding::MessagePack`](raft_actor::Encoding::MessagePack).
pub const MESSAGE_PACK: &str = "application/vnd.raft-actor.msgpack";

/// The cluster that the client wants to reach. Optional.
pub const CLUSTER_HEADER: &str = "raft-cluster-id";
/// The Raft group that the client wants to reach. Optional if the program has only one group.
pub const GROUP_HEADER: &str = "raft-group";
/// The shard of a request. Sessions and queries without a routing key need it.
pub const SHARD_HEADER: &str = "raft-shard";
/// In an answer from a shard: the leader of its group, if the node knows it.
pub const LEADER_HEADER: &str = "raft-leader";
/// In a follower's response to a write without shards: its leader.
pub const FORWARDS_TO_HEADER: &str = "raft-forwards-to";
/// The node that has answered.
pub const FROM_HEADER: &str = "raft-from-node";
/// The session of a write. Without it, a write that is sent twice is applied twice.
pub const SESSION_HEADER: &str = "raft-session";
/// The number of a write in its session.
pub const SEQUENCE_HEADER: &str = "raft-sequence";
/// The lowest number of a write whose answer the client still needs. Optional.
pub const LOWEST_AWAITED_HEADER: &str = "raft-lowest-awaited";
/// The idempotency key of a write, which replaces a session.
pub const IDEMPOTENCY_KEY_HEADER: &str = "idempotency-key";
/// How recent the answer to a query must be: a [`Consistency`](raft_actor::Consistency). Optional.
pub const CONSISTENCY_HEADER: &str = "raft-consistency";

/// Opens a session. All fields are optional.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct OpenSession {
    /// The name of the session. If there is a session with this name, it continues.
    pub name: Option<String>,
    /// A random number, if the session has a name. If another client opens the session with another number,
    /// the cluster rejects all further writes of the previous client.
    pub client: u64,
    /// The limits of the session.
    pub limits: Option<SessionLimits>,
}

/// The answer to [`OpenSession`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenedSession {
    /// The new id of the session.
    pub session: SessionId,
    /// Whether the session has a name, and already contains writes.
    pub is_resumed: bool,
    /// The cluster of the session.
    pub cluster_id: ClusterId,
}
