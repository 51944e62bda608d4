#![doc = include_str!("../README.md")]
//!
//! # How the code is organized
//!
//! * [`status`], [`cluster`], [`groups`], [`changes`], [`events`] and [`error`] contain the JSON of requests
//!   and responses.
//! * [`requests`] describes the requests of an application's clients.
//! * [`Outcome`] decides whether a failed request was applied, and [`Reason`] names the cause of an error.
//! * [`summary()`] describes a cluster in plain words.
//! * [`Address`], [`parse_list`], [`parse_duration`], [`parse_size`] and [`parse_path`] parse typed values.
//! * [`certificates`] describes the certificates of nodes and clients, and [`tokens`] the tokens of clients.

mod auth;
mod batch;
pub mod changes;
pub mod cluster;
mod describe;
pub mod error;
pub mod events;
pub mod groups;
#[doc(hidden)]
pub mod internal;
mod login;
mod outboxes;
mod outcome;
mod parse;
mod paths;
mod placeholder;
mod reason;
pub mod requests;
pub mod status;
mod tables;

pub use auth::{certificates, certificates::CallerRole, tokens};
pub use cluster::Cluster;
pub use describe::{
    comparison::Compared,
    health::{Finding, HealthReport},
    printable::printable,
    summary,
    summary::summary,
};
pub use error::ApiError;
pub use outboxes::{OutboxBacklog, WaitingEvent};
pub use outcome::Outcome;
pub use parse::{
    ParseError,
    address::Address,
    is_blank,
    path::parse_path,
    quantity::{parse_duration, parse_duration_in, parse_integer, parse_size},
    words::{is_variable_on, normalize_log_filter, parse_bool, parse_consistency, parse_list},
};
pub use placeholder::Placeholder;
pub use reason::Reason;
pub use status::NodeStatus;
