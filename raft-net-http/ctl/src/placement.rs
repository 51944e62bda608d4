//! The commands `shard spread`, `drain`, `rebuild` and `resize`, which decide on which nodes the replicas
//! run.
//!
//! [`observer`] reads a [`layout`] from the cluster, [`planner`] turns it into [steps](step), and
//! [`executor`] carries them out. Nothing stores the plan: a repeated command plans again.

mod executor;
mod guard;
mod layout;
mod observer;
mod planner;
mod step;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Write},
    thread,
    time::{Duration, Instant},
};

use clap::{Arg, ArgMatches, Command};
use raft_actor::{NodeId, shards::MAP_GROUP};
use raft_actor_client::{Operator, Placeholder, parse_integer};
use serde_json::json;

pub(crate) use self::guard::{in_loans, pin_voters};
use self::{
    executor::Executor,
    layout::Layout,
    observer::Observer,
    planner::{Goal, Plan, Refusal},
    step::Step,
};
pub(crate) use self::{layout::name_nodes, planner::NO_WANTED_SIZE};
use crate::{
    Failure,
    flags::{group, invalid, list, parse_member_address, switch},
    status::print_json,
    table::table,
    terminal::replace_line,
};

/// How long the first plan waits for elections, and for nodes that are starting.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long it waits while the cluster repairs a node by itself.
const REPAIR_WAIT_MAX: Duration = Duration::from_secs(300);
const CHECK_EVERY: Duration = Duration::from_millis(250);

pub(crate) fn commands() -> [Command; 3] {
    let nodes = || Arg::new("nodes").num_args(1..).value_delimiter(',');
    let ids = || nodes().required(true).value_name("ID").help("Ids of the nodes");
    let command = |name: &'static str, about: &'static str, nodes: Arg| {
        Command::new(name).about(about).args([nodes, switch("dry-run", "Print the plan, and change nothing")])
    };
    [
        command(
            "spread",
            "Add nodes, and spread replicas, shards and leaders evenly over all nodes",
            nodes().value_name("ID=ADDRESS").help("New nodes. Start them without data"),
        ),
        command("drain", "Move all replicas off these nodes, and remove the nodes from the cluster", ids()),
        command("rebuild", "Give nodes that have lost their disks their groups and roles back", ids()),
    ]
}

pub(crate) fn run(
    operator: &Operator,
    command: &str,
    flags: &ArgMatches,
    json: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    reach(operator, goal(command, flags)?, flags, json, out)
}

pub(crate) fn resize(
    operator: &Operator,
    voters: usize,
    drained: BTreeSet<NodeId>,
    flags: &ArgMatches,
    json: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    reach(operator, Goal::Resize { voters, group: group(flags), drained }, flags, json, out)
}

fn reach(
    operator: &Operator,
    goal: Goal,
    flags: &ArgMatches,
    json: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let mut observer: Observer = Observer::new(operator);
    let planned: Result<(Layout, Plan), Failure> = first_plan(&mut observer, &goal, json);
    replace_line("", json);
    let (layout, plan): (Layout, Plan) = planned?;
    let printed: io::Result<()> = if json { Ok(()) } else { print_plan(&layout, &plan, out) };
    let is_dry_run: bool = flags.get_flag("dry-run");
    let report = |steps: &[Step]| json!({ "steps": steps, "notes": plan.notes, "dry_run": is_dry_run });
    if is_dry_run || plan.steps.is_empty() {
        return if json { print_json(&report(&plan.steps), out) } else { Ok(printed?) };
    }
    // A closed pipe counts as a success, so it must not end the command before the work is done.
    let done: Vec<Step> = Executor::new(observer, &goal, plan.steps.clone(), json).run()?;
    let printed: Result<(), Failure> = match json {
        true => print_json(&report(&done), out),
        false => printed.and_then(|()| writeln!(out, "\n{}", conclusion(&goal))).map_err(Failure::from),
    };
    printed.map_err(|failure| failure.after("the plan was carried out"))
}

