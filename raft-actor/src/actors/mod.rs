//! The actors of a node. [`messages`] lists every message that they exchange. Each actor has its own file:
//!
//! * [`consensus`] owns the core. It turns messages into inputs, passes them to the core in batches, and
//!   carries out the effects.
//! * [`replicator`] keeps the connection to one peer and sends messages to it. There is one per peer.
//! * [`log_store`] writes and reads the log. It flushes each group of writes once.
//! * [`applier`] owns the state machine. Its [`watchdog`] notices if the state machine hangs.
//! * [`snapshotter`] writes, sends and receives snapshots.
//! * [`scrub`] checks the storages in the background.
//!
//! The other files contain what the consensus actor keeps track of: the clients that wait for [`writes`] and
//! [`reads`], what is sent on to the leader ([`forwarding`]), the other nodes ([`peers`]) with their
//! [`addresses`] and [`rejections`], [`unusable`] data from the leader, and the numbers for monitoring
//! ([`metering`]).
//!
//! All Raft rules are in the core, none in the actors.

mod addresses;
pub(crate) mod applier;
pub(crate) mod consensus;
pub(crate) mod forwarding;
pub(crate) mod log_store;
pub(crate) mod messages;
pub(crate) mod metering;
pub(crate) mod peers;
pub(crate) mod reads;
mod rejections;
pub(crate) mod replicator;
pub(crate) mod scrub;
pub(crate) mod snapshotter;
pub(crate) mod stalled_peers;
pub(crate) mod unusable;
mod watchdog;
pub(crate) mod writes;
