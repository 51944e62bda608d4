#![doc = include_str!("../README.md")]
//!
//! # How it works
//!
//! Each node opens one long-lived connection to every other node, a *link*, and sends all its messages on it,
//! including replies. A link starts with an HTTP/1.1 request to `/raft/v1/link`, which upgrades it to a
//! WebSocket. Each WebSocket message contains a batch of Raft messages, for any number of groups.
//!
//! * [`transport`] opens links. It also notices when the other node no longer responds.
//! * [`endpoint`] accepts links in an actix-web application, and passes the messages to the node.
//! * [`api`] has routes for clients in other processes.
//! * [`wire`] describes the bytes of a batch.
//! * [`guard`] protects the routes of the application against requests from web pages, endless request
//!   bodies, and clients that use up memory.
//! * [`run()`] starts the HTTP servers of a node, and stops everything in the right order.
//! * [`LogWriter`] keeps the reader of the log from blocking a node.
//! * With the feature `tls`, [`Tls`] encrypts all connections, and identifies nodes and clients.
//! * [`Tokens`] identify clients without a certificate.
//! * With the feature `settings`, the module `settings` reads the settings of a node.
//!
//! Links have no queue, and lost messages are not repeated. If a link breaks, the sender gets an error and
//! opens a new link. Then it sends what the other node still needs.

pub mod api;
mod auth;
mod backups;
mod common;
#[doc(hidden)]
pub mod internal;
mod nodes;
mod peer;
mod server;
#[cfg(feature = "settings")]
pub mod settings;
pub mod wire;

pub use api::{Api, ShardApi};
pub use auth::{tls::Tls, tokens::Tokens};
pub use common::log_writer::LogWriter;
pub use peer::{
    endpoint::{self, Endpoint},
    transport::{self, HttpTransport},
};
pub use server::{
    guard::{self, RequestGuard},
    run::{self, Listen, cannot_start, run},
};
#[cfg(feature = "settings")]
pub use settings::Settings;
pub use wire::FrameLimits;
