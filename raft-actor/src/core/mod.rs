//! The core of a node: all Raft rules, without any I/O.
//!
//! [`Raft`] is a plain struct with one important method. [`Raft::step`] takes the time and an [`Input`],
//! which is something that has happened. It returns [`Effect`]s, which are things to do. For example, when a
//! follower receives new entries:
//!
//! 1. The input [`Input::Receive`] contains the leader's message.
//! 2. The core returns [`Effect::Write`] with the entries.
//! 3. When they are on disk, the caller reports [`Input::Flushed`].
//! 4. Only now does the core return [`Effect::Send`] with the acknowledgement.
//!
//! The core never waits and reads no clock, and its random numbers come from a seed. So the same inputs
//! always have the same effects.
//!
//! To read the code, begin with `interface.rs`, `step.rs` and `state.rs`. Each other file is one chapter of
//! the Raft paper or the thesis, or one of the data structures `log.rs` and `progress.rs`. The page
//! "Inside a node" of the book says what the core adds to the paper.
//!
//! # Rules for the caller
//!
//! * Carry out the effects in order, and report their results as inputs.
//! * Call [`Raft::step`] with [`Input::Tick`] when [`Raft::deadline`] has passed.
//! * Under load, pass several inputs together to [`Raft::step_batch`]. Such a batch causes at most one write,
//!   and normally one AppendEntries message per peer and one [`Effect::Apply`].
//! * Call [`Raft::with_snapshots`] if the node has snapshot storage. Otherwise, the core never purges the
//!   log, and accepts no snapshots from other nodes.
//!
//! The core drops messages that no correct node sends. No message makes a node panic, with one exception: if
//! a leader contradicts a committed entry, the core panics. If it continued, it would lose data.
//!
//! # Example
//!
//! A cluster with a single node elects itself and commits a command:
//!
//! ```
//! use raft_actor::{
//!     config::Config,
//!     core::{Effect, Input, Raft},
//!     entry::LogState,
//!     membership::Membership,
//!     types::{LogIndex, NodeId, Role, Time},
//! };
//!
//! let members = Membership::new([(NodeId(1), "here".to_owned())])?;
//! let mut raft = Raft::new(NodeId(1), &Config::default(), 42, Time(0), LogState::default(), members);
//!
//! // After the election timeout, the node votes for itself and writes the vote to disk.
//! let now = raft.deadline();
//! let effects = raft.step(now, Input::Tick);
//! assert!(effects.iter().any(|effect| matches!(effect, Effect::Write(_))));
//! // The vote counts when it is flushed. Then the node leads, and writes the first entry of its term.
//! raft.step(now, Input::Flushed { sequence: 1 });
//! assert_eq!(raft.role(), Role::Leader);
//!
//! // With a single node, a command is committed when it is flushed.
//! raft.step(now, Input::Propose { commands: vec!["x = 1".into()] });
//! assert_eq!(raft.commit_index(), LogIndex(0));
//! let effects = raft.step(now, Input::Flushed { sequence: 3 });
//! assert_eq!(raft.commit_index(), LogIndex(2));
//! assert!(effects.iter().any(|effect| matches!(effect, Effect::Apply(entries) if entries.len() == 2)));
//! # Ok::<(), raft_actor::membership::MembershipError>(())
//! ```

// The interface, and one step.
mod interface;
mod state;
mod step;

// The rules of Raft.
mod apply_failures;
mod bootstrap;
mod cluster_time;
mod commit;
mod election;
mod eligibility;
mod eviction;
mod failure_reports;
mod healing;
mod health;
mod housekeeping;
mod identity;
mod leader_first;
mod lost_disks;
mod readiness;
mod reads;
mod reconfiguration;
mod replication;
mod restart;
mod retention;
mod size;
mod skip;
mod skip_decisions;
mod snapshots;
mod space;
mod spares;
mod stalls;
mod stand_ins;
mod successors;
mod trailing;
mod transfer;

// Data structures.
mod log;
mod progress;

pub use self::{
    interface::{Effect, Effects, Input, LogReader},
    state::Raft,
    step::TERM_JUMP_MAX,
};
pub(crate) use self::{
    restart::{Contradiction, Obstacle},
    skip::{TICK, counter_floor, first_term},
};
