//! The next step for each problem of the health model.

use std::collections::BTreeSet;

use raft_actor::{
    status::{Cause, GroupHealth, Status},
    types::NodeId,
};

use crate::{
    describe::phrases::{list, number},
    placeholder::Placeholder,
};

/// Returns what the node itself says about a cause.
pub(crate) fn detail(cause: Cause, status: &Status) -> Option<String> {
    match cause {
        Cause::Failed => status.failure.clone(),
        Cause::OtherCluster | Cause::Rejected | Cause::Disputed => status.refusal.clone(),
        Cause::CannotReplicate => status.replication_error.clone(),
        Cause::Storage => status.storage_warning.clone(),
        Cause::Partitioned => {
            let nodes = Vec::from_iter(status.unreachable.iter().map(|node| format!("node {node}")));
            Some(format!("it has no connection to {}", list(&nodes)))
        }
        _ => None,
    }
}

/// Returns whether the leader of the group removes this cause. `status` is that of the node's replica.
pub(crate) fn heals_by_itself(
    cause: Cause,
    node: NodeId,
    group: &GroupHealth,
    status: Option<&Status>,
) -> bool {
    let is_repaired: bool = match cause {
        Cause::LostData => status.is_none_or(|status| status.last_log_id.index.0 == 0),
        Cause::Fenced | Cause::CatchingUp => group.awaited_voters.contains(&node),
        _ => false,
    };
    group.self_repair && group.is_writable && is_repaired
}

/// What an operator does about a lost disk.
#[derive(Clone, Copy)]
pub(crate) enum Replacement {
    /// The groups of the node can't commit a membership change.
    Impossible,
    /// A spare can take each vote of the node.
    Spare {
        is_sharded: bool,
    },
    /// Another node is taking over its data groups.
    Successor,
    SelfRepair {
        is_sharded: bool,
    },
    Sharded,
    Plain,
}

/// For a node that no quorum needs, such as a voter that a spare has replaced.
pub(crate) fn for_learner(cause: Cause, node: NodeId, replacement: Replacement, is_sharded: bool) -> String {
    if cause != Cause::Silent {
        // Without the flag, the check ignores a learner.
        return for_node(cause, node, replacement).replace("health --wait", "health --all-members --wait");
    }
    let command: &str = if is_sharded { "shard drain" } else { "member remove" };
    format!(
        "No quorum needs it. If it is gone for good, run `raftctl {command} {node}`. Otherwise, \
         start it, or check its address and the network."
    )
}

pub(crate) fn for_node(cause: Cause, node: NodeId, replacement: Replacement) -> String {
    if let Some(Placeholder { node, .. }) = Placeholder::of(node).filter(|_| cause == Cause::Silent) {
        return format!(
            "It is a placeholder for node {node}. Run `raftctl shard rebuild {node}`, unless that command \
             is still running."
        );
    }
    let step = match cause {
        Cause::Silent => "Start it, or check its address and the network",
        Cause::NotStarted => "If this lasts, read its log",
        Cause::Failed => "Solve this and restart it",
        Cause::Storage => "Solve this while it keeps running",
        Cause::Stopping => "Start it again when it has exited",
        Cause::LostData => "Check that its volume is mounted, and restart it with its own data directory",
        Cause::OtherCluster | Cause::Rejected => {
            "Check its data directory, and that all nodes began with the same `members` and the same backup \
             in `restore`"
        }
        Cause::DiskStalled => "Check the disk",
        Cause::NoContact | Cause::Partitioned if matches!(replacement, Replacement::SelfRepair { .. }) => {
            "If this lasts, look for `connection failed` in the logs, and check each node's own address"
        }
        Cause::NoContact | Cause::Partitioned => {
            "If this lasts, look for `connection failed` in the logs. If a node has a new address, record it \
             with `raftctl member move`"
        }
        Cause::CannotReplicate => {
            "Keep the other nodes running. If this lasts, solve it, and any problem of the leader first"
        }
        Cause::ApplyStalled => "Check what the state machine waits for, or restart the node",
        Cause::ReplicationStalled => "Check its log, its disk and its link to the leader",
        Cause::Disputed => {
            "Stop the nodes of the wrong cluster, and restart this node if it is the right one"
        }
        _ => "Keep the other nodes running",
    };
    let mut advice = format!("{step}. Then run `raftctl health --wait 5m`.");
    if matches!(cause, Cause::Silent | Cause::LostData) {
        advice += &match replacement {
            Replacement::Impossible | Replacement::Successor => String::new(),
            Replacement::Spare { is_sharded: false } => {
                " If it stays silent for `voter_timeout`, this heals by itself: a spare replaces it."
                    .to_owned()
            }
            Replacement::Spare { .. } => format!(
                " If it stays silent for `voter_timeout`, this heals by itself: a spare replaces it. To do \
                 that now, run `raftctl shard drain {node}`."
            ),
            Replacement::SelfRepair { is_sharded: true } => format!(
                " If its data is lost, start it with an empty directory, and it heals by itself. To continue \
                 without it, run `raftctl shard drain {node}`."
            ),
            Replacement::SelfRepair { .. } => {
                " If its data is lost, start it with an empty directory, and it heals by itself.".to_owned()
            }
            Replacement::Sharded => format!(
                " If its data is lost, start it with an empty directory and `--join`, and run `raftctl shard \
                 rebuild {node}`. For a node with a new id, run `raftctl member replace {node} NEW_ID \
                 ADDRESS`. To continue without it, run `raftctl shard drain {node}`."
            ),
            Replacement::Plain => format!(
                " If its data is lost, start a new node with `--join`, and run `raftctl member replace \
                 {node} NEW_ID ADDRESS`."
            ),
        };
    }
    if cause == Cause::LostData {
        advice += " If another machine has its data, stop this process and start that machine instead.";
    }
    advice
}

