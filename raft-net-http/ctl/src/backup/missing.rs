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
        let data_groups = groups.iter().filter(|(id, _)| **id != GroupId(0));
        Some(data_groups.map(|(id, group)| (*id, unapplied(group))).filter(|(_, count)| *count > 0).collect())
    }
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
