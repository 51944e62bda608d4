//! Counts the entries that a stale backup lacks, although the logs of the responding nodes have them.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Write},
};

use raft_actor::types::{GroupId, LogIndex, NodeId};
use raft_actor_client::{ClientError, Operator, cluster::Cluster, status::NodeStatus};
use serde::Serialize;

/// The statuses from before the backup. A log can only have grown since, with writes that began later.
pub(super) struct Logs {
    groups: BTreeMap<GroupId, Cluster>,
    /// This also counts the groups of which no member has responded.
    group_count: usize,
}

impl Logs {
    pub(super) fn of(operator: &Operator, group: Option<GroupId>) -> Result<Logs, ClientError> {
        Ok(match if group.is_some() { None } else { operator.groups()? } {
            Some(overview) => Logs { groups: overview.groups, group_count: overview.group_count },
            None => {
                Logs { groups: [(group.unwrap_or_default(), operator.cluster()?)].into(), group_count: 1 }
            }
        })
    }
}

/// What a stale backup lacks.
#[derive(Default, Serialize)]
pub(super) struct Missing {
    /// The number of entries in all logs, if it is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    missing_entries: Option<u64>,
    /// Only for shards.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    missing_by_group: BTreeMap<GroupId, u64>,
    /// The members that may have lost acknowledged writes that no other responding member has.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    fenced_by_group: BTreeMap<GroupId, Vec<NodeId>>,
    /// Only without shards: the number of entries, and the node that has them if it is not the backup's.
    #[serde(skip)]
    of_node: Option<(u64, Option<NodeId>)>,
    #[serde(skip)]
    is_counted: bool,
}

impl Missing {
    /// For the backup of one group, which `node` has saved up to the entry `last`.
    pub(super) fn after(logs: &Logs, node: NodeId, last: LogIndex) -> Missing {
        let Some((id, group)) = logs.groups.iter().next().filter(|_| logs.groups.len() == 1) else {
            return Missing::default();
        };
        let newest = statuses(group).max_by_key(|it| (it.last_term, it.last_index, it.id == node));
        let of_node = newest.filter(|_| statuses(group).any(|it| it.id == node));
        let of_node =
            of_node.map(|it| (it.last_index.0.saturating_sub(last.0), Some(it.id).filter(|id| *id != node)));
        Missing { of_node, ..Missing::default() }.with_total(of_node.map(|it| it.0), [(id, group)])
    }

    pub(super) fn of_shards(logs: &Logs) -> Missing {
        // In a healthy group, uncommitted entries are writes in progress, which no client has seen
        // acknowledged. A leader is not enough: on full disks, it may be unable to commit the older entries.
        let unhealthy = || logs.groups.iter().filter(|(id, group)| **id != GroupId(0) && !group.is_healthy);
        let counts =
            unhealthy().filter_map(|(id, group)| Some((*id, unapplied(group).filter(|it| *it > 0)?)));
        let total: Option<u64> = unhealthy().map(|(_, group)| unapplied(group)).sum();
        let missing = Missing { missing_by_group: counts.collect(), ..Missing::default() };
        missing.with_total(total.filter(|_| logs.groups.len() >= logs.group_count.max(2)), unhealthy())
    }

    fn with_total<'a>(
        self,
        total: Option<u64>,
        groups: impl IntoIterator<Item = (&'a GroupId, &'a Cluster)>,
    ) -> Missing {
        let leaderless = groups.into_iter().filter(|(_, group)| !has_working_leader(group));
        let fenced = leaderless.map(|(id, group)| (*id, fenced_members(group)));
        let fenced_by_group: BTreeMap<GroupId, Vec<NodeId>> = fenced.filter(|it| !it.1.is_empty()).collect();
        let missing_entries: Option<u64> = total.filter(|_| fenced_by_group.is_empty());
        Missing { missing_entries, fenced_by_group, is_counted: total.is_some(), ..self }
    }

    pub(super) fn warn(&self, out: &mut dyn Write) -> io::Result<()> {
        for (group, nodes) in &self.fenced_by_group {
            for node in nodes {
                writeln!(
                    out,
                    "warning: the backup may lack acknowledged writes of group {group}, because node {node} \
                     is fenced: its log may have lost entries; if another member of the group can return, \
                     start it, and save again"
                )?;
            }
        }
        if !self.is_counted {
            writeln!(
                out,
                "warning: a node did not respond before the backup, so it may lack entries; save again"
            )?;
        }
        let of_groups =
            self.missing_by_group.iter().map(|(id, count)| (*count, format!("the log of group {id}")));
        let of_node = self.of_node.filter(|it| it.0 > 0).map(|(count, node)| match node {
            Some(node) => (count, format!("the log of node {node}, which may give a newer backup")),
            None => (count, "the node's log".to_owned()),
        });
        let logs: Vec<(u64, String)> = of_groups.chain(of_node).collect();
        for (count, log) in &logs {
            let entries: &str = if *count == 1 { "entry" } else { "entries" };
            writeln!(out, "warning: the backup lacks the last {count} {entries} of {log}")?;
        }
        if logs.is_empty() {
            return Ok(());
        }
        writeln!(
            out,
            "they can be acknowledged writes; if the majority is gone, `raft-storage recover` keeps them; \
             on a full disk, they may be only in memory, so free space before you stop the node"
        )
    }
}

pub(super) type ByGroup = BTreeMap<GroupId, BTreeSet<NodeId>>;

