#![doc = include_str!("../README.md")]
//!
//! # How the code is organized
//!
//! * [`status`], [`cluster`], [`groups`], [`changes`], [`events`] and [`error`] contain the JSON of requests
//!   and answers. Servers use these types, too.
//! * [`requests`] describes the requests of an application's clients.
//! * [`summary()`] says in plain words how a cluster is, [`words`] how each node is, and [`story`] what has
//!   happened.
//! * [`certificates`] describes the certificates of nodes and clients, and [`tokens`] the tokens of clients.
//!   With the feature `tls`, both also create them.
//! * With the feature `http`, which is on by default, `Operator` sends the requests of operators, and
//!   `HttpClient` finds a node that answers. `connect` returns a [`Client`](raft_actor::Client) for an
//!   application's commands and queries.

mod advice;
pub mod certificates;
pub mod changes;
pub mod cluster;
pub mod error;
pub mod events;
pub mod groups;
mod health;
#[cfg(feature = "http")]
pub mod http;
#[cfg(feature = "http")]
pub mod operator;
#[cfg(feature = "http")]
pub mod remote;
pub mod requests;
pub mod status;
pub mod story;
pub mod summary;
pub mod tokens;
pub mod words;

pub use certificates::CallerRole;
pub use cluster::Cluster;
pub use error::ApiError;
pub use health::{Finding, HealthReport};
#[cfg(feature = "http")]
pub use http::{ClientError, HttpClient};
#[cfg(feature = "http")]
pub use operator::Operator;
#[cfg(feature = "http")]
pub use remote::{ConnectOptions, connect, connect_named, connect_sharded};
pub use status::NodeStatus;
pub use summary::summary;
