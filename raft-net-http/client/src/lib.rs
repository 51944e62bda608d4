#![doc = include_str!("../README.md")]
//!
//! # How the code is organized
//!
//! * With the feature `http`, which is on by default, `Operator` sends the requests of operators, and
//!   `HttpClient` finds a node that answers. `connect` returns a [`Client`](raft_actor::Client) for an
//!   application's commands and queries.
//! * All other modules come from [`raft_actor_protocol`], which servers use, too.

#[cfg(feature = "http")]
mod endpoints;
#[cfg(feature = "http")]
mod headers;
#[cfg(feature = "http")]
pub mod http;
#[cfg(feature = "http")]
mod interface;
#[cfg(feature = "http")]
#[doc(hidden)]
pub mod internal;
#[cfg(feature = "http")]
pub mod operator;
#[cfg(feature = "http")]
pub mod remote;
#[cfg(feature = "tls")]
mod tls_errors;

#[cfg(feature = "http")]
pub use http::{ClientError, HttpClient};
#[cfg(feature = "http")]
pub use interface::{Interface, RoutingKey};
#[cfg(feature = "http")]
pub use operator::Operator;
// Whole modules, so that an item appears here whichever crate has enabled its feature.
#[doc(inline)]
pub use raft_actor_protocol::printable;
#[doc(inline)]
pub use raft_actor_protocol::{
    Address, ParseError, is_blank, is_variable_on, normalize_log_filter, parse_bool, parse_consistency,
    parse_duration, parse_duration_in, parse_integer, parse_list, parse_path, parse_size,
};
#[doc(inline)]
pub use raft_actor_protocol::{
    ApiError, CallerRole, Cluster, Compared, Finding, HealthReport, NodeStatus, Outcome, Placeholder, Reason,
    certificates, changes, cluster, error, events, groups, requests, status, summary, tokens,
};
pub use raft_actor_protocol::{OutboxBacklog, WaitingEvent};
#[cfg(feature = "http")]
pub use remote::{ConnectOptions, connect, connect_named, connect_sharded};