pub(super) fn warn_of_skipped(skipped: Option<&ByGroup>, out: &mut dyn Write) -> io::Result<()> {
    let Some(skipped) = skipped else {
        return writeln!(out, "warning: the node does not say whether the backup has skipped a member");
    };
    for node in BTreeSet::from_iter(skipped.values().flatten()) {
        let groups = skipped.iter().filter(|(_, nodes)| nodes.contains(node)).map(|it| it.0.to_string());
        writeln!(
            out,
            "warning: the backup has skipped node {node} (groups: {}), which may have later writes; if it \
             can return, start it, and save again",
            Vec::from_iter(groups).join(", ")
        )?;
    }
    Ok(())
}

fn statuses(group: &Cluster) -> impl Iterator<Item = &NodeStatus> {
    group.nodes.values().filter_map(|node| node.status.as_ref())
}

fn fenced_members(group: &Cluster) -> Vec<NodeId> {
    statuses(group).filter(|it| it.fence.is_some()).map(|it| it.id).collect()
}

fn has_working_leader(group: &Cluster) -> bool {
    let term = statuses(group).map(|it| it.term).max();
    let mut leaders = statuses(group).filter(|it| it.leader == Some(it.id) && Some(it.term) == term);
    leaders.any(|it| it.failure.is_none() && it.replication_error.is_none())
}

/// A backup takes the shards from the member that has applied the most. Returns `None` if none runs.
fn unapplied(group: &Cluster) -> Option<u64> {
    let (_, last) = statuses(group).map(|it| (it.last_term, it.last_index)).max()?;
    let applied: LogIndex =
        statuses(group).filter(|it| it.failure.is_none()).map(|it| it.applied_index).max()?;
    Some(last.0.saturating_sub(applied.0))
}

#[cfg(test)]
mod tests {
    use raft_actor::types::{ClusterId, Term};
    use raft_actor_client::cluster::NodeReport;

    use super::*;

    fn member(id: u64, applied: u64, last: u64) -> NodeStatus {
        let (id, applied_index, last_index) = (NodeId(id), LogIndex(applied), LogIndex(last));
        let commit_index = last_index;
        NodeStatus { id, term: Term(2), commit_index, applied_index, last_index, ..NodeStatus::default() }
    }

    fn group(members: &[NodeStatus]) -> Cluster {
        let nodes = members.iter().map(|it| (it.id, NodeReport { status: Some(it.clone()), error: None }));
        Cluster {
            summary: String::new(),
            is_healthy: false,
            cluster_id: ClusterId(1),
            collected_by: NodeId(1),
            leader: None,
            members: Default::default(),
            nodes: nodes.collect(),
        }
    }

    fn of_shards(group: Cluster) -> Missing {
        let groups = [(GroupId(0), self::group(&[])), (GroupId(1), group)].into();
        Missing::of_shards(&Logs { groups, group_count: 2 })
    }

    fn of_node_1(members: &[NodeStatus]) -> Missing {
        Missing::after(
            &Logs { groups: [(GroupId(0), group(members))].into(), group_count: 1 },
            NodeId(1),
            members[0].applied_index,
        )
    }

    fn warning(missing: &Missing) -> String {
        let mut text = Vec::new();
        missing.warn(&mut text).unwrap();
        String::from_utf8(text).unwrap()
    }

    #[test]
    fn unapplied_entries_are_missing_unless_the_group_is_healthy() {
        let members = [NodeStatus { leader: Some(NodeId(1)), ..member(1, 50, 53) }, member(2, 50, 50)];
        let missing = of_shards(group(&members));
        assert_eq!(missing.missing_entries, Some(3));
        assert!(warning(&missing).contains("lacks the last 3 entries of the log of group 1"));

        let missing = of_shards(Cluster { is_healthy: true, ..group(&members) });
        assert_eq!((missing.missing_entries, warning(&missing)), (Some(0), String::new()));
    }

    #[test]
    fn a_group_that_did_not_respond_has_no_count() {
        let two = [0, 1].map(|id| (GroupId(id), group(&[member(1, 50, 50)]))).into();
        for missing in [of_shards(group(&[])), Missing::of_shards(&Logs { groups: two, group_count: 3 })] {
            assert_eq!(missing.missing_entries, None);
            assert!(warning(&missing).contains("may lack entries; save again"));
        }
    }

    #[test]
    fn a_newer_log_of_another_node_counts() {
        let missing = of_node_1(&[member(1, 8, 8), member(3, 58, 58)]);
        assert_eq!(missing.missing_entries, Some(50));
        assert!(warning(&missing).contains("the last 50 entries of the log of node 3"));
        assert!(
            warning(&of_node_1(&[member(1, 57, 58), member(3, 58, 58)])).contains("1 entry of the node's")
        );
    }

    #[test]
    fn a_repaired_member_is_reported_unless_its_group_has_a_leader() {
        let repaired = NodeStatus { fence: Some(Term(2)), ..member(1, 40, 40) };
        let members = [repaired.clone(), member(2, 50, 50)];
        for missing in [of_shards(group(&members)), of_node_1(&members)] {
            assert_eq!(missing.missing_entries, None);
            assert!(warning(&missing).contains("node 1 is fenced"));
        }
        let leader = NodeStatus { leader: Some(NodeId(2)), ..member(2, 50, 50) };
        assert!(of_shards(group(&[repaired, leader])).fenced_by_group.is_empty());
    }
}
