//! The commands `status` and `health`.

use std::{
    io::Write,
    thread,
    time::{Duration, Instant},
};

use raft_actor::{
    internal::backups::shown_seconds,
    status::{ArchiveStatus, Cause},
    types::NodeId,
};
use raft_actor_client::{
    ClientError, Cluster, HealthReport, Operator, Reason, groups::Overview, internal::words, printable,
    summary::Summary,
};

use crate::{Failure, groups, versions::table_of_nodes};

/// How often `health --wait` looks at the cluster.
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// The state of one Raft group, or of all groups.
#[derive(serde::Serialize)]
#[serde(untagged)]
pub(crate) enum Report {
    One(Box<Cluster>),
    /// Contains only the groups that have problems.
    All(Overview),
}

impl Report {
    /// Returns the state of all groups if the program has several and the operator names none.
    pub(crate) fn of(operator: &Operator) -> Result<Report, ClientError> {
        Ok(Judged::of(operator)?.report)
    }

    pub(crate) fn is_healthy(&self) -> bool {
        match self {
            Report::One(cluster) => cluster.is_healthy,
            Report::All(overview) => overview.is_healthy,
        }
    }

    pub(crate) fn summary(&self) -> &str {
        match self {
            Report::One(cluster) => &cluster.summary,
            Report::All(overview) => &overview.summary,
        }
    }
}

#[derive(serde::Serialize)]
struct Judged {
    #[serde(flatten)]
    report: Report,
    health: HealthReport,
}

impl Judged {
    fn of(operator: &Operator) -> Result<Judged, ClientError> {
        match operator.cluster_health() {
            Err(error) if error.reason() == Some(Reason::GroupRequired) => {
                Ok(Judged::all(operator.groups_health()?.ok_or(error)?))
            }
            one => one.map(|(cluster, health)| Judged { report: Report::One(Box::new(cluster)), health }),
        }
    }

    fn all((mut overview, health): (Overview, HealthReport)) -> Judged {
        overview.groups.retain(|id, _| health.groups.contains_key(id));
        Judged { report: Report::All(overview), health }
    }

    /// If the named group was not found because its members may be down, returns the state of all groups.
    fn without_group(operator: &Operator, error: ClientError) -> Result<Judged, ClientError> {
        if error.reason() != Some(Reason::GroupNotFound) {
            return Err(error);
        }
        // If every node responds and everything works, the number is wrong.
        let may_be_down = |(overview, health): &(Overview, HealthReport)| {
            !health.is_working || overview.nodes.values().any(|node| node.error.is_some())
        };
        let (mut overview, mut health) = operator.groups_health()?.filter(may_be_down).ok_or(error)?;
        health.summary = Summary {
            headline: "No node that responds runs this group.".to_owned(),
            advice: "Check its number, and start its members.".to_owned(),
            ..Summary::default()
        };
        (health.is_healthy, health.is_working, health.failures_tolerated) = (false, false, None);
        (overview.is_healthy, overview.summary) = (false, health.summary.to_string());
        Ok(Judged::all((overview, health)))
    }

    /// Fails the verdict while a node has lent its vote or data. Otherwise, a script would stop the next
    /// node.
    fn awaiting_lenders(mut self) -> Judged {
        if !self.health.stand_ins.is_empty() || !self.health.lent_data.is_empty() {
            (self.health.is_healthy, self.health.is_working) = (false, false);
            match &mut self.report {
                Report::One(cluster) => cluster.is_healthy = false,
                Report::All(overview) => overview.is_healthy = false,
            }
        }
        self
    }

    fn print_problems(&self, out: &mut dyn Write) -> Result<(), Failure> {
        for problem in &self.health.problems {
            writeln!(out, "{}", printable(&problem.message))?;
        }
        Ok(())
    }

    fn print_loans(&self, out: &mut dyn Write) -> Result<(), Failure> {
        for (node, spare) in &self.health.lent_data {
            writeln!(
                out,
                "Node {node} has lent its data groups to node {spare}. They return once all nodes work."
            )?;
        }
        for (voter, spare) in &self.health.stand_ins {
            writeln!(
                out,
                "Node {voter} has lent its vote to node {spare}. `health --wait` succeeds once node {voter} \
                 has it back or is removed, or after `voter_timeout`."
            )?;
        }
        Ok(())
    }
}

/// Describes each group whose replicas had different digests in their last comparison.
pub(crate) fn divergences(operator: &Operator) -> Result<Vec<String>, ClientError> {
    let problems = Judged::of(operator)?.health.problems.into_iter();
    Ok(problems.filter(|it| it.name == Cause::Diverged.name()).map(|it| it.message).collect())
}

