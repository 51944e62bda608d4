//! The outboxes of an application, as operators see them.

use serde::{Deserialize, Serialize};

/// The backlog of an outbox in the whole cluster. `GET /raft/v1/outboxes` returns one for each name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OutboxBacklog {
    /// The number of undelivered events.
    pub waiting: u64,
    /// How much of the capacity they use. With shards, the fullest outbox counts.
    pub full_percent: u64,
    /// How long the oldest one has waited at least.
    pub age_seconds: u64,
}

/// An undelivered event, from `POST /raft/v1/outboxes/events`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WaitingEvent {
    /// Its idempotency key.
    pub key: String,
    /// The first 500 characters of the event, in a notation like JSON.
    pub text: String,
    /// Why its last attempt has failed, if one has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}
