//! One log for all groups of a node. Begin with `storage`.
//!
//! The shared log is an ordinary log whose entries are [`record`]s. So it has the same segments and frames,
//! and the same rules for incomplete writes and damage. A frame holds the records of all groups that had
//! something to write, and takes one flush.
//!
//! A group keeps its own directory, with its snapshots and a META that says that its entries are in the
//! shared log. This META alone decides whether the group exists. Records without one are deleted when their
//! space is needed, so a removed replica never returns.

mod deletion;
pub(crate) mod group_log;
pub(crate) mod index;
mod lost_snapshot;
pub(crate) mod member;
pub(crate) mod read;
mod reclaim;
pub(crate) mod record;
mod scrub;
pub(crate) mod storage;
pub(crate) mod store;
mod threads;