pub(crate) fn show(operator: &Operator, json: bool, out: &mut dyn Write) -> Result<(), Failure> {
    let judged = Judged::of(operator)?;
    match &judged.report {
        _ if json => return print_json(&judged, out),
        Report::All(overview) => groups::show(overview, &judged.health, out)?,
        Report::One(cluster) => show_nodes(cluster, &judged.health, out)?,
    }
    if let Some(archive) = describe_archive(&judged.health) {
        writeln!(out, "\n{archive}")?;
    }
    if !judged.health.problems.is_empty() {
        writeln!(out)?;
    }
    judged.print_problems(out)
}

/// Each node may have its own directory, so a line has the claim of one node. Of those that reach back about
/// equally far, it is the best one.
fn describe_archive(health: &HealthReport) -> Option<String> {
    let mut all = Vec::from_iter(health.archives.iter().map(|(node, archive)| (*node, *archive)));
    let applied: u64 = all.iter().map(|(_, it)| it.last_entry.0 + it.unsaved_entries).max()?;
    let seconds: u64 = all.iter().map(|(_, it)| it.unsaved_seconds).max()? + 1;
    let start = |it: &ArchiveStatus| it.start_seconds.unwrap_or(u64::MAX);
    all.sort_by_key(|(_, it)| (start(it), it.has_gap));
    let kinds =
        all.chunk_by(|(_, one), (_, next)| start(next) - start(one) < 10 && one.has_gap == next.has_gap);
    let line = |nodes: &[(NodeId, ArchiveStatus)]| {
        let (node, mut best) = *nodes.iter().rev().max_by_key(|(_, it)| (it.last_entry, it.end_seconds))?;
        let mut owner: String = format!(" of node {node}");
        if nodes.len() == all.len() && nodes.iter().all(|(_, it)| it.last_entry == best.last_entry) {
            best.start_seconds = nodes.last()?.1.start_seconds;
            best.end_seconds = nodes.iter().map(|(_, it)| it.end_seconds).min()?;
            owner.clear();
        }
        Some(format!(
            "The log archive{owner} {}",
            describe_claim(&best, applied - best.last_entry.0, seconds)
        ))
    };
    Some(Vec::from_iter(kinds.filter_map(line)).join("\n"))
}

fn describe_claim(archive: &ArchiveStatus, unsaved: u64, seconds: u64) -> String {
    let Some(start) = archive.start_seconds else {
        return match archive.has_gap {
            true => "has a gap, and does not continue from the newest backup.".to_owned(),
            false => "is not known to continue from a backup.".to_owned(),
        };
    };
    let rest: String = match unsaved {
        0 => "has every entry".to_owned(),
        1 => format!("lacks 1 entry of the last {seconds} s"),
        count => format!("lacks {count} entries of the last {seconds} s"),
    };
    let end = archive
        .end_seconds
        .filter(|end| *end >= start)
        .map(|end| format!(" Its times end at {}.", shown_seconds(end)));
    let builds: &str = match archive.spans_builds {
        true => " The build has changed, so a replay can need both builds until the next backup.",
        false => "",
    };
    format!("reaches back to {}, and {rest}.{}{builds}", shown_seconds(start), end.unwrap_or_default())
}

fn show_nodes(cluster: &Cluster, health: &HealthReport, out: &mut dyn Write) -> Result<(), Failure> {
    let heading = ["NODE", "ROLE", "ADDRESS", "TERM", "COMMITTED", "BEHIND", "LAST CONTACT"];
    let nodes: Vec<NodeId> = cluster.members.addresses.keys().chain(cluster.nodes.keys()).copied().collect();
    let nodes = std::collections::BTreeSet::from_iter(nodes);
    let rows = nodes.iter().map(|node| (*node, row(cluster, *node)));
    write!(out, "{}\n\n{}", printable(&cluster.summary), table_of_nodes(&heading, rows, health))?;
    let notes: Vec<String> = nodes.iter().filter_map(|node| note(cluster, *node)).collect();
    if !notes.is_empty() {
        writeln!(out, "\n{}", notes.join("\n"))?;
    }
    Ok(())
}

pub(crate) fn print_json(value: &impl serde::Serialize, out: &mut dyn Write) -> Result<(), Failure> {
    serde_json::to_writer(&mut *out, value).map_err(std::io::Error::from)?;
    Ok(writeln!(out)?)
}

/// Returns one line of the table.
pub(crate) fn row(cluster: &Cluster, node: NodeId) -> Vec<String> {
    let or_dash = |cell: Option<String>| cell.unwrap_or_else(|| "-".to_owned());
    let status = cluster.nodes.get(&node).and_then(|node| node.status.as_ref());
    let progress = cluster.progress(node);
    vec![
        node.to_string(),
        or_dash(status.map(|status| words::role(cluster, status)).or_else(|| place(cluster, node))),
        or_dash(cluster.members.addresses.get(&node).cloned()),
        or_dash(status.map(|status| status.term.to_string())),
        or_dash(status.map(|status| status.commit_index.to_string())),
        or_dash(progress.map(|progress| progress.lag.to_string())),
        or_dash(
            progress.and_then(|progress| progress.last_contact_ms).map(|contact| format!("{contact} ms")),
        ),
    ]
}

