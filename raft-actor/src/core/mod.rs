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
//! The core has two parts. The *protocol* has the rules of Raft, and all others on which safety depends. The
//! *autopilot* decides when to replace a member or the leader, and the protocol checks each such decision. To
//! read the code, begin with `interface.rs`, `raft.rs` and `protocol/mod.rs`.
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

/// Gives [`Raft`] getters or builder methods of the protocol.
macro_rules! forward {
    ($($(#[$doc:meta])* $vis:vis fn $name:ident(&self $(, $arg:ident: $type:ty)*) -> $result:ty;)*) => {
        impl Raft {$(
            $(#[$doc])*
            #[inline]
            $vis fn $name(&self $(, $arg: $type)*) -> $result {
                self.protocol.$name($($arg),*)
            }
        )*}
    };
    ($($(#[$doc:meta])* $vis:vis fn $name:ident(self $(, $arg:ident: $type:ty)*) -> Raft;)*) => {
        impl Raft {$(
            $(#[$doc])*
            $vis fn $name(self $(, $arg: $type)*) -> Raft {
                Raft { protocol: self.protocol.$name($($arg),*), ..self }
            }
        )*}
    };
}

mod autopilot;
mod interface;
mod protocol;
mod raft;

pub(crate) use self::protocol::{
    ApplicationPart, Contradiction, KeptSnapshot, Obstacle, TICK, Unarchived, counter_floor, first_term,
};
pub use self::{
    interface::{Effect, Effects, Input, LogReader},
    protocol::TERM_JUMP_MAX,
    raft::Raft,
};
