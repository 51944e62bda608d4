//! The route with which a client checks its login.
#![allow(missing_docs, reason = "the items are no part of the stable API")]

use std::time::Duration;

use raft_actor::types::ClusterId;
use serde::{Deserialize, Serialize};

pub const LOGIN_PATH: &str = "/raft/v1/login";
pub const OPENAPI_PATH: &str = "/raft/v1/openapi.json";

/// The response from [`LOGIN_PATH`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct LoginAccepted {
    pub cluster_id: ClusterId,
    pub key_lifetime_ms: u64,
}

impl LoginAccepted {
    /// Returns how long a client may retry a write. A retry must arrive while the cluster knows its key.
    pub fn retry_period(self) -> Duration {
        Duration::from_millis(self.key_lifetime_ms / 2)
    }
}
