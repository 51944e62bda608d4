//! The members of a cluster, what counts as a majority, and changes of the members.
//!
//! All rules for majorities are here. During a change of voters, a decision needs a majority of the new
//! voters *and* a majority of the old ones (Raft §6).
//!
//! A [`MembershipChange`] describes a change, and [`Membership::apply`] returns the members after the
//! change. One change can add, remove and promote any number of nodes.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use self::encoding::Uncompared;
use crate::model::{
    extensions::Extensions,
    types::{LogIndex, NodeId},
};

mod binary;
pub(crate) mod decision;
mod encoding;
mod joining;
pub(crate) mod old_data;
mod origin;
pub(crate) mod plan;
mod promotion;

pub use crate::model::transfer_error::TransferError;

/// The priority of members for which no priority was set.
pub(crate) const PRIORITY_DEFAULT: u8 = 1;

/// The members of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    pub(crate) members: BTreeMap<NodeId, Member>,
    /// See [`Membership::genesis`].
    pub(crate) genesis: u64,
    /// See [`Membership::is_changed`].
    pub(crate) changed: bool,
    /// See [`Membership::version`]. 0 until it is raised for the first time. Also marks the first layout.
    pub(crate) version: u32,
    /// See [`Membership::pending_promotions`].
    pub(crate) pending: Uncompared<BTreeSet<NodeId>>,
    /// See [`Membership::removed`].
    pub(crate) removed: Uncompared<BTreeSet<NodeId>>,
    pub(crate) plan: Uncompared<plan::Plan>,
    /// All further facts. The releases before 0.1.4 refuse a membership that has one.
    pub(crate) extensions: Extensions,
}

/// A member of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The address of the node, in the format of the transport.
    pub address: String,
    /// The role. During a change of voters, this is the new role.
    pub role: MemberRole,
    /// Whether the member is one of the old voters during a change of voters. It then has a vote until the
    /// change is complete.
    pub is_outgoing_voter: bool,
    /// Nodes with a higher priority start an election first, and nodes with priority 0 never do. The default
    /// is 1.
    pub priority: u8,
    /// Whether the node is a witness: it votes and stores the log, but has no state machine. Witnesses start
    /// elections last.
    pub is_witness: bool,
    /// The incarnation of the node's log, or 0 if it is not recorded yet. The other members reject messages
    /// of this node that contain another incarnation.
    pub incarnation: u64,
}

/// The role of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberRole {
    /// Has a vote.
    Voter,
    /// Receives the log, but has no vote (thesis §4.2.1).
    Learner,
    /// Leaves the cluster when the change of voters is complete.
    Leaving,
}

/// Why a member list is not valid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum MembershipError {
    /// The list has no voters.
    /// What to do: Add at least one voter.
    #[error("the member list has no voters; name at least one")]
    NoVoters,
    /// The node id 0 is reserved.
    /// What to do: Number the nodes from 1.
    #[error("node id 0 is reserved; number nodes from 1")]
    ZeroNodeId,
    /// A node is named twice.
    /// What to do: Give every node its own id, and name each node only once per change.
    #[error("node {0} is named twice; name each node once")]
    Duplicate(NodeId),
    /// The node is not a member of the cluster.
    /// What to do: Add the node as a learner first, or correct the id.
    #[error("node {0} is not a member of the cluster")]
    NotAMember(NodeId),
    /// The node is already a member of the cluster.
    /// What to do: Choose another id for a new node. To move a member, change its address. To turn a full
    /// member into a witness or back, remove it and add it again with an empty directory.
    #[error("node {0} is already a member of the cluster; use another id for a new node")]
    AlreadyAMember(NodeId),
    /// No voter could become leader: all are witnesses or have priority 0.
    /// What to do: Keep at least one full voter with a priority above 0.
    #[error("no voter could become leader: all are witnesses or have priority 0")]
    NoEligibleLeader,
    /// The node was started as a witness, but is a full member of the cluster. Or it was started as a full
    /// node, but is a witness.
    /// What to do: Start the node in the role that it has in the cluster. To change the role, remove the node
    /// and add it again with an empty directory.
    #[error(
        "node {node} is {} in the cluster, but was started as {}; start it in the role that it has in the \
         cluster",
        what(!.started_as_witness),
        what(*.started_as_witness)
    )]
    RoleMismatch { node: NodeId, started_as_witness: bool },
    /// The node has asked to join, but an operator has removed a member with its id.
    /// What to do: Give the node a new id, or add it with `raftctl member add`.
    #[error("node {0} was removed from the cluster; give it a new id, or add it with `raftctl member add`")]
    Removed(NodeId),
}

