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

    /// Returns the events whose last attempt has failed: the oldest 10,000 of each group.
    ///
    /// # Errors
    ///
    /// Every [`ClientError`] except [`ClientError::Unknown`].
    pub fn failing_events(&self, outbox: &str) -> Result<Vec<WaitingEvent>, ClientError> {
        self.repeat(|| {
            self.http.read("/raft/v1/outboxes/events", &json!({ "outbox": outbox, "failing": true }))
        })
    }

    /// Does the same as [`Operator::skip_event`] for several events, and returns the keys of those that it
    /// has discarded.
    ///
    /// # Errors
    ///
    /// Every [`ClientError`].
    pub fn skip_events(&self, outbox: &str, keys: &[String]) -> Result<Vec<String>, ClientError> {
        self.post("/raft/v1/outboxes/skip", &json!({ "outbox": outbox, "keys": keys }))
    }

    /// Discards the event with this idempotency key. It must fail, or be the oldest one of its outbox or its
    /// shard.
    ///
    /// # Errors
    ///
    /// Every [`ClientError`].
    pub fn skip_event(&self, outbox: &str, key: &str) -> Result<(), ClientError> {
        self.post("/raft/v1/outboxes/skip", &json!({ "outbox": outbox, "key": key }))
    }
}
