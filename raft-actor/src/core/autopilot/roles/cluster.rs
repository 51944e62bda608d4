//! The wanted and the observed state of a group, as plain data.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{Next, Wait};
use crate::{
    core::protocol::Action,
    model::{
        membership::{Membership, MembershipChange, plan::Plan},
        types::{GroupId, NodeId, Time},
    },
};

pub(crate) struct Cluster<'a> {
    pub(crate) wanted: Wanted,
    /// The roles, and the plan that earlier steps have recorded.
    pub(crate) members: &'a Membership,
    /// In group 0, the members of the data groups.
    pub(crate) data_nodes: &'a BTreeSet<NodeId>,
    pub(crate) observed: BTreeMap<NodeId, Member>,
    pub(crate) leader: NodeId,
    /// A new leader may not have heard yet that a node stops, or have an outdated shard map.
    pub(crate) is_leader_new: bool,
    pub(crate) gate: Gate,
}

pub(crate) struct Wanted {
    pub(crate) voters: usize,
    pub(crate) repairs_disks: bool,
    pub(crate) uses_spares: bool,
    pub(crate) voter_timeout: Duration,
    pub(crate) take_over: Option<TakeOver>,
}

/// Group 0 asks a data group to give `new` the role of `old`.
#[derive(Clone, Debug)]
pub(crate) struct TakeOver {
    pub(crate) old: NodeId,
    pub(crate) new: NodeId,
    pub(crate) address: String,
}

/// Whether the leader can begin a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Gate {
    Open,
    Closed,
    /// It waits at a failed entry, and no other voter can lead.
    Stranded,
}

/// What the leader observes of a member, which may be the leader itself.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Member {
    pub(crate) responds: bool,
    pub(crate) last_reply: Option<Time>,
    /// Whether it stores entries, even if it is behind or fenced.
    pub(crate) makes_progress: bool,
    /// Whether it also keeps up with the log, and could vote in an election.
    pub(crate) works: bool,
    /// For how long it has made no progress under this leader.
    pub(crate) silence: Duration,
    /// Whether it has made no progress for `voter_timeout`, while the group has.
    pub(crate) is_dead: bool,
    /// Whether it is silent while another node waits to stop without it.
    pub(crate) is_missed: bool,
    /// When it has announced its stop, unless it has returned.
    pub(crate) stopped_since: Option<Time>,
    /// A data group in which it is dead.
    pub(crate) stuck_in: Option<GroupId>,
    /// Whether its state machine can apply the log.
    pub(crate) has_state: bool,
    /// Whether it follows closely enough for a promotion. Never true for the leader.
    pub(crate) has_caught_up: bool,
    pub(crate) has_membership: bool,
    /// Whether an empty node responds in its place. If that lasts, it has lost its disk.
    pub(crate) is_empty: bool,
    pub(crate) has_lost_disk: bool,
    /// Whether the data groups can do without its former disk.
    pub(crate) is_repair_allowed: bool,
    /// Whether it has applied the entry on which the leader has failed.
    pub(crate) is_ahead: bool,
}

impl Cluster<'_> {
    pub(crate) fn member(&self, node: NodeId) -> Member {
        self.observed.get(&node).copied().unwrap_or_default()
    }

    pub(super) fn describe_silence(&self, node: NodeId) -> String {
        let cause = if self.member(node).responds { "made no progress" } else { "been silent" };
        format!("it has {cause} for {} s", self.member(node).silence.as_secs())
    }

    /// Returns a change as a step. If the protocol would refuse it, returns the reason instead, so that the
    /// change does not hold up the other policies.
    pub(super) fn step(&self, change: MembershipChange, plan: Option<Plan>, text: String) -> Next {
        let target = self.members.apply(&change).ok()?;
        let (before, voters) = (self.members.voters(), target.voters());
        let lags =
            |node: &&NodeId| !(self.member(**node).has_caught_up && self.member(**node).has_membership);
        let has_state = |node: &NodeId| !target.is_witness(*node) && self.member(*node).has_state;
        Some(match voters.difference(&before).find(lags) {
            Some(node) => Err(Wait::CatchUp(*node)),
            None if voters != before && !target.has_quorum(|node| self.member(node).responds) => {
                Err(Wait::Quorum)
            }
            None if voters != before && !voters.iter().any(has_state) => Err(Wait::State),
            None => Ok(Action::Change { change, plan, text: Some(text) }),
        })
    }
}

/// Returns the step that changes only the plan.
pub(super) fn record(plan: Plan, text: Option<String>) -> Next {
    Some(Ok(Action::Change { change: MembershipChange::new(), plan: Some(plan), text }))
}
