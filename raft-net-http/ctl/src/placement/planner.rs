//! Turns a layout and a goal into steps. The planner is a pure function. It changes the number of voters of
//! a group only towards the wanted one.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use raft_actor::{GroupId, NodeId, shards::MAP_GROUP};
use raft_actor_client::Placeholder;

use super::{
    layout::{Group, Layout, Replica, name_nodes, owner},
    step::Step,
};
use crate::groups::lines;

/// The shard map refuses further groups.
const GROUPS_MAX: usize = 1024;

pub(crate) const NO_WANTED_SIZE: &str = "no leader reports a wanted size; see `raftctl health`";

#[derive(Clone, Debug)]
pub(super) enum Goal {
    /// Contains the new nodes and their addresses.
    Spread(BTreeMap<NodeId, String>),
    Drain(BTreeSet<NodeId>),
    Rebuild(BTreeSet<NodeId>),
    /// Changes the wanted size of one group or of all, and drains nodes.
    Resize {
        voters: usize,
        group: Option<GroupId>,
        drained: BTreeSet<NodeId>,
    },
}

impl Goal {
    fn new_size(&self, id: GroupId) -> Option<usize> {
        match self {
            Goal::Resize { voters, group, .. } if group.is_none_or(|group| group == id) => Some(*voters),
            _ => None,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) steps: Vec<Step>,
    /// What the plan leaves out, and why.
    pub(super) notes: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    /// An election or a restart can remove the cause.
    #[error("{0}")]
    NotNow(String),
    #[error("{0}")]
    Impossible(String),
}

pub(super) fn plan(layout: &Layout, goal: &Goal) -> Result<Plan, Refusal> {
    check_repairs(layout, goal)?;
    match goal {
        Goal::Spread(new) => spread(layout, new),
        Goal::Resize { group: Some(group), .. } if !layout.groups.contains_key(group) => Err(
            Refusal::Impossible(format!("there is no group {group}; `raftctl shard list` shows the groups")),
        ),
        Goal::Drain(nodes) | Goal::Resize { drained: nodes, .. } => drain(layout, nodes, goal),
        Goal::Rebuild(nodes) => rebuild(layout, nodes),
    }
}

/// Refuses to plan around a node that lacks its vote for now, unless the plan removes or rebuilds it.
fn check_repairs(layout: &Layout, goal: &Goal) -> Result<(), Refusal> {
    let is_drained = |node: &NodeId| match goal {
        Goal::Drain(nodes) | Goal::Resize { drained: nodes, .. } => nodes.contains(node),
        _ => false,
    };
    // The successor would take each replica that the plan gives to the old node.
    let is_down = |node: &NodeId| layout.unfit.contains_key(node) && !layout.only_marked.contains(node);
    let is_ended = |old: &NodeId, new: &NodeId| is_drained(old) || (is_drained(new) && is_down(new));
    if let Some((old, new)) = layout.successors.iter().find(|(old, new)| !is_ended(old, new)) {
        return Err(Refusal::NotNow(format!(
            "node {new} is taking over the data groups of node {old}; wait for that, or drain the one that \
             is down; if node {new} is stuck, repair it or start another machine"
        )));
    }
    if let Some((_, repair)) = layout.repairs.iter().find(|(node, _)| !is_drained(node)) {
        return Err(Refusal::NotNow(repair.clone()));
    }
    for (id, group) in &layout.groups {
        let is_rebuilt = |node: &NodeId| {
            matches!(goal, Goal::Rebuild(nodes) if nodes.contains(node))
                && group.replicas.get(node) == Some(&Replica::Lost)
        };
        if let Some(node) = group.awaited.iter().find(|node| !is_drained(node) && !is_rebuilt(node)) {
            return Err(Refusal::NotNow(format!(
                "node {node} awaits its vote in group {id}; wait for it, start it, or drain it"
            )));
        }
    }
    Ok(())
}

fn spread(layout: &Layout, new: &BTreeMap<NodeId, String>) -> Result<Plan, Refusal> {
    if layout.awaits_backup {
        let cause: &str = "shards await their data from a backup; wait for the restore, or repeat `raftctl \
                           shard recover`";
        return Err(Refusal::NotNow(cause.to_owned()));
    }
    check_groups(layout, |_, _| true)?;
    check_placeholders(layout, &BTreeSet::new())?;
    let added: BTreeMap<NodeId, String> = nodes_to_add(layout, new)?;
    let nodes: BTreeSet<NodeId> = layout.nodes().into_iter().chain(new.keys().copied()).collect();
    check_nodes(layout, nodes.iter().filter(|node| !added.contains_key(node)))?;

    let mut plan: Plan = Plan::default();
    plan.steps.extend((!added.is_empty()).then_some(Step::AddNodes { nodes: added }));
    let voters: Voters = layout.lasting_groups().map(|(id, group)| (id, group.voters.clone())).collect();
    let mut target: Target = Target { layout, nodes, voters };
    for (id, group) in layout.lasting_groups() {
        target.fit(id, group.wanted.min(target.nodes.len()).max(group.size()), &BTreeSet::new())?;
    }
    let tolerances: BTreeSet<usize> = target.voters.values().map(|it| it.len().div_ceil(2)).collect();
    let mut of_map: Vec<Step> = Vec::new();
    if tolerances.len() > 1 {
        plan.notes.push(
            "the shards stay in their groups, because some groups tolerate fewer failures than others; add \
             voters with `raftctl resize --group`"
                .to_owned(),
        );
    } else {
        of_map = target.start_groups();
        let moves_shards: bool =
            !of_map.is_empty() || !layout.has_even_shards() || layout.map_change.is_some();
        of_map.extend(moves_shards.then_some(Step::BalanceShards));
    }
    target.even_out(|_, _| true);
    // No shard moves to a group that lacks voters.
    plan.steps.extend(layout.lasting_groups().filter_map(|(id, _)| target.resizing(id)));
    plan.steps.extend(of_map);
    plan.steps.extend(layout.lasting_groups().filter_map(|(id, _)| target.step(id)));
    if !plan.steps.is_empty() || !layout.leader_transfers().is_empty() {
        plan.steps.push(Step::BalanceLeaders);
    }
    Ok(plan)
}

/// Returns the named nodes that have not joined yet, or that an interrupted command still waited for.
fn nodes_to_add(
    layout: &Layout,
    new: &BTreeMap<NodeId, String>,
) -> Result<BTreeMap<NodeId, String>, Refusal> {
    for (node, address) in new {
        if let Some(known) = layout.addresses.get(node).filter(|known| *known != address) {
            return Err(Refusal::Impossible(format!(
                "node {node} is already a member, at {known}; use another id, or `raftctl member move`"
            )));
        }
        let mut all = layout.addresses.iter().chain(new);
        if let Some((other, _)) = all.find(|(other, known)| *other != node && *known == address) {
            let message: String = format!("nodes {other} and {node} would have the same address, {address}");
            return Err(Refusal::Impossible(message));
        }
    }
    let mut added: BTreeMap<NodeId, String> = new.clone();
    added.retain(|node, _| {
        layout.map_group().replicas.get(node) != Some(&Replica::Ready)
            && layout.groups.values().all(|group| !group.voters.contains(node))
    });
    Ok(added)
}

/// Also changes the sizes that `goal` names.
fn drain(layout: &Layout, drained: &BTreeSet<NodeId>, goal: &Goal) -> Result<Plan, Refusal> {
    let leaves = |member: &NodeId| drained.contains(&owner(*member));
    check_groups(layout, |id, group| goal.new_size(id).is_some() || group.replicas.keys().any(leaves))?;
    if layout.groups.iter().any(|(id, group)| goal.new_size(*id).is_some() && group.wanted == 0) {
        return Err(Refusal::NotNow(NO_WANTED_SIZE.to_owned()));
    }
    let mut plan: Plan = Plan::default();
    let is_member =
        |node: &NodeId| layout.groups.values().any(|it| it.replicas.keys().any(|it| owner(*it) == *node));
    let strangers = drained.iter().filter(|node| !is_member(node));
    plan.notes.extend(strangers.map(|node| format!("node {node} is not a member of the cluster")));
    if plan.notes.len() == drained.len() && matches!(goal, Goal::Drain(_)) {
        return Ok(plan);
    }
    check_placeholders(layout, drained)?;

    let staying: BTreeSet<NodeId> = possible_voters(layout, drained, goal);
    let nodes: BTreeSet<NodeId> =
        staying.iter().copied().filter(|it| !layout.unfit.contains_key(it)).collect();
    let kept = |group: &Group| group.voters.iter().copied().filter(|node| !leaves(node)).collect();
    let voters: Voters = layout.data_groups().map(|(id, group)| (id, kept(group))).collect();
    let mut target: Target = Target { layout, nodes, voters };
    let size = |id: GroupId, group: &Group| match goal.new_size(id) {
        Some(size) => size,
        None if (1..group.size()).contains(&group.wanted) && staying.len() < group.size() => group.wanted,
        None => group.size(),
    };
    for (id, group) in layout.data_groups() {
        target.fit(id, size(id, group), &staying)?;
    }
    target.even_out(|group, node| !group.voters.contains(&node));
    let movable = || layout.data_groups().filter(|(_, group)| group.obstacle.is_none()).map(|(id, _)| id);
    // The lower number is in force during a change. Otherwise, the leader of group 0 would promote spares.
    let record = |id: GroupId, grows: bool| {
        let (voters, group): (usize, &Group) = (goal.new_size(id)?, &layout.groups[&id]);
        let is_due: bool = (id == MAP_GROUP || voters != group.wanted) && grows == (voters > group.size());
        is_due.then_some(Step::RecordSize { group: id, voters })
    };
    plan.steps.extend(movable().filter_map(|id| record(id, false)));
    plan.steps.extend(movable().filter_map(|id| target.resizing(id)));
    plan.steps.extend(movable().filter_map(|id| target.step(id)));
    plan.steps.extend(movable().filter_map(|id| record(id, true)));
    plan.steps.extend((!plan.steps.is_empty()).then_some(Step::BalanceLeaders));

    // This comes last, and removes all nodes at once, because the command may talk to one of them.
    target.voters.insert(MAP_GROUP, kept(layout.map_group()));
    target.fit(MAP_GROUP, size(MAP_GROUP, layout.map_group()), &staying)?;
    plan.steps.extend(
        [record(MAP_GROUP, false), target.resizing(MAP_GROUP), record(MAP_GROUP, true)].into_iter().flatten(),
    );
    if let Some(Step::MoveReplicas { group, moves, mut remove }) = target.step(MAP_GROUP) {
        remove.retain(leaves);
        let has_work: bool = !moves.is_empty() || !remove.is_empty();
        plan.steps.extend(has_work.then_some(Step::MoveReplicas { group, moves, remove }));
    }
    let promoted = target.loads().into_iter().filter(|(it, load)| *load > 0 && is_read_replica(layout, *it));
    let note =
        |node| format!("node {node} has priority 0, but gets a vote, because too few other nodes work");
    plan.notes.extend(promoted.map(|(node, _)| note(node)));
    Ok(plan)
}

/// Priority 0 marks a learner that should get no vote.
fn is_read_replica(layout: &Layout, node: NodeId) -> bool {
    layout.map_group().priority(node) == 0 && layout.groups.values().all(|it| !it.voters.contains(&node))
}

/// A drain uses only as many read replicas as the groups need, and a resize uses none.
fn possible_voters(layout: &Layout, drained: &BTreeSet<NodeId>, goal: &Goal) -> BTreeSet<NodeId> {
    let (mut reserve, mut chosen): (BTreeSet<NodeId>, BTreeSet<NodeId>) =
        layout.nodes().difference(drained).partition(|node| is_read_replica(layout, **node));
    let suffice = |nodes: &BTreeSet<NodeId>| {
        layout.groups.values().all(|group| {
            let can_vote = |node: &&NodeId| group.voters.contains(node) || !layout.unfit.contains_key(node);
            nodes.iter().filter(can_vote).count() >= group.size()
        })
    };
    // An interrupted drain continues with the node that has received data.
    let copies = |node: NodeId| layout.data_groups().filter(|(_, group)| group.contains(node)).count();
    let rank = |node: &NodeId| (layout.unfit.contains_key(node), Reverse(copies(*node)));
    while matches!(goal, Goal::Drain(_))
        && !suffice(&chosen)
        && let Some(next) = reserve.iter().copied().min_by_key(rank)
    {
        chosen.extend(reserve.take(&next));
    }
    chosen
}

fn rebuild(layout: &Layout, nodes: &BTreeSet<NodeId>) -> Result<Plan, Refusal> {
    check_groups(layout, |_, group| group.replicas.keys().any(|member| nodes.contains(&owner(*member))))?;
    let (mut plan, mut copies): (Plan, Vec<Step>) = (Plan::default(), Vec::new());
    for node in nodes {
        match layout.map_group().replicas.get(node) {
            None if !layout.addresses.contains_key(node) => {
                return Err(Refusal::Impossible(format!(
                    "node {node} is not a member of the cluster; add it with `raftctl shard spread \
                     {node}=ADDRESS`"
                )));
            }
            Some(Replica::Down(problem)) => {
                return Err(Refusal::NotNow(format!(
                    "{problem}\nif node {node} has lost its data, start it with an empty directory and \
                     `--join`"
                )));
            }
            _ => {}
        }
    }
    // The group of the map forgets a disk last, because only that group shows the loss.
    for (id, group) in layout.data_groups().chain([(MAP_GROUP, layout.map_group())]) {
        let (mut moves, mut remove): (BTreeMap<NodeId, NodeId>, BTreeSet<NodeId>) = Default::default();
        for &node in nodes {
            let (existing, is_voter): (Option<NodeId>, bool) =
                (group.placeholder_for(node), group.voters.contains(&node));
            if group.replicas.get(&node) == Some(&Replica::Lost) {
                let placeholder: Option<NodeId> =
                    existing.or(Placeholder::id(node, group.has_vote(node), group.priority(node)));
                let placeholder: NodeId = placeholder.ok_or_else(|| {
                    Refusal::Impossible(format!(
                        "the id {node} has over nine digits; use `raftctl member replace`"
                    ))
                })?;
                plan.steps.push(Step::ForgetDisk { group: id, node, placeholder });
                moves.insert(placeholder, node);
            } else if let (Some(Replica::Down(problem)), None) = (group.replicas.get(&node), existing) {
                // A replica shows that it is empty only after it has started.
                return Err(Refusal::NotNow(format!("group {id}: {problem}")));
            } else if is_voter {
                remove.extend(existing);
            } else {
                moves.extend(existing.map(|placeholder| (placeholder, node)));
            }
        }
        if !moves.is_empty() || !remove.is_empty() {
            copies.push(Step::MoveReplicas { group: id, moves, remove });
        }
    }
    // A node starts its data groups only after it has received the map.
    copies.sort_by_key(Step::group);
    plan.steps.extend(copies);
    match plan.steps.is_empty() {
        true => plan.notes.push(format!("no group reports a lost disk on {}", name_nodes(nodes))),
        false => plan.steps.push(Step::BalanceLeaders),
    }
    Ok(plan)
}

/// Checks that the group of the map, and each affected group, can change its members.
fn check_groups(layout: &Layout, is_affected: impl Fn(GroupId, &Group) -> bool) -> Result<(), Refusal> {
    let groups = layout.groups.iter().filter(|(id, group)| **id == MAP_GROUP || is_affected(**id, group));
    let problems: Vec<String> = lines(groups.filter_map(|(id, group)| Some((*id, group.obstacle.clone()?))));
    if problems.is_empty() { Ok(()) } else { Err(Refusal::NotNow(problems.join("\n"))) }
}

fn check_nodes<'a>(layout: &Layout, nodes: impl Iterator<Item = &'a NodeId>) -> Result<(), Refusal> {
    let problems: Vec<String> = nodes.filter_map(|node| layout.unfit.get(node).cloned()).collect();
    if problems.is_empty() { Ok(()) } else { Err(Refusal::NotNow(problems.join("\n"))) }
}

