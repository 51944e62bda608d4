//! The public type of the core, which joins the protocol and the autopilot in each step.

mod for_actors;
mod halt_advice;

use std::{collections::BTreeMap, time::Duration};

use super::{Effects, Input, autopilot::Autopilot, protocol::Protocol};
use crate::model::{
    config::Config,
    entry::{LogState, SnapshotMeta},
    membership::Membership,
    message::IdentityMismatch,
    status::Status,
    types::{ClusterTime, GroupId, LogId, LogIndex, NodeId, Role, SenderIdentity, Term, Time},
};

/// The Raft state of one node. The [module documentation](super) explains how to use it.
#[derive(Clone, Debug)]
pub struct Raft {
    protocol: Protocol,
    autopilot: Autopilot,
}

impl Raft {
    /// Creates the core of a node that starts or restarts. `state` is the state that the log storage has
    /// recovered.
    ///
    /// `base` contains the members if the log has no member list. `seed` determines the election timeouts.
    /// Use a different seed on every node. Otherwise, several nodes start elections at the same time. The
    /// configuration must be valid (see [`Config::validate`]).
    pub fn new(id: NodeId, config: &Config, seed: u64, now: Time, state: LogState, base: Membership) -> Raft {
        Raft { protocol: Protocol::new(id, config, seed, now, state, base), autopilot: Autopilot::default() }
    }

    /// Processes one input and returns the effects.
    pub fn step(&mut self, now: Time, input: Input) -> Effects {
        let mut effects = Effects::new();
        self.step_batch(now, [input], &mut effects);
        effects
    }

    /// Processes several inputs in order, as one batch, and appends the effects to `effects`.
    ///
    /// If `now` is earlier than in the last call, the core uses the time of the last call.
    pub fn step_batch(&mut self, now: Time, inputs: impl IntoIterator<Item = Input>, effects: &mut Effects) {
        self.protocol.begin_step(now, effects);
        let mut has_tick = false;
        for input in inputs {
            has_tick |= matches!(input, Input::Tick);
            self.handle(input);
        }
        self.conclude(has_tick, effects);
    }

    // These two methods are not generic, so this crate compiles them, and can inline their calls.
    fn handle(&mut self, input: Input) {
        if let Some(action) = self.autopilot.notice(&self.protocol, &input) {
            self.protocol.perform(action);
        }
        self.protocol.handle(input);
    }

    fn conclude(&mut self, has_tick: bool, effects: &mut Effects) {
        let Raft { protocol, autopilot } = self;
        protocol.decide(has_tick);
        autopilot.watch(protocol);
        if let Some(action) = autopilot.move_leadership(protocol) {
            protocol.perform(action);
        }
        if let Some(action) = autopilot.change_roles(protocol) {
            protocol.perform(action);
        }
        protocol.end_step(effects);
    }

    /// Returns the node's status at `now`. `refusal`, `replication_error` and `failure` are `None`: the core
    /// does not know them.
    pub fn status(&self, now: Time) -> Status {
        let mut status = self.protocol.status(now);
        self.autopilot.add_to_status(&self.protocol, &mut status);
        status
    }

    /// Replaces the seed for all later election timeouts. A state-space search uses this method, so that two
    /// nodes count as equal even if they have used different numbers of random values.
    #[doc(hidden)]
    pub fn reseed(&mut self, seed: u64) {
        self.protocol.reseed(seed);
    }
}

forward! {
    /// Adapts the node to a process with several groups. Each group has its own order of elections, so that
    /// the groups of a lost leader get different new leaders. And all leaders send their heartbeats at the
    /// same time, so that the heartbeats for a peer travel together.
    pub(crate) fn in_group(self, group: GroupId) -> Raft;
    /// Marks this node as one that joins an existing cluster, unlike the initial members. Log entries from
    /// before the node was added then do not apply to it, even if they contain its id.
    pub fn joining(self) -> Raft;
    /// Sets the newest version of the application's commands that the state machine can apply. Default: 1.
    pub fn with_version(self, version: u32) -> Raft;
    /// Use this if the log no longer contains the entries that the state machine needs next. Call this after
    /// [`Raft::with_snapshots`]. The node then asks the leader for a snapshot.
    pub(crate) fn with_lost_state(self) -> Raft;
    /// Adds snapshot storage to the node. `newest` is the newest snapshot in the storage. Before this call,
    /// restore the state machine from that snapshot. The log must not end before the last entry of the
    /// snapshot.
    pub fn with_snapshots(self, newest: Option<SnapshotMeta>) -> Raft;
    /// Use this if the state machine has stored its state itself, and the state contains the entries up to
    /// `last`. Call this after [`Raft::with_snapshots`]. The log must contain the next entry, or end at
    /// `last`.
    pub(crate) fn with_applied(self, last: LogIndex) -> Raft;
}

