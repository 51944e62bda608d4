//! The actors of a node. [`messages`] lists every message that they exchange. Each actor has its own file:
//!
//! * [`consensus`] owns the core. It turns messages into inputs, passes them to the core in batches, and
//!   carries out the effects.
//! * [`election_timer`] reports that the election timeout has passed.
//! * [`replicator`] keeps the connection to one peer and sends messages to it. There is one per peer.
//! * [`log_store`] writes and reads the log. It flushes each group of writes once.
//! * [`applier`] owns the state machine. Its watchdog notices if the state machine hangs.
//! * [`snapshotter`] writes, sends and receives snapshots.
//!
//! All Raft rules are in the core, none in the actors. They report each of its steps to an [`observer`],
//! such as a [`trace`], and its changes as [`events`].

pub(crate) mod applier;
pub(crate) mod consensus;
pub(crate) mod election_timer;
pub mod events;
pub(crate) mod expected_disk;
pub(crate) mod log_store;
pub(crate) mod messages;
pub mod observer;
pub(crate) mod overload;
pub(crate) mod replicator;
pub(crate) mod shutdown_state;
pub(crate) mod snapshotter;
pub mod trace;
