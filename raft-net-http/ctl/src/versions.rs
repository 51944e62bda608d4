//! Shows the framework's version and the application's build on each node.

use std::collections::BTreeMap;

use raft_actor::types::NodeId;
use raft_actor_client::HealthReport;

use crate::table::table;

/// Formats one row per node, and appends the column with the versions.
pub(crate) fn table_of_nodes(
    heading: &[&str],
    rows: impl Iterator<Item = (NodeId, Vec<String>)>,
    health: &HealthReport,
) -> String {
    let with_version = |(node, mut row): (NodeId, Vec<String>)| {
        let version = health.framework_versions.get(&node).map(|it| it.as_deref().unwrap_or("<0.1.3"));
        row.push(version.unwrap_or("-").to_owned());
        row
    };
    table(&[heading, &["FRAMEWORK"]].concat(), &Vec::from_iter(rows.map(with_version)))
        + &different_builds(health)
}

fn different_builds(health: &HealthReport) -> String {
    let mut nodes = BTreeMap::<_, Vec<_>>::new();
    for (node, build) in &health.builds {
        nodes.entry(build).or_default().push(node.to_string());
    }
    if nodes.len() < 2 {
        return String::new();
    }
    let rows = Vec::from_iter(nodes.into_iter().map(|(build, nodes)| vec![build.clone(), nodes.join(", ")]));
    format!("\nThe nodes run different executables:\n{}", table(&["BUILD", "NODES"], &rows))
}
