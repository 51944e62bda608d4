#![doc = include_str!("../README.md")]
//!
//! # How it is built
//!
//! * [`FileLog`] and [`FileSnapshots`] are what a node uses. [`SharedGroupStorage`] keeps all groups of a
//!   sharded application in one log. Everything else supports them.
//! * [`inspect`] checks a directory, and [`repair`] repairs it. [`survivor`] turns one surviving node into a
//!   new cluster, and [`convert`] moves groups into a shared log or out of it. The command `raft-storage`
//!   uses all four.
//! * [`disk`] is the trait for all file access. Tests replace it with a disk in memory.
//! * [`layout`] contains the names of all files. The page "File format" of the book describes their content.
//!
//! To read the code, follow an entry through `log/`: `file_log` passes a write to the thread of the log, and
//! `store` carries it out. It encodes the entries as a `frame`, and appends this frame to the newest
//! `segment`. After a restart, `recovery` decides which frames are valid.
//!
//! This crate works on Unix systems only.

mod compat;
pub mod disk;
mod encoding;
mod error;
mod identity;
#[doc(hidden)]
pub mod internal;
pub mod layout;
mod log;
mod removal;
mod repair_limit;
mod shared;
mod snapshots;
#[cfg(feature = "testkit")]
mod testing;
mod tools;

// On the struct itself, `hidden` would also hide `Send` and `Sync` from cargo-semver-checks.
#[doc(hidden)]
#[allow(deprecated, reason = "released programs use it")]
pub use compat::FileGroupStorage;
pub use identity::Identity;
pub use log::{file_log::FileLog, options::Options};
pub use shared::storage::SharedGroupStorage;
pub use snapshots::FileSnapshots;
#[cfg(feature = "testkit")]
pub use testing::{simulated_disk, simulation};
pub use tools::{convert, inspect, repair, survivor};
