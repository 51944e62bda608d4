//! The commands `snapshot` and `purge`.

use std::io::Write;

use raft_actor_client::{Operator, Reason, printable};

use crate::{Failure, status::print_json, table::table};

pub(crate) fn take(operator: &Operator, json: bool, out: &mut dyn Write) -> Result<(), Failure> {
    let snapshots = operator.take_snapshots()?;
    // A closed pipe counts as a success, so it must not replace the verdict.
    let printed: Result<(), Failure> = if json {
        print_json(&snapshots, out)
    } else {
        let rows = snapshots.taken.iter().map(|(node, taken)| {
            vec![
                node.to_string(),
                taken.index.to_string(),
                taken.term.to_string(),
                taken.size_bytes.to_string(),
            ]
        });
        write!(out, "{}", table(&["NODE", "INDEX", "TERM", "BYTES"], &rows.collect::<Vec<_>>()))
            .map_err(Failure::from)
    };
    let failed = snapshots
        .failed
        .iter()
        .map(|(node, reason)| format!("node {node} took no snapshot: {}", printable(reason)));
    let failed: Vec<String> = failed.collect();
    if failed.is_empty() {
        return printed;
    }
    // After any other reason, such as a lost response, the node may have taken its snapshot.
    let refusals = [Reason::SnapshotUnsupported, Reason::SnapshotBusy, Reason::SnapshotFailed].map(Some);
    let is_unknown = !snapshots.taken.is_empty()
        || !snapshots.failed.values().all(|it| refusals.contains(&Reason::of(it)));
    Err(Failure::Incomplete { message: failed.join("\n"), is_unknown })
}

pub(crate) fn purge(operator: &Operator, json: bool, out: &mut dyn Write) -> Result<(), Failure> {
    let result = operator.purge()?;
    let printed: Result<(), Failure> = match json {
        true => print_json(&result, out),
        false => {
            let mut nodes = result.purged.iter();
            nodes.try_for_each(|node| {
                let warning = result.warnings.get(node).map(|it| format!(", but {}", printable(it)));
                Ok(writeln!(out, "node {node} has purged its files{}", warning.unwrap_or_default())?)
            })
        }
    };
    let failed = result.failed.iter().map(|(node, reason)| {
        format!("node {node} may still have the data ({}); fix that, and purge again", printable(reason))
    });
    match Vec::from_iter(failed) {
        failed if failed.is_empty() => printed,
        failed => Err(Failure::Incomplete { message: failed.join("\n"), is_unknown: true }),
    }
}
