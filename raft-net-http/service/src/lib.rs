#![doc = include_str!("../README.md")]
#![doc = include_str!("guide.md")]

#[cfg(feature = "axum")]
mod axum_server;
mod builder;
mod call;
mod callers;
mod client;
mod conversion;
mod defaults;
mod embedding;
mod error;
mod event_stream;
mod first_write;
mod form;
mod handle;
mod idempotency_key;
mod initial_state;
#[doc(hidden)]
pub mod internal;
mod kind;
mod leading;
mod logging;
mod login;
mod malformed_header;
mod offline;
mod old_data;
#[cfg(feature = "openapi")]
mod openapi;
#[cfg(feature = "redb")]
mod operator_tables;
mod parts;
mod plain_write;
mod server;
mod server_parts;
mod session;
mod single;
mod start_error;
mod storage;
#[cfg(feature = "redb")]
pub mod store;
mod strict_json;
#[cfg(feature = "testing")]
pub mod testing;
mod witness;
mod write;

// If both kinds have a method with one name, rustdoc links to the first. So this module follows `single`, and
// a link to its method needs an anchor.
mod sharded;

/// The types behind [`Service`], [`ShardedService`] and their builders, for code that works with both kinds.
pub mod generic {
    pub use crate::{builder::Builder, handle::Handle, kind::Kind, sharded::Shards, single::Single};
}

#[cfg(feature = "axum")]
pub use axum;
#[doc(no_inline)]
pub use {
    actix_web::{self, web},
    raft_actor::{
        self, BatchStateMachine, ClientConfig, ClusterTime, Consistency, Feed, FeedError, FeedEvent,
        FeedReader, FeedView, NamedOutbox, Outbox, OutboxFull, Position, Queries, RetryAfter, SerdeMachine,
        ShardId, Sharded, SnapshotView, StateMachine, StateMachineError, Transient, outbox, shards::shard_of,
    },
    raft_actor_admin::{self, prometheus_client},
    raft_actor_client::{
        self, ConnectOptions, Interface, RoutingKey,
        error::{Done, ErrorKind},
    },
    raft_net_http::{
        self, Settings, cannot_start,
        settings::{Definition, Values},
    },
    raft_storage_file, tokio,
};

pub use self::{
    call::Call,
    client::{Client, Producer, ShardClient, connect, connect_named, connect_sharded},
    conversion::Conversion,
    error::Error,
    event_stream::{EventStream, LastEventId},
    idempotency_key::IdempotencyKey,
    leading::Leading,
    login::{Caller, Identity, Login, RequestHeaders},
    session::Session,
    sharded::{CustomShardedService, ShardedService, start::ShardedServiceBuilder},
    single::{CustomService, Service, start::ServiceBuilder},
    start_error::into_send_sync,
    strict_json::StrictJson,
    witness::serve_witness,
};