/// Why a membership change failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum ChangeError {
    /// Nothing was changed: this node is not the leader and could not forward the change, or leadership is
    /// being transferred.
    /// What to do: Send the change to `leader`. If `leader` is `None`, retry after a moment.
    #[error("not the leader{}", .leader.map(|node| format!("; node {node} is")).unwrap_or_default())]
    NotLeader {
        /// The leader, if this node knows it.
        leader: Option<NodeId>,
    },
    /// Nothing was changed: the leader is new and has not committed an entry of its own term yet.
    /// What to do: Retry after a moment.
    #[error("the leader is new and has not committed an entry of its own term yet; retry in a moment")]
    NotReady,
    /// Nothing was changed: another change is in progress.
    /// What to do: Retry when the status of the leader shows that the other change is complete.
    #[error("another membership change is in progress; retry when it is complete")]
    InProgress,
    /// Nothing was changed: the new member list would be invalid.
    /// What to do: Correct the change. `MembershipError` names the problem.
    #[error(transparent)]
    Invalid(#[from] MembershipError),
    /// Nothing was changed: the learner is too far behind to become a voter, or still needs a snapshot.
    /// What to do: Wait until it has caught up. The status of the leader shows how far it is behind.
    #[error(
        "node {node} is {lag} entries behind; it can become a voter when it {}",
        if lag > lag_max { format!("is at most {lag_max} behind") } else { "has the snapshot".to_owned() }
    )]
    Lagging {
        node: NodeId,
        /// The number of entries that the learner does not have.
        lag: u64,
        /// The setting `promotion_lag_max`.
        lag_max: u64,
    },
    /// Nothing was changed: the learner has not responded for an election timeout.
    /// What to do: Start the learner, or correct its address or the network. Then retry.
    #[error("node {node} does not respond, so it cannot become a voter; start it first")]
    Unresponsive { node: NodeId },
    /// Nothing was changed: too few of the remaining voters respond, so they could not commit anything.
    /// What to do: Start the voters that do not respond, or remove them instead.
    #[error("too few of the remaining voters respond to commit anything; no response from {}", list(.silent))]
    NoQuorum {
        /// The voters that do not respond.
        silent: Vec<NodeId>,
    },
    /// The members may have been changed, or may still be changed later.
    /// What to do: Look at the current members before you repeat the change.
    #[error(
        "outcome unknown: the change may or may not take effect; look at the members before you repeat it"
    )]
    Unknown,
    /// Nothing was changed: the node was shut down, or has stopped after an error.
    /// What to do: Use another node. See the field `failure` in the node's status for the reason.
    #[error("the node has stopped")]
    Stopped,
    /// Nothing was changed: no remaining voter could serve clients, and the state of the application could be
    /// lost.
    /// What to do: Wait until one of them has received a snapshot, or upgrade one of them.
    #[error(
        "none of the remaining voters has the state: wait until one of them has received a snapshot, or \
         upgrade it if it runs an old version"
    )]
    NoState,
    /// Nothing was changed: the group waits at a failed command, or can't skip the named one.
    /// What to do: Follow the advice in `reason`.
    #[error("{reason}")]
    FailedCommand {
        /// The reason, with advice.
        reason: String,
    },
}

fn what(is_witness: bool) -> &'static str {
    if is_witness { "a witness" } else { "a full member" }
}