/// Refuses to plan around an unfinished rebuild, unless its node is drained.
fn check_placeholders(layout: &Layout, drained: &BTreeSet<NodeId>) -> Result<(), Refusal> {
    let members = layout.groups.values().flat_map(|group| group.replicas.keys());
    match members.filter_map(|member| Placeholder::of(*member)).find(|it| !drained.contains(&it.node)) {
        Some(Placeholder { node, .. }) => Err(Refusal::Impossible(format!(
            "the rebuild of node {node} is unfinished; run `raftctl shard rebuild {node}`, or drain that node"
        ))),
        None => Ok(()),
    }
}

type Voters = BTreeMap<GroupId, BTreeSet<NodeId>>;

/// The placement that a plan leads to.
struct Target<'a> {
    layout: &'a Layout,
    /// The nodes that can take more replicas.
    nodes: BTreeSet<NodeId>,
    voters: Voters,
}

impl Target<'_> {
    /// Returns the number of replicas on each node.
    fn loads(&self) -> BTreeMap<NodeId, usize> {
        let load = |node: &NodeId| self.voters.values().filter(|voters| voters.contains(node)).count();
        self.nodes.iter().map(|node| (*node, load(node))).collect()
    }

    /// Starts groups until each node can lead one, because a leader has about twice the work of a follower.
    /// While every node has all the data, more groups would only make the batches smaller.
    fn start_groups(&mut self) -> Vec<Step> {
        let size: usize = self.voters.values().map(BTreeSet::len).min().unwrap_or(1);
        let shards: usize = self.layout.data_groups().map(|(_, group)| group.shards).sum();
        let room: usize = GROUPS_MAX.saturating_sub(self.layout.data_groups().count());
        let mut steps: Vec<Step> = Vec::new();
        let layout: &Layout = self.layout;
        let is_unused = |id: &GroupId| !layout.groups.contains_key(id) && !layout.former_groups.contains(id);
        for group in (1..).map(GroupId).filter(is_unused).take(room) {
            if size >= self.nodes.len() || self.voters.len() >= self.nodes.len().min(shards) {
                break;
            }
            let mut nodes: Vec<(NodeId, usize)> = self.loads().into_iter().collect();
            nodes.sort_by_key(|(_, load)| *load);
            let members: BTreeSet<NodeId> = nodes.into_iter().take(size).map(|(node, _)| node).collect();
            self.voters.insert(group, members.clone());
            steps.push(Step::StartGroup { group, members });
        }
        steps
    }

    /// Gives a group this many voters. A learner comes first, because it already has the data.
    fn fit(&mut self, id: GroupId, size: usize, staying: &BTreeSet<NodeId>) -> Result<(), Refusal> {
        let group: &Group = &self.layout.groups[&id];
        while self.voters[&id].len() > size {
            let loads: BTreeMap<NodeId, usize> = self.loads();
            let is_ready = |node: &NodeId| group.replicas.get(node) == Some(&Replica::Ready);
            let rank =
                |node: &NodeId| (!is_ready(node), Reverse(group.priority(*node)), loads.get(node).copied());
            let surplus: Option<NodeId> = self.voters[&id].iter().copied().max_by_key(rank);
            self.voters.entry(id).or_default().retain(|node| Some(*node) != surplus);
        }
        while self.voters[&id].len() < size {
            let free = self.loads().into_iter().filter(|(node, _)| !self.voters[&id].contains(node));
            let Some((node, _)) = free.min_by_key(|(node, load)| (!group.contains(*node), *load)) else {
                if staying.len() >= size {
                    check_nodes(self.layout, staying.difference(&self.voters[&id])).map_err(|problems| {
                        let need = "needs another node; start a new machine, or repair one of these";
                        Refusal::NotNow(format!("group {id} {need}:\n{problems}"))
                    })?;
                }
                let verb: &str = if size > group.size() { "be" } else { "fall to" };
                // Fewer than three voters tolerate no failure.
                let shrinking: String = match staying.len() {
                    count @ 3.. => format!(", or shrink with `raftctl resize {} --remove`", (count - 1) | 1),
                    _ => String::new(),
                };
                return Err(Refusal::Impossible(format!(
                    "group {id} needs a node for each of its voters ({size}), but the number of nodes would \
                     {verb} {}; add nodes with `raftctl shard spread`{shrinking}",
                    staying.len()
                )));
            };
            self.voters.entry(id).or_default().insert(node);
        }
        let is_down =
            |node: &&NodeId| matches!(group.replicas.get(node), Some(Replica::Down(_) | Replica::Lost));
        let down: Vec<&NodeId> = self.voters[&id].iter().filter(is_down).collect();
        if size < group.size() && 2 * down.len() >= size {
            let down: String = name_nodes(down);
            return Err(Refusal::NotNow(format!("group {id} would lose its quorum; start or remove {down}")));
        }
        Ok(())
    }

    /// Moves replicas of existing groups from the fullest nodes to the emptiest ones, while that helps.
    fn even_out(&mut self, can_move: impl Fn(&Group, NodeId) -> bool) {
        loop {
            let loads: BTreeMap<NodeId, usize> = self.loads();
            let mut moves: Vec<(_, GroupId, NodeId, NodeId)> = Vec::new();
            for (id, voters) in &self.voters {
                let Some(group) = self.layout.groups.get(id) else { continue };
                let sources =
                    loads.iter().filter(|(node, _)| voters.contains(node) && can_move(group, **node));
                let Some((from, most)) = sources.max_by_key(|(_, load)| **load) else { continue };
                let moved: usize = voters.difference(&group.voters).count();
                for (to, load) in
                    loads.iter().filter(|(to, load)| !voters.contains(to) && **load + 2 <= *most)
                {
                    // Among equal moves, finish an interrupted one, or else take a group with few moves.
                    moves.push(((Reverse(most - load), !group.contains(*to), moved), *id, *from, *to));
                }
            }
            let Some((_, id, from, to)) = moves.into_iter().min() else { return };
            let voters: &mut BTreeSet<NodeId> = self.voters.entry(id).or_default();
            voters.remove(&from);
            voters.insert(to);
        }
    }

    /// Returns the members that lose their vote, and the nodes that get one. The moves come first.
    fn exchanges(&self, id: GroupId) -> (Vec<NodeId>, Vec<NodeId>) {
        let (group, voters): (&Group, &BTreeSet<NodeId>) = (&self.layout.groups[&id], &self.voters[&id]);
        let mut old: Vec<NodeId> =
            (&group.members() - voters).into_iter().filter(|it| group.has_vote(*it)).collect();
        // The voters that stay until their move must be a quorum.
        old.sort_by_key(|member| (owner(*member) == *member, group.replicas[member] != Replica::Ready));
        (old, voters.difference(&group.voters).copied().collect())
    }

    /// Returns the step that gives a group the target number of voters. It precedes [`Target::step`].
    fn resizing(&self, id: GroupId) -> Option<Step> {
        let (old, new): (Vec<NodeId>, Vec<NodeId>) = self.exchanges(id);
        let [promote, demote]: [BTreeSet<NodeId>; 2] =
            [new.iter().skip(old.len()), old.iter().skip(new.len())].map(|it| it.copied().collect());
        (old.len() != new.len()).then(|| Step::ChangeVoters {
            group: id,
            promote,
            demote,
            voters: self.voters[&id].len(),
        })
    }

    /// Returns the step that leaves a group with its target voters, and with no other members.
    fn step(&self, id: GroupId) -> Option<Step> {
        let (old, new): (Vec<NodeId>, Vec<NodeId>) = self.exchanges(id);
        let moves: BTreeMap<NodeId, NodeId> = old.into_iter().zip(new).collect();
        let mut remove: BTreeSet<NodeId> = &self.layout.groups[&id].members() - &self.voters[&id];
        remove.retain(|member| !moves.contains_key(member));
        (!moves.is_empty() || !remove.is_empty()).then_some(Step::MoveReplicas { group: id, moves, remove })
    }
}
