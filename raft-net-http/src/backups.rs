//! Scheduled backups.
//!
//! Each node runs the schedule on a thread of its own, which may block for as long as the destination wants.
//! The nodes share no state: the files at the destination tell a node whether a backup is due.

mod attempt;
#[cfg(feature = "s3")]
mod bucket;
#[cfg(feature = "s3")]
mod bucket_variables;
pub(crate) mod destination;
pub(crate) mod directory;
pub(crate) mod lineage;
pub(crate) mod location;
pub(crate) mod name;
pub(crate) mod progress;
pub(crate) mod schedule;
#[cfg(feature = "s3")]
mod secrets;
mod source;

pub(crate) const LOG_TARGET: &str = "raft_net_http::backups";
