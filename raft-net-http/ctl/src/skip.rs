//! The command `skip`.

use std::{
    io::Write,
    thread,
    time::{Duration, Instant},
};

use clap::{Arg, ArgMatches, Command};
use raft_actor::{
    internal::{ProblemKind, is_mismatch},
    types::LogIndex,
};
use raft_actor_client::Operator;

use crate::{
    Failure,
    flags::{integer, switch},
    recover::CONFIRMATION,
    status::print_json,
};

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) fn command() -> Command {
    let index = Arg::new("index").required(true).value_parser(integer::<u64>(1..=u64::MAX));
    Command::new("skip")
        .about("Discard a command on which the application has failed, if `health` advises it")
        .after_help(
            "A stopped node, or an earlier run of any node, may have applied the command and answered its \
             client. That write is then lost, as are identical commands of the minute after it.",
        )
        .arg(index.help("Log index of the command"))
        .arg(switch(CONFIRMATION, "Discard the command even if a node is known to have applied it"))
}

pub(crate) fn run(
    operator: &Operator,
    timeout: Duration,
    flags: &ArgMatches,
    json: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    if !flags.get_flag(CONFIRMATION) && was_applied(operator, timeout)? {
        return Err(Failure::Refused(format!(
            "a node has applied the failed entry before, so a client may have seen it succeed. Nothing was \
             changed; start the previous build, which loses nothing, or add --{CONFIRMATION}"
        )));
    }
    let skipped = operator.skip_command(LogIndex(flags.get_one("index").copied().unwrap_or_default()))?;
    if json {
        return print_json(&skipped, out);
    }
    Ok(writeln!(out, "the cluster has skipped the command at index {}", skipped.index)?)
}

/// Waits for a leader, because only its status shows what the other nodes have applied.
fn was_applied(operator: &Operator, timeout: Duration) -> Result<bool, Failure> {
    let began = Instant::now();
    while began.elapsed() < timeout {
        let (cluster, health) = operator.cluster_health()?;
        if let Some(leader) = cluster.leader.and_then(|leader| cluster.nodes.get(&leader)?.status.as_ref()) {
            // No confirmation would help.
            if let Some(mismatch) = leader.replication_error.as_ref().filter(|it| is_mismatch(it)) {
                return Err(Failure::Refused(mismatch.clone()));
            }
            return Ok(health.problems.iter().any(|it| it.name == ProblemKind::ReplayFailed.name()));
        }
        thread::sleep(RETRY_INTERVAL);
    }
    let reason = "no leader responds, so nothing was changed; run `raftctl health`, and try again";
    Err(Failure::Refused(reason.to_owned()))
}
