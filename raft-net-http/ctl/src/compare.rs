//! The command `compare`.

use std::io::Write;

use raft_actor::types::GroupId;
use raft_actor_client::{Compared, Operator};

use crate::{Failure, status::print_json, table::table};

pub(crate) fn run(
    operator: &Operator,
    group: Option<GroupId>,
    json: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let compared: Compared = operator.compare()?;
    let (divergence, gaps) = (compared.divergence(group), compared.gaps());
    let printed: Result<(), Failure> = match json {
        true => print_json(&compared, out),
        false => print(&compared, divergence.as_deref(), &gaps, out),
    };
    // A closed pipe counts as a success, so it must not replace the verdict.
    match divergence {
        Some(_) => Err(Failure::Unhealthy),
        None if !gaps.is_empty() => Err(Failure::Refused(gaps.join("\n"))),
        None if compared.digests.is_empty() => Err(Failure::Refused("the node knows no members".to_owned())),
        None => printed,
    }
}

fn print(
    compared: &Compared,
    divergence: Option<&str>,
    gaps: &[String],
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let rows = compared.digests.iter().map(|(node, digest)| {
        vec![node.to_string(), digest.last.index.to_string(), format!("{:016x}", digest.value.hash)]
    });
    write!(out, "{}", table(&["NODE", "INDEX", "DIGEST"], &Vec::from_iter(rows)))?;
    match divergence {
        Some(divergence) => writeln!(out, "\n{}", [&[divergence.to_owned()], gaps].concat().join("\n"))?,
        None if gaps.is_empty() && !compared.digests.is_empty() => {
            writeln!(out, "\nAll replicas have the same state.")?;
        }
        None => {}
    }
    Ok(())
}
