//! The timeouts of the HTTP servers.

use std::time::Duration;

use raft_actor::config::Config;

#[derive(Clone, Copy)]
pub(super) struct Timeouts {
    pub(super) idle: Duration,
    pub(super) drain: Duration,
    /// How long the node keeps running for the requests in progress, after the drain period.
    pub(super) requests: Duration,
    /// How long the servers wait for responses and streams, after the node has stopped. actix takes seconds.
    pub(super) shutdown_seconds: u64,
}

impl Timeouts {
    pub(super) fn of(config: &Config) -> Timeouts {
        Timeouts {
            idle: config.idle_timeout,
            drain: config.drain_period,
            requests: config.request_timeout,
            shutdown_seconds: config.shutdown_timeout.as_secs().max(2),
        }
    }
}

impl Default for Timeouts {
    fn default() -> Timeouts {
        Timeouts::of(&Config::default())
    }
}
