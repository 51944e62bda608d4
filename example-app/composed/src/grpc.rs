//! A transport on gRPC. **It has no TLS and no authentication.** Anyone who reaches its port can pretend to
//! be a node, and so read and change all data. The setting `certs` protects only the HTTP port.

mod client;
mod server;

use std::time::Duration;

use raft_actor::{ClusterId, NodeId};

pub use self::{
    client::GrpcTransport,
    server::{bind, serve},
};

mod proto {
    #![allow(unused_qualifications, clippy::all, clippy::too_many_lines, reason = "the code is generated")]
    tonic::include_proto!("composed.v1");
}

/// The limit for a connection attempt, and for the time without progress.
pub const TIMEOUT: Duration = Duration::from_secs(5);

/// Pings find a peer that has vanished, even if the messages are too small to fill a buffer.
const PING_INTERVAL: Duration = Duration::from_secs(2);

/// A batch travels in parts. So each part shows progress, and none exceeds tonic's limit of 4 MiB.
const PART_BYTES: usize = 64 << 10;

/// The receiver closes a link whose batch grows beyond this size.
const BATCH_BYTES_MAX: usize = 512 << 20;

/// The name of the metadata with which a caller says whom it wants to reach.
const TARGET: &str = "raft-target";

fn target(cluster: ClusterId, node: NodeId) -> String {
    format!("{}/{}", cluster.0, node.0)
}
