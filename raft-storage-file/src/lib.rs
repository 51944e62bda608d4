#![doc = include_str!("../README.md")]
//!
//! # How it is built
//!
//! * [`FileLog`] and [`FileSnapshots`] are what a node uses. [`FileGroupStorage`] opens them for each group
//!   of a sharded application. Everything else supports them.
//! * [`inspect`] checks a directory, and [`repair`] repairs it. [`survivor`] turns one surviving node into a
//!   new
//!   cluster. The command `raft-storage` uses all three.
//! * [`disk`] is the trait for all file access. Tests replace it with a disk in memory.
//! * [`layout`] contains the names of all files. The page "File format" of the book describes their content.
//!
//! To read the code, follow an entry to the disk: `file_log` passes a write to the thread of the log, and
//! `store` carries it out. It encodes the entries as a `frame`, and appends this frame to the newest
//! `segment`. After a restart, `recovery` decides which frames are valid.
//!
//! This crate works on Unix systems only.

pub mod disk;
mod encoding;
mod error;
mod file_log;
mod frame;
mod frame_index;
mod groups;
mod hard_state;
mod identity;
pub mod inspect;
pub mod layout;
mod live_files;
mod log_scrub;
mod options;
mod preallocation;
mod read;
mod read_only_disk;
mod recovery;
pub mod repair;
mod segment;
#[cfg(feature = "testkit")]
pub mod simulated_disk;
#[cfg(feature = "testkit")]
pub mod simulation;
mod snapshot_file;
mod snapshots;
mod store;
pub mod survivor;

pub use file_log::FileLog;
pub use groups::FileGroupStorage;
pub use identity::Identity;
pub use options::Options;
pub use snapshots::FileSnapshots;
