//! The log and the snapshots in redb. Each has its own file, because redb runs one write transaction at a
//! time, and a snapshot must not delay the log.
//!
//! A full disk stops the node. redb refuses all writes after a failed commit, so this storage can't return
//! `StorageError::no_space`, which promises that the call can be repeated.
//!
//! After a crash, redb takes a damaged last commit for a torn write, and drops it. To tell the two apart,
//! call `set_two_phase_commit` in `Engine::commit`, which costs a second fsync.

mod engine;
mod log;
mod scrubber;
mod snapshots;
mod tables;

pub use self::{engine::Engine, log::RedbLog, snapshots::RedbSnapshots};
