//! Connections between nodes.

pub(crate) mod beside_http;
pub(crate) mod discovery;
pub mod endpoint;
pub mod handshake;
pub(crate) mod http_addresses;
pub(crate) mod join;
pub mod requests;
pub mod transport;
