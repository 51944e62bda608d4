//! The integration tests of raft-net-http, in one binary. They use real connections.

mod api;
mod endpoint;
mod fuzz;
mod groups;
mod guard;
mod ports;
mod process;
mod requests;
mod serde_types;
mod sessions;
mod settings;
mod shutdown;
mod suite;
mod support;
mod tls;
mod tokens;
mod transport;
mod wire;
