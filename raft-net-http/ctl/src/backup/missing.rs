//! Counts the entries that a stale backup lacks, although the logs of the responding nodes have them.

use std::collections::BTreeMap;

use raft_actor::types::{GroupId, LogIndex, NodeId};
use raft_actor_client::{ClientError, Operator, cluster::Cluster, status::NodeStatus};

/// The statuses from before the backup. A log can only have grown since, with writes that began later.
pub(super) enum Logs {
    OneGroup(Box<Cluster>),
    Groups(BTreeMap<GroupId, Cluster>),
}

impl Logs {
    pub(super) fn of(operator: &Operator, group: Option<GroupId>) -> Result<Logs, ClientError> {
        Ok(match if group.is_some() { None } else { operator.groups()? } {
            Some(overview) => Logs::Groups(overview.groups),
            None => Logs::OneGroup(Box::new(operator.cluster()?)),
        })
    }

    /// Returns how many entries of its node's log the backup of one group lacks, if that node has responded.
    pub(super) fn after(&self, node: NodeId, last: LogIndex) -> Option<u64> {
        let cluster: &Cluster = match self {
            Logs::OneGroup(cluster) => cluster,
            Logs::Groups(groups) => groups.values().next().filter(|_| groups.len() == 1)?,
        };
        Some(cluster.nodes.get(&node)?.status.as_ref()?.last_index.0.saturating_sub(last.0))
    }

    /// Returns the data groups whose shards lack entries, with their number.
    pub(super) fn of_shards(&self) -> Option<BTreeMap<GroupId, u64>> {
        let Logs::Groups(groups) = self else { return None };
        // In a healthy group, uncommitted entries are writes in progress, which no client has seen
        // acknowledged. A leader is not enough: on full disks, it may be unable to commit the older entries.
        let unhealthy = data_groups(groups).filter(|(_, group)| !group.is_healthy);
        let counts = unhealthy.map(|(id, group)| (*id, unapplied(group)));
        Some(counts.filter(|(_, count)| *count > 0).collect())
    }

    /// Returns the fenced members of the data groups without a leader. Their logs may have lost acknowledged
    /// writes that no other responding member has, so these writes can't be counted.
    pub(super) fn fenced(&self) -> BTreeMap<GroupId, Vec<NodeId>> {
        let Logs::Groups(groups) = self else { return BTreeMap::new() };
        let leaderless = data_groups(groups).filter(|(_, group)| !has_working_leader(group));
        let members = leaderless.map(|(id, group)| (*id, fenced_members(group)));
        members.filter(|(_, nodes)| !nodes.is_empty()).collect()
    }
}

fn fenced_members(group: &Cluster) -> Vec<NodeId> {
    let statuses = group.nodes.values().filter_map(|node| node.status.as_ref());
    statuses.filter(|it| it.fence.is_some()).map(|it| it.id).collect()
}

fn data_groups(groups: &BTreeMap<GroupId, Cluster>) -> impl Iterator<Item = (&GroupId, &Cluster)> {
    groups.iter().filter(|(id, _)| **id != GroupId(0))
}

fn has_working_leader(group: &Cluster) -> bool {
    let statuses = || group.nodes.values().filter_map(|node| node.status.as_ref());
    let term = statuses().map(|it| it.term).max();
    let mut leaders = statuses().filter(|it| it.leader == Some(it.id) && Some(it.term) == term);
    leaders.any(|it| it.failure.is_none() && it.replication_error.is_none())
}

/// A backup takes the shards from the member that has applied the most. A restarted member first applies
/// what it knows to be committed.
fn unapplied(group: &Cluster) -> u64 {
    let statuses = || group.nodes.values().filter_map(|node| node.status.as_ref());
    let last = statuses().map(|it| (it.last_term, it.last_index)).max().unwrap_or_default().1;
    let reached = |it: &NodeStatus| match it.replication_error {
        Some(_) => it.applied_index,
        None => it.commit_index,
    };
    let applied: Option<LogIndex> = statuses().filter(|it| it.failure.is_none()).map(reached).max();
    last.0.saturating_sub(applied.unwrap_or_default().0)
}

#[cfg(test)]
mod tests {
    use raft_actor::types::{ClusterId, Term};
    use raft_actor_client::cluster::NodeReport;

    use super::*;

    fn member(id: u64, commit: u64, last: u64) -> NodeStatus {
        let (id, commit_index, last_index) = (NodeId(id), LogIndex(commit), LogIndex(last));
        NodeStatus { id, term: Term(2), commit_index, last_index, ..NodeStatus::default() }
    }

    fn group_1(members: [NodeStatus; 2]) -> Logs {
        let nodes = members.map(|it| (it.id, NodeReport { status: Some(it), error: None }));
        let group = Cluster {
            summary: String::new(),
            is_healthy: false,
            cluster_id: ClusterId(1),
            collected_by: NodeId(1),
            leader: None,
            members: Default::default(),
            nodes: BTreeMap::from(nodes),
        };
        Logs::Groups(BTreeMap::from([(GroupId(1), group)]))
    }

    #[test]
    fn uncommitted_entries_are_missing_unless_the_group_is_healthy() {
        let leader = NodeStatus { leader: Some(NodeId(1)), ..member(1, 50, 53) };
        let mut logs = group_1([leader, member(2, 50, 50)]);
        assert_eq!(logs.of_shards(), Some(BTreeMap::from([(GroupId(1), 3)])));

        let Logs::Groups(groups) = &mut logs else { unreachable!() };
        groups.values_mut().for_each(|group| group.is_healthy = true);
        assert_eq!(logs.of_shards(), Some(BTreeMap::new()));
    }

    #[test]
    fn a_repaired_member_is_reported_unless_its_group_has_a_leader() {
        let repaired = NodeStatus { fence: Some(Term(2)), ..member(1, 40, 40) };
        let logs = group_1([repaired.clone(), member(2, 50, 50)]);
        assert_eq!(logs.fenced(), BTreeMap::from([(GroupId(1), vec![NodeId(1)])]));

        let leader = NodeStatus { leader: Some(NodeId(2)), ..member(2, 50, 50) };
        assert!(group_1([repaired, leader]).fenced().is_empty());
    }
}