/// Returns the role of a silent node in the membership.
fn place(cluster: &Cluster, node: NodeId) -> Option<String> {
    let members = &cluster.members;
    let places = [
        (&members.witnesses, "witness"),
        (&members.voters, "voter"),
        (&members.outgoing, "voter"),
        (&members.learners, "learner"),
    ];
    places.iter().find(|(nodes, _)| nodes.contains(&node)).map(|(_, name)| (*name).to_owned())
}

/// Describes a problem or a special setting of a node.
fn note(cluster: &Cluster, node: NodeId) -> Option<String> {
    let note: String = printable(&words::note(cluster, node)?);
    // If a node does not respond, the reason contains its name.
    let has_name = cluster.nodes.get(&node)?.status.is_none();
    Some(if has_name { note } else { format!("node {node}: {note}") })
}

/// What `health` demands.
#[derive(Clone, Copy)]
pub(crate) struct Demands {
    pub(crate) ignores_warnings: bool,
    /// Whether the problem of a learner counts. A voter that has lent its vote to a spare is one.
    pub(crate) needs_all_members: bool,
}

impl Demands {
    fn are_met(self, Judged { health, .. }: &Judged) -> bool {
        let is_healthy = if self.ignores_warnings { health.is_working } else { health.is_healthy };
        is_healthy && (!self.needs_all_members || health.groups.is_empty())
    }
}

/// Lets the replicas of different builds compare their states, so that a changed rule stops a rolling
/// upgrade. Returns whether there are any.
fn compare_builds(operator: &Operator, Judged { report, health }: &Judged) -> bool {
    thread::scope(|scope| {
        for group in &health.groups_with_builds {
            let operator: Operator = match report {
                Report::One(_) => operator.clone(),
                Report::All(_) => operator.clone().with_group(*group),
            };
            // The next report has the result. A viewer is refused, and sees that of the periodic digests.
            scope.spawn(move || drop(operator.compare()));
        }
    });
    !health.groups_with_builds.is_empty()
}

/// Prints the state of the cluster and its problems. Returns an error if the cluster is not healthy.
pub(crate) fn check(
    operator: &Operator,
    wait: Option<Duration>,
    demands: Demands,
    json: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let start = Instant::now();
    let judge = || Judged::of(operator).map(|it| if wait.is_some() { it.awaiting_lenders() } else { it });
    loop {
        let mut cluster = judge();
        if cluster.as_ref().is_ok_and(|it| demands.are_met(it) && compare_builds(operator, it)) {
            cluster = judge();
        }
        let is_healthy = cluster.as_ref().is_ok_and(|it| demands.are_met(it));
        if is_healthy || wait.is_none_or(|wait| start.elapsed() >= wait) {
            let cluster = cluster.or_else(|error| Judged::without_group(operator, error))?;
            let printed = match json {
                true => print_json(&cluster, out),
                false => writeln!(out, "{}", printable(cluster.report.summary()))
                    .map_err(Failure::from)
                    .and_then(|()| cluster.print_problems(out))
                    .and_then(|()| cluster.print_loans(out)),
            };
            // A closed pipe counts as a success, so it must not replace the verdict.
            return if is_healthy { printed } else { Err(Failure::Unhealthy) };
        }
        thread::sleep(CHECK_EVERY);
    }
}

#[cfg(test)]
mod tests {
    use raft_actor::types::LogIndex;

    use super::*;

    fn described(claims: &[(Option<u64>, u64, u64)]) -> String {
        let mut health = HealthReport::default();
        for (node, (start, saved, unsaved)) in (1..).zip(claims) {
            let mut archive = ArchiveStatus::default();
            (archive.start_seconds, archive.has_gap) = (*start, start.is_none());
            (archive.last_entry, archive.unsaved_entries) = (LogIndex(*saved), *unsaved);
            health.archives.insert(NodeId(node), archive);
        }
        describe_archive(&health).unwrap().replace("The log archive ", "").replace("1970-01-01T00:", "")
    }

    #[test]
    fn no_line_mixes_the_claims_of_two_directories() {
        assert_eq!(
            described(&[(Some(1), 9, 0), (Some(2), 9, 0)]),
            "reaches back to 00:02Z, and has every entry."
        );
        assert_eq!(
            described(&[(Some(1), 7, 0), (Some(60), 9, 0), (None, 9, 0)]),
            "of node 1 reaches back to 00:01Z, and lacks 2 entries of the last 1 s.\n\
             of node 2 reaches back to 01:00Z, and has every entry.\n\
             of node 3 has a gap, and does not continue from the newest backup."
        );
    }
}
