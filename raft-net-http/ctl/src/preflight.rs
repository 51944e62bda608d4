//! Checks a member change in every Raft group, before any group changes.

use std::{
    collections::BTreeMap,
    thread,
    time::{Duration, Instant},
};

use clap::ArgMatches;
use raft_actor::{
    membership::{ChangeError, MembershipChange},
    shards::{MAP_GROUP, ShardMap},
    types::{GroupId, NodeId, Role},
};
use raft_actor_client::{
    ClientError, Cluster, Operator, changes::MembersChange, cluster::Problem, groups::Overview,
};

use crate::{Failure, flags::group, groups::lines};

/// How long to wait for elections, and for nodes that are starting.
const TIMEOUT: Duration = Duration::from_secs(5);
const CHECK_EVERY: Duration = Duration::from_millis(250);

pub(crate) type Groups = BTreeMap<GroupId, Cluster>;

/// The groups that a command changes.
#[derive(Clone, Copy)]
pub(crate) enum Scope {
    WithMember(NodeId),
    WithoutVoter(NodeId),
    All,
}

/// Returns the groups in `scope` if each of them can commit a change and passes `check`. Returns `None` if
/// the command is about a single group.
pub(crate) fn checked_groups(
    operator: &Operator,
    flags: &ArgMatches,
    scope: Scope,
    check: impl Fn(&Cluster) -> Result<(), String>,
) -> Result<Option<Groups>, Failure> {
    if group(flags).is_some() {
        return Ok(None);
    }
    let start = Instant::now();
    loop {
        let Some(overview) = operator.groups()? else { return Ok(None) };
        let map = shard_map(operator, &overview)?;
        let (groups, mut problems) = select(overview.groups, map.as_ref(), scope);
        if !problems.is_empty() && start.elapsed() < TIMEOUT {
            thread::sleep(CHECK_EVERY);
            continue;
        }
        problems.extend(groups.iter().filter_map(|(id, group)| Some((*id, check(group).err()?))));
        return Err(Failure::Refused(match scope {
            _ if !problems.is_empty() => {
                format!("{}\nno group was changed", lines(problems.into_iter()).join("\n"))
            }
            _ if !groups.is_empty() => return Ok(Some(groups)),
            Scope::WithMember(node) => format!("node {node} is not a member of any group"),
            Scope::WithoutVoter(node) => format!("node {node} is already a member of every group"),
            Scope::All => "no node runs a group".to_owned(),
        }));
    }
}

pub(crate) fn is_sharded(operator: &Operator) -> Result<bool, Failure> {
    let Some(overview) = operator.groups()? else { return Ok(false) };
    Ok(shard_map(operator, &overview)?.is_some())
}

/// Returns `None` if the program serves no shard map, and no group is known to be missing.
fn shard_map(operator: &Operator, overview: &Overview) -> Result<Option<ShardMap>, Failure> {
    match operator.shard_map() {
        Ok(map) => Ok(Some(map)),
        // A program without this route rejects the request, or responds with something else.
        Err(ClientError::Refused { .. } | ClientError::Unknown { .. })
            if overview.group_count == overview.groups.len() =>
        {
            Ok(None)
        }
        Err(error) => Err(Failure::Refused(format!(
            "cannot read the shard map, so no group was changed: {error}. {}",
            overview.summary
        ))),
    }
}

/// Splits the groups in `scope` into those that can commit a change, and the others with their problems.
fn select(mut seen: Groups, map: Option<&ShardMap>, scope: Scope) -> (Groups, BTreeMap<GroupId, String>) {
    let ids: Vec<GroupId> = match map {
        Some(map) => map.groups.keys().copied().chain([MAP_GROUP]).collect(),
        None => seen.keys().copied().collect(),
    };
    let (mut groups, mut problems) = (Groups::new(), BTreeMap::new());
    for id in ids {
        let group = seen.remove(&id);
        let mut members: Vec<NodeId> =
            group.iter().flat_map(|it| it.members.addresses.keys().copied()).collect();
        let group = group.filter(can_commit);
        if group.is_none() {
            // Without a leader, the nodes that respond can have an outdated member list.
            members.extend(map.and_then(|map| map.groups.get(&id)).into_iter().flat_map(|it| &it.members));
            members.sort_unstable();
            members.dedup();
        }
        match (scope, group) {
            (Scope::WithMember(node), _) if !members.is_empty() && !members.contains(&node) => {}
            (Scope::WithoutVoter(node), Some(group)) if group.members.voters.contains(&node) => {}
            (_, Some(group)) => drop(groups.insert(id, group)),
            (_, None) => {
                let members = Vec::from_iter(members.iter().map(NodeId::to_string)).join(", ");
                let advice = format!("start the members ({members}) first, and keep their files");
                problems.insert(id, format!("no leader with a quorum responds; {advice}"));
            }
        }
    }
    (groups, problems)
}

pub(crate) fn can_commit(group: &Cluster) -> bool {
    let leader = group.leader.and_then(|leader| group.nodes.get(&leader)?.status.as_ref());
    let voters = &group.members.voters;
    leader.is_some_and(|status| status.role == Role::Leader)
        && voters.iter().filter(|node| works(group, **node)).count() > voters.len() / 2
}

pub(crate) fn works(group: &Cluster, node: NodeId) -> bool {
    group.nodes.get(&node).is_some_and(|node| node.status.is_some())
        && !matches!(group.problem(node), Some(Problem::Silent | Problem::Failed | Problem::Rejected))
}

/// Returns why a group would reject one of these consecutive changes.
pub(crate) fn check_changes(group: &Cluster, changes: &[MembersChange]) -> Result<(), String> {
    let mut members = group.members.to_membership().map_err(|error| error.to_string())?.leave_joint();
    // The command waits for a node that it adds, so this node need not run yet.
    let newcomer = changes.iter().find_map(|change| change.learners.keys().next().copied());
    for change in changes {
        let steps = MembershipChange::try_from(change.clone()).map_err(|error| error.message)?;
        let after = members.apply(&steps).map_err(|error| error.to_string())?;
        for &node in after.voters().difference(&members.voters()).filter(|node| Some(**node) != newcomer) {
            if !works(group, node) {
                return Err(ChangeError::Unresponsive { node }.to_string());
            }
            if group.problem(node) == Some(Problem::CatchingUp) {
                return Err(format!(
                    "node {node} is still catching up; wait, or promote it with `member add`"
                ));
            }
        }
        // With `force`, a node also counts if only the leader reaches it.
        let counts = |node| {
            Some(node) == newcomer || works(group, node) || (change.force && group.problem(node).is_none())
        };
        if !after.has_quorum(counts) {
            return Err("after this change, too few voters respond; start the other voters first".to_owned());
        }
        members = after;
    }
    Ok(())
}