fn list(nodes: &[NodeId]) -> String {
    nodes.iter().map(|node| format!("node {node}")).collect::<Vec<_>>().join(", ")
}

/// A change of one member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum MembershipStep {
    /// Adds a new node as a learner, which has no vote (thesis §4.2.1). If the same learner with the same
    /// address is already a member, this changes nothing.
    AddLearner {
        node: NodeId,
        /// The address of the node, in the format of the transport.
        address: String,
    },
    /// Makes a learner a voter. If the node is already a voter, this changes nothing.
    Promote { node: NodeId },
    /// Makes a voter a learner. If the node is already a learner, this changes nothing.
    Demote { node: NodeId },
    /// Removes a member.
    Remove { node: NodeId },
    /// Changes the address of a member.
    SetAddress { node: NodeId, address: String },
    /// Adds a new node as a learner and witness. A witness stores the log but has no state machine. It
    /// remains a witness as long as it is a member. If the same witness with the same address is already a
    /// learner, this changes nothing.
    AddWitness {
        node: NodeId,
        /// The address of the node, in the format of the transport.
        address: String,
    },
    /// Changes the priority of a member.
    SetPriority {
        node: NodeId,
        /// Nodes with a higher priority start an election first, and nodes with priority 0 never do. The
        /// default is 1.
        priority: u8,
    },
}

impl MembershipStep {
    fn node(&self) -> NodeId {
        match self {
            MembershipStep::AddLearner { node, .. }
            | MembershipStep::Promote { node }
            | MembershipStep::Demote { node }
            | MembershipStep::Remove { node }
            | MembershipStep::SetAddress { node, .. }
            | MembershipStep::AddWitness { node, .. }
            | MembershipStep::SetPriority { node, .. } => *node,
        }
    }
}

/// A change of any number of members. Either all steps take effect, or none. Each node may appear only once,
/// so the order of the steps does not matter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipChange {
    pub(crate) steps: Vec<MembershipStep>,
}

impl MembershipChange {
    /// Creates a change without steps.
    pub fn new() -> MembershipChange {
        MembershipChange::default()
    }

    /// Adds `node` as a learner. See [`MembershipStep::AddLearner`].
    pub fn add_learner(self, node: NodeId, address: impl Into<String>) -> MembershipChange {
        self.with(MembershipStep::AddLearner { node, address: address.into() })
    }

    /// Makes the learner `node` a voter.
    pub fn promote(self, node: NodeId) -> MembershipChange {
        self.with(MembershipStep::Promote { node })
    }

    /// Makes the voter `node` a learner.
    pub fn demote(self, node: NodeId) -> MembershipChange {
        self.with(MembershipStep::Demote { node })
    }

    /// Removes `node`.
    pub fn remove(self, node: NodeId) -> MembershipChange {
        self.with(MembershipStep::Remove { node })
    }

    /// Changes the address of `node`.
    pub fn set_address(self, node: NodeId, address: impl Into<String>) -> MembershipChange {
        self.with(MembershipStep::SetAddress { node, address: address.into() })
    }

    /// Adds `node` as a learner and witness. See [`MembershipStep::AddWitness`].
    pub fn add_witness(self, node: NodeId, address: impl Into<String>) -> MembershipChange {
        self.with(MembershipStep::AddWitness { node, address: address.into() })
    }

    /// Changes the priority of `node`. See [`MembershipStep::SetPriority`].
    pub fn set_priority(self, node: NodeId, priority: u8) -> MembershipChange {
        self.with(MembershipStep::SetPriority { node, priority })
    }

    /// Adds a step.
    pub fn with(mut self, step: MembershipStep) -> MembershipChange {
        self.steps.push(step);
        self
    }

    /// Returns all steps.
    pub fn steps(&self) -> &[MembershipStep] {
        &self.steps
    }
}

