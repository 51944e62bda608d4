//! `raftctl init`: creates the cluster.

use std::{
    io::Write,
    path, thread,
    time::{Duration, Instant},
};

use clap::{Arg, ArgMatches, Command, builder::NonEmptyStringValueParser};
use raft_actor_client::{ClientError, Operator, changes::Creation};

use crate::{Failure, status::print_json, terminal::note};

const RETRY_EVERY: Duration = Duration::from_millis(200);

pub(crate) fn command() -> Command {
    let option = |name: &'static str| {
        Arg::new(name).long(name).value_name("BACKUP").value_parser(NonEmptyStringValueParser::new())
    };
    Command::new("init")
        .about("Create the cluster from its empty nodes. Run this once, and never from a deployment script")
        .arg(option("restore").help(
            "Begin with this backup: the name of a file in `backup_to`, a path on the nodes, or \
             s3://bucket/path/file",
        ))
        .arg(option("despite").help(
            "Create the cluster although `backup_to` has data that it will lack. Name the last-saved backup",
        ))
}

/// The nodes may have just started, so this retries for `patience` while one of them does not respond.
pub(crate) fn run(
    operator: &Operator,
    patience: Duration,
    flags: &ArgMatches,
    json: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let mut creation = Creation::default();
    creation.restore = flags.get_one::<String>("restore").map(|backup| for_other_process(backup));
    creation.despite = flags.get_one::<String>("despite").cloned();
    let began = Instant::now();
    let created = loop {
        match operator.create_cluster(&creation) {
            Err(ClientError::Unavailable { .. } | ClientError::NoResponse { .. })
                if began.elapsed() < patience =>
            {
                thread::sleep(RETRY_EVERY);
            }
            result => break result?,
        }
    };
    if json {
        return print_json(&created, out);
    }
    created.warning.iter().for_each(|warning| note(&format!("warning: {warning}"), json));
    Ok(writeln!(
        out,
        "{}",
        if created.is_new { "created the cluster" } else { "the cluster already exists" }
    )?)
}

/// A node on this machine has another working directory.
fn for_other_process(backup: &str) -> String {
    let local = path::absolute(backup).ok().filter(|path| path.exists());
    local.and_then(|path| path.into_os_string().into_string().ok()).unwrap_or_else(|| backup.to_owned())
}
