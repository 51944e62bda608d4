#![doc = include_str!("../README.md")]
//!
//! # How it is built
//!
//! * [`FileLog`] and [`FileSnapshots`] are what a node uses. [`SharedGroupStorage`] keeps all groups of a
//!   sharded application in one log. Everything else supports them.
//! * [`repair::SelfRepair`] repairs a directory before its node starts. The command `raft-storage` checks,
//!   repairs, recovers and converts the directory of a stopped node.
//! * The module `store` keeps the state of an application in typed tables. It needs the feature `store`.
//! * [`disk`] is the trait for all file access. Tests replace it with a disk in memory.
//! * `raft-storage-file/FORMAT.md` describes all files.
//!
//! To read the code, follow an entry through `log/`: `file_log` passes a write to the thread of the log, and
//! `store` carries it out. It encodes the entries as a `frame`, and appends this frame to the newest
//! `segment`. After a restart, `recovery` decides which frames are valid.
//!
//! This crate works on Unix systems only.

pub mod disk;
mod encoding;
mod error;
mod identity;
#[doc(hidden)]
pub mod internal;
mod layout;
mod log;
mod old_data;
mod removal;
mod repair_limit;
mod shared;
mod snapshots;
#[cfg(feature = "store")]
pub mod store;
#[cfg(any(feature = "store", feature = "tool"))]
mod store_format;
#[cfg(feature = "testkit")]
mod testing;
mod tools;

pub use identity::Identity;
pub use log::{file_log::FileLog, options::Options};
pub use shared::storage::SharedGroupStorage;
pub use snapshots::FileSnapshots;
#[cfg(feature = "testkit")]
pub use testing::{simulated_disk, simulation};

/// Repairs the data directory of a node before it starts.
pub mod repair {
    pub use crate::tools::repair::SelfRepair;
}