fn goal(command: &str, flags: &ArgMatches) -> Result<Goal, Failure> {
    if group(flags).is_some() {
        return Err(invalid("--group", &format!("`shard {command}` covers all groups; omit the option")));
    }
    let mut nodes: BTreeMap<NodeId, String> = BTreeMap::new();
    for item in list(flags, "nodes") {
        let refuse = |cause: &str| invalid(&item, &cause);
        let (id, address): (&str, String) = match (command, item.split_once('=')) {
            ("spread", Some((id, address))) => (id, parse_member_address(flags, address)?),
            ("spread", None) => return Err(refuse("expected ID=ADDRESS, such as 4=127.0.0.1:7004")),
            _ => (&item, String::new()),
        };
        let node: NodeId = NodeId(parse_integer(id).map_err(|error| refuse(&error.to_string()))?);
        if node == NodeId(0) || Placeholder::of(node).is_some() {
            return Err(refuse("this node id is reserved"));
        }
        if nodes.insert(node, address).is_some() {
            return Err(refuse(&format!("node {node} is named twice")));
        }
    }
    let ids: BTreeSet<NodeId> = nodes.keys().copied().collect();
    match command {
        "spread" => Ok(Goal::Spread(nodes)),
        _ if ids.is_empty() => Err(invalid("ID", &"name at least one node")),
        "drain" => Ok(Goal::Drain(ids)),
        _ => Ok(Goal::Rebuild(ids)),
    }
}

fn first_plan(observer: &mut Observer, goal: &Goal, json: bool) -> Result<(Layout, Plan), Failure> {
    let (began, mut start): (Instant, Instant) = (Instant::now(), Instant::now());
    loop {
        let layout: Layout = observer.observe()?;
        match planner::plan(&layout, goal) {
            Ok(plan) => return Ok((layout, plan)),
            Err(Refusal::NotNow(cause))
                if !layout.repairs.is_empty() && began.elapsed() < REPAIR_WAIT_MAX =>
            {
                replace_line(&format!("waiting: {cause}"), json);
                thread::sleep(CHECK_EVERY);
                start = Instant::now();
            }
            Err(Refusal::NotNow(_)) if start.elapsed() < TIMEOUT => thread::sleep(CHECK_EVERY),
            Err(refusal) => return Err(Failure::Refused(format!("{refusal}\nnothing was changed"))),
        }
    }
}

fn print_plan(layout: &Layout, plan: &Plan, out: &mut dyn Write) -> io::Result<()> {
    plan.notes.iter().try_for_each(|note| writeln!(out, "{note}"))?;
    if plan.steps.is_empty() {
        return writeln!(out, "there is nothing to do");
    }
    for (step, number) in plan.steps.iter().zip(1..) {
        writeln!(out, "{number}. {step}")?;
    }
    write!(out, "\n{}", table(&["NODE", "REPLICAS", "PLANNED"], &replica_counts(layout, &plan.steps)))?;
    out.flush()
}

/// Returns a row for each node, with the number of its data groups before and after the steps.
fn replica_counts(layout: &Layout, steps: &[Step]) -> Vec<Vec<String>> {
    let mut nodes: BTreeSet<NodeId> = layout.nodes();
    let before: Vec<BTreeSet<NodeId>> = layout.data_groups().map(|(_, group)| group.members()).collect();
    let mut after: BTreeMap<_, BTreeSet<NodeId>> =
        layout.data_groups().map(|(id, group)| (id, group.members())).collect();
    for step in steps {
        match step {
            Step::AddNodes { nodes: new } => nodes.extend(new.keys()),
            Step::StartGroup { group, members } => drop(after.insert(*group, members.clone())),
            Step::ChangeVoters { group, promote, .. } if *group != MAP_GROUP => {
                after.entry(*group).or_default().extend(promote);
            }
            Step::MoveReplicas { group, moves, remove } if *group != MAP_GROUP => {
                let members: &mut BTreeSet<NodeId> = after.entry(*group).or_default();
                members.retain(|node| !moves.contains_key(node) && !remove.contains(node));
                members.extend(moves.values());
                nodes.extend(moves.values());
            }
            _ => {}
        }
    }
    let row = |node: &NodeId| {
        let has_node = |members: &&BTreeSet<NodeId>| members.contains(node);
        let counts: [usize; 2] =
            [before.iter().filter(has_node).count(), after.values().filter(has_node).count()];
        vec![node.to_string(), counts[0].to_string(), counts[1].to_string()]
    };
    nodes.iter().map(row).collect()
}

fn conclusion(goal: &Goal) -> String {
    match goal {
        Goal::Drain(nodes) | Goal::Resize { drained: nodes, .. } if !nodes.is_empty() => format!(
            "the cluster no longer needs {0}; stop {0}, and update the setting `members` on the other nodes",
            name_nodes(nodes)
        ),
        Goal::Rebuild(nodes) => format!("the replicas of {} are complete again", name_nodes(nodes)),
        _ => "the plan is complete".to_owned(),
    }
}
