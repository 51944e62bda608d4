//! Connections between nodes.

pub(crate) mod beside_http;
pub(crate) mod discovery;
pub mod endpoint;
pub(crate) mod handshake;
pub(crate) mod http_addresses;
pub(crate) mod join;
pub(crate) mod requests;
pub mod transport;