/// If too few voters work to elect a leader, says which nodes to bring back.
pub(crate) fn for_quorum(group: &GroupHealth) -> Option<String> {
    let members = &group.members;
    if group.is_writable || group.followed_leader.is_some() {
        return None;
    }
    if members.voters().is_empty() {
        // Only the shard map knows the members, and it does not say which of them vote.
        let silent = with_cause(group, &group.problems.keys().copied().collect(), is_down);
        return (!silent.is_empty()).then(|| start(silent.len(), &silent));
    }
    [members.voters(), members.outgoing()].iter().filter(|voters| !voters.is_empty()).find_map(|voters| {
        let mut broken = with_cause(group, voters, |cause| !cause.can_vote());
        let mut missing = (voters.len() / 2 + 1).saturating_sub(voters.len() - broken.len());
        if missing <= 1 && voters.iter().all(|node| broken.contains(node) || !members.can_lead(*node)) {
            broken.retain(|node| members.can_lead(*node));
            missing = 1;
        }
        let down = with_cause(group, &broken.iter().copied().collect(), is_down);
        match missing {
            0 => None,
            _ if broken.iter().all(|node| group.problems[node] == Cause::NotStarted) => {
                Some(format!("It waits for replicas to start on these nodes: {}.", list(&broken)))
            }
            _ if broken.iter().all(|node| group.problems[node] == Cause::DiskStalled) => {
                Some(format!("It waits for the disks of these nodes: {}.", list(&broken)))
            }
            _ if missing <= down.len() => Some(start(missing, &down)),
            _ => Some(format!(
                "A quorum needs {} more of these nodes, working and with their own data: {}. If that data \
                 is lost, follow \"Recover from a lost majority\" in the book.",
                number(missing),
                list(&broken)
            )),
        }
    })
}

/// For a data group whose members all respond, but are empty or rejected.
pub(crate) fn for_empty_group(group: &GroupHealth) -> Option<String> {
    let is_rejected = |cause: &Cause| matches!(cause, Cause::LostData | Cause::Rejected);
    (group.members.voters().is_empty() && group.problems.values().all(is_rejected)).then(|| {
        "No member runs with its data. Check that the volumes are mounted. If the data is lost, restore \
         the shards from a backup with `raftctl shard recover`."
            .to_owned()
    })
}

pub(crate) fn is_down(cause: Cause) -> bool {
    matches!(cause, Cause::Silent | Cause::Failed | Cause::Stopping)
}

fn with_cause(group: &GroupHealth, nodes: &BTreeSet<NodeId>, fits: fn(Cause) -> bool) -> Vec<NodeId> {
    nodes.iter().copied().filter(|node| group.problems.get(node).copied().is_some_and(fits)).collect()
}

fn start(missing: usize, nodes: &[NodeId]) -> String {
    match (missing, nodes) {
        (_, [node]) => format!("Start node {node} with its data."),
        (1, _) => format!("Start any one of the nodes {} with its data.", list(nodes)),
        _ if missing == nodes.len() => format!("Start the nodes {} with their data.", list(nodes)),
        _ => format!("Start any {} of the nodes {} with their data.", number(missing), list(nodes)),
    }
}