impl TransferError {
    /// Returns why `leader` can't transfer leadership to `to`, or `None` if it can.
    pub(crate) fn against(membership: &Membership, leader: NodeId, to: NodeId) -> Option<TransferError> {
        match to {
            _ if to == leader => Some(TransferError::AlreadyLeader(to)),
            _ if !membership.is_voter(to) => Some(TransferError::NotAVoter(to)),
            _ if membership.is_witness(to) => Some(TransferError::Witness(to)),
            _ if membership.priority(to) == 0 => Some(TransferError::PriorityZero(to)),
            _ => None,
        }
    }
}

impl Member {
    pub(crate) fn new(address: String, role: MemberRole) -> Member {
        let (is_outgoing_voter, priority, is_witness) = (false, PRIORITY_DEFAULT, false);
        Member { address, role, is_outgoing_voter, priority, is_witness, incarnation: 0 }
    }

    fn is_new_voter(&self) -> bool {
        self.role == MemberRole::Voter
    }

    fn is_old_voter(&self) -> bool {
        self.is_outgoing_voter
    }

    fn has_vote(&self) -> bool {
        self.is_new_voter() || self.is_old_voter()
    }
}

impl Membership {
    /// Creates the members of a new cluster: voters with their addresses.
    pub fn new(voters: impl IntoIterator<Item = (NodeId, String)>) -> Result<Membership, MembershipError> {
        let mut membership = Membership::default();
        for (node, address) in voters {
            if node == NodeId(0) {
                return Err(MembershipError::ZeroNodeId);
            }
            if membership.members.insert(node, Member::new(address, MemberRole::Voter)).is_some() {
                return Err(MembershipError::Duplicate(node));
            }
        }
        membership.checked()
    }

    /// Returns a joint configuration of these members and the members of `old` (Raft §6).
    #[doc(hidden)]
    pub fn enter_joint(mut self, old: &Membership) -> Membership {
        for (node, before) in &old.members {
            let leaving = || Member { role: MemberRole::Leaving, ..before.clone() };
            let member = self.members.entry(*node).or_insert_with(leaving);
            member.is_outgoing_voter = before.is_new_voter();
        }
        self
    }

    /// Returns the members after the end of a joint configuration: the new voters and the learners (Raft §6).
    #[doc(hidden)]
    pub fn leave_joint(&self) -> Membership {
        let mut after = self.clone();
        after.members.retain(|_, member| member.role != MemberRole::Leaving);
        after.members.values_mut().for_each(|member| member.is_outgoing_voter = false);
        after
    }

    /// Returns a member list with only `node`, for a cluster that has permanently lost all its other members.
    /// Returns `None` if `node` is not a member. The new list has no recorded incarnation and no genesis.
    pub fn only(&self, node: NodeId) -> Option<Membership> {
        let member = Member::new(self.address(node)?.to_owned(), MemberRole::Voter);
        let members = BTreeMap::from([(node, member)]);
        let (version, removed, extensions) = (self.version, self.removed.clone(), self.extensions.clone());
        let mut only =
            Membership { members, changed: true, version, removed, extensions, ..Membership::default() };
        only.plan_mut().size = self.plan().size;
        Some(only.without_hold().with_announcement(None))
    }

    /// Returns this membership with another [`genesis`](Membership::genesis).
    #[doc(hidden)]
    pub fn with_genesis(mut self, genesis: u64) -> Membership {
        self.genesis = genesis;
        self
    }

    /// Returns this membership with this incarnation recorded for `node`, if `node` is a member.
    #[doc(hidden)]
    pub fn with_incarnation(mut self, node: NodeId, incarnation: u64) -> Membership {
        if let Some(member) = self.members.get_mut(&node) {
            member.incarnation = incarnation;
        }
        self
    }

    /// Returns this membership with another priority for `node`.
    pub fn with_priority(mut self, node: NodeId, priority: u8) -> Result<Membership, MembershipError> {
        self.members.get_mut(&node).ok_or(MembershipError::NotAMember(node))?.priority = priority;
        self.checked()
    }

