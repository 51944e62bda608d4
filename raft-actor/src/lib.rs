#![doc = include_str!("../README.md")]
//!
//! # Where to start
//!
//! - [`StateMachine`]: what you implement.
//! - [`Node`]: starts a node, writes and reads.
//! - [`Client`]: retries writes without applying them twice.
//! - [`Config`]: timeouts and limits.
//! - [`error`]: what can fail, and what to do about it.
//! - [`Groups`]: runs several Raft groups in one process. [`shards`] spreads data over them.
//! - [`LogStorage`](storage::LogStorage), [`SnapshotStorage`](storage::SnapshotStorage),
//!   [`GroupStorage`](storage::GroupStorage), [`Transport`](transport::Transport) and
//!   [`Runtime`](runtime::Runtime): the parts that you can replace, each with its contract.
//! - [`core`]: makes every Raft decision, and does no I/O. An [`observer`] receives each of its steps.

// Terms that all other modules use.
pub mod entry;
mod executed;
mod extensions;
pub mod membership;
pub mod message;
mod receipt;
mod stored;
pub mod types;

// Plain data.
pub mod config;
pub mod error;
pub mod meters;
pub mod status;

// Traits that connect a node to the outside.
pub mod runtime;
mod snapshot;
pub mod state_machine;
pub mod storage;
mod transfer_error;
pub mod transport;

// Raft's decisions.
pub mod core;
mod notation;
pub mod observer;
pub mod trace;

// The running node.
pub(crate) mod actors;
pub mod backup;
pub mod events;
pub mod node;
pub(crate) mod shutdown;

// For applications.
mod backups;
pub mod client;
pub mod groups;
mod host;
mod replica;
pub mod sessions;
pub mod shards;

// For our other crates.
#[doc(hidden)]
pub mod internal;
mod offline;

// For the data of earlier releases.
mod old_data;

// For actix users.
#[cfg(feature = "actix")]
pub mod actix;

#[cfg(feature = "actix")]
pub use runtime::ActixRuntime;
#[cfg(feature = "tokio")]
pub use runtime::TokioRuntime;
pub use {
    client::{Client, ClientConfig, Producer},
    config::Config,
    entry::SnapshotView,
    error::{ClientError, ReadError, StartError, WriteError},
    groups::Groups,
    membership::{Membership, MembershipChange},
    meters::Meters,
    node::{
        Consistency, FeedError, FeedEvent, FeedReader, Leading, Node, NodeBuilder, RetryAfter,
        ShutdownOutcome,
    },
    sessions::Sessions,
    shards::{ShardClient, Sharded, ShardedNode},
    state_machine::{
        Batch, BatchStateMachine, Digest, Encoding, Feed, FeedView, NamedOutbox, Outbox, OutboxFull,
        Position, Queries, SerdeMachine, StateMachine, StateMachineError, Transient,
    },
    status::Status,
    types::{ClusterId, ClusterTime, GroupId, LogId, LogIndex, NodeId, Role, ShardId, Term, Unsupported},
};

/// The release of this framework, such as `0.1.3`. It is unrelated to the version of an application's
/// commands. Print it if your program defines its own command line.
pub const FRAMEWORK_VERSION: &str = env!("CARGO_PKG_VERSION");
