//! Shows several Raft groups, and runs a command in each of them.

use std::{collections::BTreeMap, io::Write, panic::resume_unwind, thread};

use raft_actor::types::{GroupId, NodeId};
use raft_actor_client::{
    HealthReport, Operator,
    groups::{Overview, count_of_groups},
    printable,
};

use crate::{Failure, versions::table_of_nodes};

/// How many groups a command changes at the same time. This also limits the snapshots that a new node
/// receives at the same time.
pub(crate) const AT_ONCE: usize = 4;

/// Prints the totals of each node, and the groups that have problems.
pub(crate) fn show(overview: &Overview, health: &HealthReport, out: &mut dyn Write) -> Result<(), Failure> {
    let rows = overview.nodes.keys().map(|node| (*node, row(overview, *node)));
    write!(
        out,
        "{}\n\n{}",
        printable(&overview.summary),
        table_of_nodes(&["NODE", "ADDRESS", "GROUPS", "LEADS"], rows, health)
    )?;
    let mut notes = lines(health.groups.clone().into_iter());
    notes.extend(overview.nodes.values().filter_map(|node| node.error.as_deref().map(printable)));
    if !notes.is_empty() {
        writeln!(out, "\n{}", notes.join("\n"))?;
    }
    Ok(())
}

/// Returns one line of the table.
pub(crate) fn row(overview: &Overview, node: NodeId) -> Vec<String> {
    let totals = overview
        .nodes
        .get(&node)
        .map(|node| [node.address.clone(), node.groups.to_string(), node.leads.to_string()]);
    [node.to_string()].into_iter().chain(totals.into_iter().flatten()).collect()
}

/// Returns one line for all groups with the same text, such as "groups 1-3, 7: text". The groups must be
/// sorted.
pub(crate) fn lines(texts: impl Iterator<Item = (GroupId, String)>) -> Vec<String> {
    let mut by_text: BTreeMap<String, Vec<u32>> = BTreeMap::new();
    texts.for_each(|(group, text)| by_text.entry(text).or_default().push(group.0));
    let line = |(text, groups): (String, Vec<u32>)| {
        let ranges = groups.chunk_by(|group, next| group + 1 == *next).map(|range| match range {
            [first, .., last] => format!("{first}-{last}"),
            _ => range[0].to_string(),
        });
        let noun = if groups.len() == 1 { "group" } else { "groups" };
        format!("{noun} {}: {text}", ranges.collect::<Vec<_>>().join(", "))
    };
    by_text.into_iter().map(line).collect()
}

/// Calls `change` for each group, with an operator for that group. If some groups fail, continues with the
/// others, and then returns an error that lists the failures.
pub(crate) fn change_each<I: Sync, T: Send>(
    operator: &Operator,
    groups: &BTreeMap<GroupId, I>,
    change: impl Fn(&Operator, &I) -> Result<T, Failure> + Sync,
) -> Result<BTreeMap<GroupId, T>, Failure> {
    let change = |group: GroupId| (group, change(&operator.clone().with_group(group), &groups[&group]));
    let (mut done, mut failed) = (BTreeMap::new(), BTreeMap::new());
    for some in Vec::from_iter(groups.keys().copied()).chunks(AT_ONCE) {
        thread::scope(|scope| {
            let threads: Vec<_> = some.iter().map(|group| scope.spawn(|| change(*group))).collect();
            for thread in threads {
                match thread.join().unwrap_or_else(|panic| resume_unwind(panic)) {
                    (group, Ok(outcome)) => drop(done.insert(group, outcome)),
                    (group, Err(failure)) => drop(failed.insert(group, failure)),
                }
            }
        });
    }
    if failed.is_empty() {
        return Ok(done);
    }
    let is_unknown = !done.is_empty() || failed.values().any(|failure| failure.exit_code() == 4);
    let reasons = lines(failed.iter().map(|(group, failure)| (*group, failure.to_string()))).join("\n");
    let message = format!(
        "{reasons}\nthe command succeeded in {} of {}; solve the problems, then repeat it",
        done.len(),
        count_of_groups(groups.len())
    );
    Err(Failure::Incomplete { message, is_unknown })
}