forward! {
    /// Returns the id of this node.
    pub fn id(&self) -> NodeId;
    /// Returns the current term.
    pub fn term(&self) -> Term;
    /// Returns the current role.
    pub fn role(&self) -> Role;
    /// Returns the leader of the current term, if this node knows it.
    pub fn leader(&self) -> Option<NodeId>;
    /// Returns the node that this node voted for in the current term.
    pub fn voted_for(&self) -> Option<NodeId>;
    /// Returns the fence, if there is one. A fence is the last term in which this node may have acknowledged
    /// entries that its log has lost. The node does not vote or start elections until its log is complete
    /// again.
    pub fn fence(&self) -> Option<Term>;
    /// Returns the index of the last entry that this node knows to be committed.
    pub fn commit_index(&self) -> LogIndex;
    /// Returns the index of the last entry that the state machine has applied.
    pub fn applied_index(&self) -> LogIndex;
    /// Returns the index of the last entry that is on this node's disk.
    #[doc(hidden)]
    pub fn flushed_index(&self) -> LogIndex;
    /// Returns the last entry of the log. It may not be flushed yet.
    pub fn last_log_id(&self) -> LogId;
    /// Returns the index of the first entry in the log. If the log is empty, this is the index of the next
    /// entry.
    #[doc(hidden)]
    pub fn first_index(&self) -> LogIndex;
    /// Returns the term of the entry at `index`, or `None` if the log does not contain it.
    pub fn term_at(&self, index: LogIndex) -> Option<Term>;
    /// Returns the current members. A new member list takes effect as soon as it is in the log, even if it is
    /// not committed yet (Raft §6).
    pub fn membership(&self) -> &Membership;
    /// Returns the entry that contains the current members, or [`LogId::ZERO`] if they come from neither the
    /// log nor a snapshot.
    #[doc(hidden)]
    pub fn membership_log_id(&self) -> LogId;
    /// Returns the nodes that this node communicates with, and their addresses.
    /// [`Effect::PeersChanged`](super::Effect::PeersChanged) reports each change of this list.
    pub fn peers(&self) -> &BTreeMap<NodeId, String>;
    /// Returns, for each follower, the index up to which its log matches the log of this node. Empty if this
    /// node is not the leader.
    #[doc(hidden)]
    pub fn match_indexes(&self) -> impl Iterator<Item = (NodeId, LogIndex)>;
    /// Returns the followers from which this leader has received nothing for `election_timeout_min`.
    pub(crate) fn unresponsive_peers(&self, now: Time) -> Vec<NodeId>;
    /// Returns the time for new entries. On a node that does not lead, this is the time of the last entry.
    #[doc(hidden)]
    pub fn cluster_time(&self) -> ClusterTime;
    /// Returns the identity that this node sends with every message.
    pub fn identity(&self) -> SenderIdentity;
    /// Returns why this node rejects messages from `peer` with this identity, or `None` if it accepts them.
    #[doc(hidden)]
    pub fn identity_mismatch(&self, peer: NodeId, identity: SenderIdentity) -> Option<IdentityMismatch>;
    /// Returns whether the node waits for a snapshot because it has lost its state.
    #[doc(hidden)]
    pub fn has_lost_state(&self) -> bool;
    /// Returns the newest version of the application's commands that the state machine can apply.
    pub fn version(&self) -> u32;
    /// Returns how long the state machine has been hanging, or `None` if it works. It hangs if it has work,
    /// and makes no progress for `request_timeout`.
    pub(crate) fn apply_stalled_for(&self, now: Time) -> Option<Duration>;
    /// Returns the term of this leader once the state machine has applied the first entry of the term. The
    /// state then contains everything that earlier leaders have committed. Returns `None` on all other nodes.
    #[doc(hidden)]
    pub fn leading_term(&self) -> Option<Term>;
    /// Returns how long the disk has been hanging, or `None` if it works. A disk hangs if writes are pending
    /// and it has completed none of them for the longest election timeout. While its disk hangs, a node does
    /// not start elections. A full disk does not hang.
    pub(crate) fn disk_stalled_for(&self, now: Time) -> Option<Duration>;
    /// Returns when the next [`Input::Tick`] is due. An earlier tick does nothing.
    pub fn deadline(&self) -> Time;
}
