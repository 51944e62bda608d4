//! The destinations of scheduled backups, and the backups that an operator names. `raft-actor` has the
//! schedule and the log archive.

#[cfg(feature = "s3")]
mod bucket;
#[cfg(feature = "s3")]
mod bucket_variables;
mod directory;
pub(crate) mod fetch;
mod folder;
pub(crate) mod init;
pub(crate) mod location;
pub(crate) mod place;
#[cfg(feature = "s3")]
mod secrets;
