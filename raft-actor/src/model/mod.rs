//! The plain data that all other modules use: ids, entries, messages, the membership, the settings, the
//! status and the errors. Nothing here waits or does I/O.

pub mod config;
pub mod entry;
pub mod error;
pub(crate) mod executed;
pub(crate) mod extensions;
pub mod membership;
pub mod message;
pub mod meters;
pub(crate) mod postcard_values;
pub(crate) mod receipt;
pub(crate) mod snapshot_meta;
pub mod status;
pub(crate) mod transfer_error;
pub mod types;
