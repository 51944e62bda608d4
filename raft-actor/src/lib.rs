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

// ARCHITECTURE.md says what each folder holds, and which ones it may import.
mod actors;
mod backups;
mod codec;
pub mod core;
mod environment;
mod host;
mod model;
pub mod node;
pub mod shards;
mod state;

// For our other crates.
#[doc(hidden)]
pub mod internal;

// The public modules inside the folders.
#[cfg(feature = "actix")]
#[doc(inline)]
pub use node::actix;
#[doc(inline)]
pub use {
    actors::{events, observer, trace},
    codec::backup_file as backup,
    environment::{runtime, storage, transport},
    model::{config, entry, error, membership, message, meters, status, types},
    node::{client, groups},
    state::{sessions, state_machine},
};

#[cfg(feature = "actix")]
pub use environment::runtime::ActixRuntime;
#[cfg(feature = "tokio")]
pub use environment::runtime::TokioRuntime;
pub use {
    model::{
        config::Config,
        entry::SnapshotView,
        error::{ClientError, ReadError, StartError, WriteError},
        membership::{Membership, MembershipChange},
        meters::Meters,
        status::Status,
        types::{ClusterId, ClusterTime, GroupId, LogId, LogIndex, NodeId, Role, ShardId, Term, Unsupported},
    },
    node::{
        Consistency, FeedError, FeedEvent, FeedReader, Leading, Node, NodeBuilder, RetryAfter,
        ShutdownOutcome,
        client::{Client, ClientConfig, Producer},
        groups::Groups,
    },
    shards::{ShardClient, Sharded, ShardedNode},
    state::{
        sessions::Sessions,
        state_machine::{
            Batch, BatchStateMachine, Digest, Encoding, Feed, FeedView, NamedOutbox, Outbox, OutboxFull,
            Position, Queries, SerdeMachine, StateMachine, StateMachineError, Transient,
        },
    },
};

/// The release of this framework, such as `0.1.3`. It is unrelated to the version of an application's
/// commands. Print it if your program defines its own command line.
pub const FRAMEWORK_VERSION: &str = env!("CARGO_PKG_VERSION");
