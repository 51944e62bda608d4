//! What the command `raft-storage` does with the directory of a stopped node.

pub mod convert;
mod data_folder;
#[cfg(feature = "tool")]
pub(crate) mod database;
pub mod inspect;
pub(crate) mod read_only_disk;
pub mod repair;
mod shared_log;
pub(crate) mod stopped;
pub mod survivor;
