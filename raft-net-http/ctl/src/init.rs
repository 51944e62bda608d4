//! `raftctl init`: creates the cluster.

use std::{
    io::Write,
    path,
    sync::mpsc::{self, Receiver, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

use clap::{Arg, ArgMatches, Command, builder::NonEmptyStringValueParser};
use raft_actor::types::NodeId;
use raft_actor_client::{ClientError, Operator, changes::Creation};

use crate::{
    Failure,
    progress::progress,
    status::print_json,
    terminal::{can_replace_line, note, replace_line},
};

const RETRY_EVERY: Duration = Duration::from_millis(200);

/// How often the progress is shown on a terminal, and elsewhere.
const PROGRESS_EVERY: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(20));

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
            "Create the cluster although `backup_to` has data that it will lack. A refusal names the backup",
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
    let (running, ended) = mpsc::channel();
    let follower: Operator = operator.clone();
    thread::spawn(move || show_progress(&follower, &ended, json));
    let created = loop {
        match operator.create_cluster(&creation) {
            Err(ClientError::Unavailable { .. } | ClientError::NoResponse { .. })
                if began.elapsed() < patience =>
            {
                thread::sleep(RETRY_EVERY);
            }
            result => break result,
        }
    };
    drop(running);
    replace_line("", json);
    let created = created.map_err(with_lines)?;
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

/// The client escapes the line breaks in a list of histories or problems.
fn with_lines(mut error: ClientError) -> ClientError {
    if let ClientError::Refused { message, .. } | ClientError::Unknown { message, .. } = &mut error {
        *message = message.replace("\\n* ", "\n* ");
    }
    error
}

/// Listing a large archive and copying a large backup take minutes.
fn show_progress(operator: &Operator, ended: &Receiver<()>, json: bool) {
    let (began, is_terminal) = (Instant::now(), can_replace_line(json));
    let runs = |pause: Duration| ended.recv_timeout(pause) == Err(RecvTimeoutError::Timeout);
    while runs(if is_terminal { PROGRESS_EVERY.0 } else { PROGRESS_EVERY.1 }) {
        let step: String = match operator.cluster().ok().filter(|it| it.leader.is_some()) {
            None => "the nodes read `backup_to` and the backup".to_owned(),
            Some(cluster) => {
                let receives =
                    |node: &&NodeId| cluster.progress(**node).is_some_and(|it| it.snapshot.is_some());
                let node = cluster.members.addresses.keys().find(receives);
                node.map_or("the nodes load the data".to_owned(), |node| progress(&cluster, *node, true))
            }
        };
        let text: String = format!("{step} ({} s)", began.elapsed().as_secs());
        match is_terminal {
            _ if !runs(Duration::ZERO) => {}
            true => replace_line(&text, json),
            false => note(&text, json),
        }
    }
}

/// A node on this machine has another working directory.
fn for_other_process(backup: &str) -> String {
    let local = path::absolute(backup).ok().filter(|path| path.exists());
    local.and_then(|path| path.into_os_string().into_string().ok()).unwrap_or_else(|| backup.to_owned())
}
