//! The subcommand `recover`.

use std::{collections::BTreeSet, error::Error, path::PathBuf};

use clap::{Arg, ArgMatches, Command, value_parser};
use raft_actor::NodeId;
use raft_storage_file::survivor::recover;

use crate::commands::switch;

const CONSENT: &str = "yes-i-know-that-writes-may-be-lost";

pub(super) fn with_flags(command: Command) -> Command {
    let data = Arg::new("data").long("data").required(true).value_parser(value_parser!(PathBuf));
    command
        .arg(data.help("Data directory of the surviving node, which must be stopped"))
        .arg(switch("look", "Only show the directory").conflicts_with(CONSENT))
        .arg(switch(CONSENT, "Turn the node into a new cluster"))
}

/// Returns the report. Without `--look` or the consent, the report is an error.
pub(super) fn run(flags: &ArgMatches) -> Result<String, Box<dyn Error>> {
    let data = flags.get_one::<PathBuf>("data").cloned().unwrap_or_default();
    let survivor = actix_web::rt::System::new().block_on(recover(&data, flags.get_flag(CONSENT)))?;
    let node = survivor.owner.node_id;
    let list = |nodes: BTreeSet<NodeId>| {
        let nodes: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
        if nodes.is_empty() { "none".to_owned() } else { nodes.join(", ") }
    };
    let outcome = match survivor.new_cluster_from {
        Some(log_id) => format!(
            "Done: from entry {log_id} on, node {node} is the cluster, alone. Start it as usual.\n\
             Never start the other nodes with their old data. Delete that data, and add them as new nodes."
        ),
        None => format!(
            "Nothing was changed. If you can start a quorum of the voters with their data, do that instead.\n\
             Otherwise, choose the directory whose last entry has the highest term, then the highest index.\n\
             --{CONSENT} turns its node into a new cluster. That loses the\n\
             acknowledged writes that the directory lacks, and commits its uncommitted entries. The other\n\
             nodes must never run with their old data again."
        ),
    };
    let report = [
        format!("node {node} of cluster {}", survivor.owner.cluster_id),
        format!("  last entry:   {} (index@term)", survivor.last_log_id),
        format!("  committed:    {} at least; a log does not tell how far beyond", survivor.committed),
        format!("  term:         {}", survivor.term),
        format!("  voters:       {}", list(survivor.membership.voters())),
        format!("  learners:     {}\n", list(survivor.membership.learners())),
        outcome,
    ];
    let report = report.join("\n");
    if flags.get_flag("look") || flags.get_flag(CONSENT) { Ok(report + "\n") } else { Err(report.into()) }
}
