//! Scheduled backups, and the log archive beside them.
//!
//! Each node runs the schedule on a thread of its own, which may block for as long as the destination wants.
//! The files at the destination tell a node whether a backup is due.

pub(crate) mod archive;
mod attempt;
#[cfg(feature = "s3")]
mod bucket;
#[cfg(feature = "s3")]
mod bucket_variables;
mod destination;
mod directory;
pub(crate) mod fetch;
pub(crate) mod init;
mod lineage;
pub(crate) mod location;
mod name;
pub(crate) mod progress;
mod retention;
pub(crate) mod schedule;
#[cfg(feature = "s3")]
mod secrets;
mod source;

pub(crate) const LOG_TARGET: &str = "raft_net_http::backups";