    /// Returns this membership with `node` marked as a witness. Use this only for the initial members: a
    /// member of a running cluster can't become a witness.
    pub fn with_witness(mut self, node: NodeId) -> Result<Membership, MembershipError> {
        self.members.get_mut(&node).ok_or(MembershipError::NotAMember(node))?.is_witness = true;
        self.checked()
    }

    /// Returns this membership with `node` added as a learner (Raft §6, thesis §4.2.1). If `node` is already
    /// a voter, it stays a voter.
    pub fn with_learner(mut self, node: NodeId, address: String) -> Membership {
        let member = self.members.entry(node).or_insert_with(|| Member::new(address, MemberRole::Learner));
        if member.role == MemberRole::Leaving {
            member.role = MemberRole::Learner;
        }
        self
    }

    /// Returns the membership itself if one of the voters could become leader, and an error otherwise.
    fn checked(self) -> Result<Membership, MembershipError> {
        if self.voters().is_empty() {
            return Err(MembershipError::NoVoters);
        }
        if !self.voters().into_iter().any(|node| self.can_lead(node)) {
            return Err(MembershipError::NoEligibleLeader);
        }
        Ok(self)
    }

    /// Returns the members after a change. Call this only if no change of voters is in progress.
    pub fn apply(&self, change: &MembershipChange) -> Result<Membership, MembershipError> {
        let mut after = self.clone();
        if let Some(size) = change.requested_size() {
            after.plan_mut().size = Some(size);
            return if size == 0 { Err(MembershipError::NoVoters) } else { Ok(after) };
        }
        let mut named = BTreeSet::new();
        for step in change.without_requested_promotions().steps() {
            let node = step.node();
            if node == NodeId(0) {
                return Err(MembershipError::ZeroNodeId);
            }
            if !named.insert(node) {
                return Err(MembershipError::Duplicate(node));
            }
            after.take_step(step)?;
            after.plan_mut().follow(step);
        }
        after.plan_mut().follow_repair(change);
        after.update_promotions(change);
        let mut after = after.checked()?;
        after.changed |= after != *self;
        Ok(after)
    }

    fn take_step(&mut self, step: &MembershipStep) -> Result<(), MembershipError> {
        let node = step.node();
        match (step, self.members.get_mut(&node)) {
            (
                MembershipStep::AddLearner { address, .. } | MembershipStep::AddWitness { address, .. },
                old,
            ) => {
                let is_witness = matches!(step, MembershipStep::AddWitness { .. });
                let new = Member { is_witness, ..Member::new(address.clone(), MemberRole::Learner) };
                let is_same = |old: &Member| {
                    (old.role, &old.address, old.is_witness) == (new.role, &new.address, new.is_witness)
                };
                match old {
                    Some(old) if is_same(old) => {}
                    Some(_) => return Err(MembershipError::AlreadyAMember(node)),
                    None => drop(self.members.insert(node, new)),
                }
                self.removed.0.remove(&node);
            }
            (_, None) => return Err(MembershipError::NotAMember(node)),
            (MembershipStep::Promote { .. }, Some(member)) => member.role = MemberRole::Voter,
            (MembershipStep::Demote { .. }, Some(member)) => member.role = MemberRole::Learner,
            (MembershipStep::SetAddress { address, .. }, Some(member)) => member.address.clone_from(address),
            (MembershipStep::SetPriority { priority, .. }, Some(member)) => member.priority = *priority,
            // This also removes the incarnation. If the node is added again, it may have a new disk.
            (MembershipStep::Remove { .. }, Some(_)) => drop(self.members.remove(&node)),
        }
        Ok(())
    }

    /// Returns all members, including those that are leaving.
    pub fn members(&self) -> &BTreeMap<NodeId, Member> {
        &self.members
    }

    fn nodes_with(&self, condition: impl Fn(&Member) -> bool) -> BTreeSet<NodeId> {
        self.members.iter().filter(|(_, member)| condition(member)).map(|(node, _)| *node).collect()
    }

