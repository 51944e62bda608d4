//! Connections between nodes.

pub mod endpoint;
pub mod handshake;
pub mod requests;
pub mod transport;
