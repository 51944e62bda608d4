//! What the planner and the steps know about a sharded cluster at one moment.

use std::collections::{BTreeMap, BTreeSet};

use raft_actor::{GroupId, NodeId, shards::MAP_GROUP};
use raft_actor_client::Placeholder;

#[derive(Clone, Debug, Default)]
pub(super) struct Layout {
    /// All groups. [`MAP_GROUP`] is always present.
    pub(super) groups: BTreeMap<GroupId, Group>,
    /// The address of each member of [`MAP_GROUP`], and of each node that has a placeholder there.
    pub(super) addresses: BTreeMap<NodeId, String>,
    /// The nodes that can't take more replicas, each with the cause and the remedy.
    pub(super) unfit: BTreeMap<NodeId, String>,
    /// Those of them that work, but were stuck in a data group before.
    pub(super) only_marked: BTreeSet<NodeId>,
    /// The ids that no new group can have, apart from those in `groups`.
    pub(super) former_groups: BTreeSet<GroupId>,
    /// Describes the unfinished change of the shard map, if there is one.
    pub(super) map_change: Option<String>,
    /// Whether a restore or a recovery is unfinished.
    pub(super) awaits_backup: bool,
    /// The nodes that the cluster is repairing by itself, each with a description.
    pub(super) repairs: BTreeMap<NodeId, String>,
    /// Each node that is gone, and the node that is taking over its data groups.
    pub(super) successors: BTreeMap<NodeId, NodeId>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Group {
    /// Without a quorum, the roles are unknown, and every possible member counts as a voter.
    pub(super) voters: BTreeSet<NodeId>,
    /// The learners that get their vote once they have caught up, as after a lost disk.
    pub(super) awaited: BTreeSet<NodeId>,
    /// The members that lend or borrow a vote or data groups.
    pub(super) in_loans: BTreeSet<NodeId>,
    /// The wanted number of voters, or 0 if the leader does not report it.
    pub(super) wanted: usize,
    /// The state of each member, including learners and placeholders.
    pub(super) replicas: BTreeMap<NodeId, Replica>,
    /// The election priorities that are not 1.
    pub(super) priorities: BTreeMap<NodeId, u8>,
    /// The leader, and the voters that could take over.
    pub(super) leadership: Option<(NodeId, Vec<NodeId>)>,
    /// Why the group can't begin a membership change now.
    pub(super) obstacle: Option<String>,
    /// Whether the shard map lists other members than the group has.
    pub(super) map_lags: bool,
    pub(super) is_leaving: bool,
    /// The number of shards after the moves in progress.
    pub(super) shards: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Replica {
    Ready,
    /// The replica works, but has not caught up. The text describes its progress.
    Behind(String),
    /// The text says why the replica does not work.
    Down(String),
    /// The node runs with another data directory than the group has recorded.
    Lost,
}

impl Layout {
    pub(super) fn map_group(&self) -> &Group {
        &self.groups[&MAP_GROUP]
    }

    pub(super) fn data_groups(&self) -> impl Iterator<Item = (GroupId, &Group)> {
        self.groups.iter().filter(|(id, _)| **id != MAP_GROUP).map(|(id, group)| (*id, group))
    }

    /// Returns the data groups that are not leaving.
    pub(super) fn lasting_groups(&self) -> impl Iterator<Item = (GroupId, &Group)> {
        self.data_groups().filter(|(_, group)| !group.is_leaving)
    }

    /// Returns the nodes of the cluster.
    pub(super) fn nodes(&self) -> BTreeSet<NodeId> {
        self.map_group().members().into_iter().filter(|node| Placeholder::of(*node).is_none()).collect()
    }

    pub(super) fn has_even_shards(&self) -> bool {
        let counts = || self.lasting_groups().map(|(_, group)| group.shards);
        counts().max() <= counts().min().map(|fewest| fewest + 1)
    }

    /// Returns the data groups that need another leader for an even spread.
    pub(super) fn leader_transfers(&self) -> BTreeMap<GroupId, NodeId> {
        let groups = self.data_groups().filter_map(|(id, group)| Some((id, group.leadership.clone()?)));
        crate::leader::plan(&groups.collect())
    }
}

impl Group {
    pub(super) fn members(&self) -> BTreeSet<NodeId> {
        self.replicas.keys().copied().collect()
    }

    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.replicas.contains_key(&node)
    }

    /// Returns the number of members that [have a vote](Group::has_vote).
    pub(super) fn size(&self) -> usize {
        self.replicas.keys().filter(|member| self.has_vote(**member)).count()
    }

    /// Returns whether a member is a voter, an awaited one, or the placeholder of one.
    pub(super) fn has_vote(&self, member: NodeId) -> bool {
        self.voters.contains(&member)
            || self.awaited.contains(&member)
            || Placeholder::of(member).is_some_and(|it| it.is_voter)
    }

    /// Returns the priority of a member, or of the node that it is a placeholder for.
    pub(super) fn priority(&self, member: NodeId) -> u8 {
        let own: u8 = self.priorities.get(&member).copied().unwrap_or(1);
        Placeholder::of(member).map_or(own, |it| it.priority)
    }

    pub(super) fn placeholder_for(&self, node: NodeId) -> Option<NodeId> {
        self.replicas.keys().copied().find(|member| *member != node && owner(*member) == node)
    }
}

/// Returns the node that a placeholder stands for. Any other member stands for itself.
pub(super) fn owner(member: NodeId) -> NodeId {
    Placeholder::of(member).map_or(member, |it| it.node)
}

/// Returns "node 4" or "nodes 4, 5, 6".
pub(crate) fn name_nodes<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    let ids: Vec<String> = nodes.into_iter().map(NodeId::to_string).collect();
    format!("{} {}", if ids.len() == 1 { "node" } else { "nodes" }, ids.join(", "))
}