    /// Returns the voters. During a change of voters, these are the new ones.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.nodes_with(Member::is_new_voter)
    }

    /// Returns the old voters during a change of voters, otherwise an empty set.
    pub fn outgoing(&self) -> BTreeSet<NodeId> {
        self.nodes_with(Member::is_old_voter)
    }

    /// Returns the members without a vote.
    pub fn learners(&self) -> BTreeSet<NodeId> {
        self.nodes_with(|member| member.role == MemberRole::Learner)
    }

    /// Returns the witnesses. They can be voters or learners.
    pub fn witnesses(&self) -> BTreeSet<NodeId> {
        self.nodes_with(|member| member.is_witness)
    }

    /// Returns the addresses of all members.
    pub fn addresses(&self) -> BTreeMap<NodeId, String> {
        self.members.iter().map(|(node, member)| (*node, member.address.clone())).collect()
    }

    /// Returns all priorities that are not 1.
    pub fn priorities(&self) -> BTreeMap<NodeId, u8> {
        let priorities = self.members.iter().map(|(node, member)| (*node, member.priority));
        priorities.filter(|(_, priority)| *priority != PRIORITY_DEFAULT).collect()
    }

    /// Returns all members in ascending order.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.members.keys().copied()
    }

    /// Returns all nodes that have a vote. During a change, these are the old and the new voters.
    pub fn all_voters(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.members.iter().filter(|(_, member)| member.has_vote()).map(|(node, _)| *node)
    }

    /// Returns the members whose incarnation is not recorded yet.
    #[doc(hidden)]
    pub fn unrecorded(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.members.iter().filter(|(_, member)| member.incarnation == 0).map(|(node, _)| *node)
    }

    /// Returns whether `node` is a member.
    pub fn contains(&self, node: NodeId) -> bool {
        self.members.contains_key(&node)
    }

    /// Returns the address of `node`.
    pub fn address(&self, node: NodeId) -> Option<&str> {
        self.members.get(&node).map(|member| member.address.as_str())
    }

    /// Returns the priority of a node, see [`Member::priority`].
    pub fn priority(&self, node: NodeId) -> u8 {
        self.members.get(&node).map_or(PRIORITY_DEFAULT, |member| member.priority)
    }

    /// Returns whether `node` is a witness.
    pub fn is_witness(&self, node: NodeId) -> bool {
        self.members.get(&node).is_some_and(|member| member.is_witness)
    }

    /// Returns the recorded incarnation of `node`, or 0 if there is none.
    pub fn incarnation(&self, node: NodeId) -> u64 {
        self.members.get(&node).map_or(0, |member| member.incarnation)
    }

    /// Returns whether `node` has a vote. During a change, both old and new voters have a vote.
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.members.get(&node).is_some_and(Member::has_vote)
    }

    /// Returns whether leadership can be transferred to `node`. Such a node is a voter with a priority above
    /// 0, and not a witness.
    pub fn can_lead(&self, node: NodeId) -> bool {
        self.is_voter(node) && !self.is_witness(node) && self.priority(node) > 0
    }

    /// Returns an error if `node` was started as a witness, but this membership lists it as a full member.
    /// Also returns an error in the opposite case.
    pub(crate) fn role_mismatch(&self, node: NodeId, started_as_witness: bool) -> Option<MembershipError> {
        let is_mismatch = self.contains(node) && self.is_witness(node) != started_as_witness;
        is_mismatch.then_some(MembershipError::RoleMismatch { node, started_as_witness })
    }

    /// Returns the genesis: a number that is computed from the initial members and kept through every change.
    /// Clusters that were started with different members have different values. Returns 0 if the genesis is
    /// unknown.
    pub fn genesis(&self) -> u64 {
        self.genesis
    }

    /// Returns a number for each recorded disk. The genesis alone is the same in two clusters that have
    /// created themselves from the same settings.
    pub(crate) fn history_marks(&self) -> Vec<u32> {
        let disks = self.nodes().map(|node| self.incarnation(node)).filter(|disk| *disk != 0);
        disks.map(|disk| digest([self.genesis, disk]) as u32).collect()
    }

    /// Computes the genesis of a cluster with these initial voters, from their ids, priorities and witnesses.
    /// Addresses do not count, because the same address can be written in different ways.
    #[doc(hidden)]
    pub fn genesis_of_voters(&self) -> u64 {
        let priorities = self.priorities().into_iter().map(|(node, priority)| [node.0, u64::from(priority)]);
        let witnesses = self.witnesses().into_iter().map(|node| [node.0, u64::MAX]);
        // No node has the id 0, so a 0 can separate these values from the voters.
        let others = priorities.chain(witnesses).flat_map(|[node, value]| [0, node, value]);
        digest(self.voters().into_iter().map(|node| node.0).chain(others))
    }

    /// Returns whether the members differ from the initial ones. Recorded incarnations do not count.
    #[doc(hidden)]
    pub fn is_changed(&self) -> bool {
        self.changed
    }

    /// Returns the version of the application's commands that is in force. All members can apply it. A new
    /// cluster has version 1.
    #[inline]
    pub fn version(&self) -> u32 {
        if self.is_first_layout() { 1 } else { self.version.max(1) }
    }

    /// Returns this membership with another [`version`](Membership::version).
    #[doc(hidden)]
    pub fn with_version(mut self, version: u32) -> Membership {
        self.version = version;
        self
    }

    /// Returns whether only the recorded incarnations, the version and the records of upgrades differ from
    /// `before`. The leader changes these by itself.
    pub(crate) fn has_members_of(&self, before: &Membership) -> bool {
        let same = before.clone().with_version(self.version).with_upgrade(self.is_upgraded());
        let same = same.with_rows(self.logs_rows());
        *self == before.nodes().fold(same, |same, node| same.with_incarnation(node, self.incarnation(node)))
    }

    /// Returns whether a change of voters is in progress.
    pub fn is_joint(&self) -> bool {
        self.members.values().any(Member::is_old_voter)
    }

    /// Returns whether the nodes for which `agrees` returns true are a majority. During a change of voters,
    /// this requires a majority of the old voters and of the new ones (Raft §6).
    pub fn has_quorum(&self, agrees: impl Fn(NodeId) -> bool) -> bool {
        let is_majority = |is_voter: fn(&Member) -> bool| {
            let voters = || self.members.iter().filter(|(_, member)| is_voter(member));
            voters().filter(|(node, _)| agrees(**node)).count() > voters().count() / 2
        };
        is_majority(Member::is_new_voter) && (!self.is_joint() || is_majority(Member::is_old_voter))
    }

    /// Returns whether so many nodes have refused that a majority is impossible.
    #[doc(hidden)]
    pub fn is_quorum_impossible(&self, refuses: impl Fn(NodeId) -> bool) -> bool {
        !self.has_quorum(|node| !refuses(node))
    }

    /// Returns the highest index that a majority has reached. `reached` returns the index of each node.
    /// During a change of voters, this requires a majority of the old voters and of the new ones.
    pub fn quorum_index(&self, reached: impl Fn(NodeId) -> LogIndex) -> LogIndex {
        let majority_index = |is_voter: fn(&Member) -> bool| {
            let voters = self.members.iter().filter(|(_, member)| is_voter(member));
            let mut indexes: Vec<LogIndex> = voters.map(|(node, _)| reached(*node)).collect();
            indexes.sort_unstable();
            // A majority of the n nodes has reached the index at position (n - 1) / 2.
            indexes.get(indexes.len().saturating_sub(1) / 2).copied().unwrap_or_default()
        };
        let index = majority_index(Member::is_new_voter);
        if self.is_joint() { index.min(majority_index(Member::is_old_voter)) } else { index }
    }
}

/// Computes an FNV-1a hash, which is never 0. The result is stored and compared between versions, so it must
/// never change.
pub(crate) fn digest(numbers: impl IntoIterator<Item = u64>) -> u64 {
    let bytes = numbers.into_iter().flat_map(u64::to_le_bytes);
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    });
    hash.max(1)
}
