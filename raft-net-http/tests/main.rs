//! The integration tests of raft-net-http, in one binary. They use real connections.

mod api;
mod backup_settings;
mod batches;
mod certificate_files;
mod endpoint;
mod fuzz;
mod groups;
mod guard;
mod parsers;
mod process;
mod releases;
mod requests;
mod secrets;
mod serde_types;
mod sessions;
mod setting_forms;
mod settings;
mod shutdown;
mod streams;
mod suite;
mod support;
mod tls;
mod tokens;
mod transport;
mod wire;
mod wording;

use raft_harness::ports;
