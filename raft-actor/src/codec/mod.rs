//! Turns the values of an application into bytes and hashes, and checks that they read back unchanged.
//! Logs, snapshots and backups contain the results, so a released format never changes.

pub mod backup_file;
pub(crate) mod budget;
pub(crate) mod comparison;
pub(crate) mod digest;
pub(crate) mod encoding;
pub(crate) mod guard;
pub(crate) mod message_pack;
pub(crate) mod own_check;
