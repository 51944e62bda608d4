//! The requests about outboxes.

use std::collections::BTreeMap;

use raft_actor_protocol::{OutboxBacklog, WaitingEvent};
use serde_json::json;

use super::Operator;
use crate::http::ClientError;

impl Operator {
    /// Returns the backlog of each outbox that has a delivery, by name.
    ///
    /// # Errors
    ///
    /// Every [`ClientError`] except [`ClientError::Unknown`].
    pub fn outboxes(&self) -> Result<BTreeMap<String, OutboxBacklog>, ClientError> {
        self.repeat(|| self.http.get("/raft/v1/outboxes"))
    }

    /// Returns the oldest events of an outbox: about 100 for each group, and at least one for each shard.
    ///
    /// # Errors
    ///
    /// Every [`ClientError`] except [`ClientError::Unknown`].
    pub fn waiting_events(&self, outbox: &str) -> Result<Vec<WaitingEvent>, ClientError> {
        self.repeat(|| self.http.read("/raft/v1/outboxes/events", &json!({ "outbox": outbox })))
    }

    /// Discards the event with this idempotency key. It must be the oldest one of its outbox or its shard.
    ///
    /// # Errors
    ///
    /// Every [`ClientError`].
    pub fn skip_event(&self, outbox: &str, key: &str) -> Result<(), ClientError> {
        self.post("/raft/v1/outboxes/skip", &json!({ "outbox": outbox, "key": key }))
    }
}
