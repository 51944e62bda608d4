//! Connections between nodes.

pub mod endpoint;
pub mod handshake;
pub(crate) mod join;
pub mod requests;
pub mod transport;
