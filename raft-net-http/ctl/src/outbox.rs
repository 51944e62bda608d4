//! The command `outbox`.

use std::{collections::BTreeSet, io::Write};

use clap::{Arg, ArgAction, ArgMatches, Command};
use raft_actor_client::{Operator, printable};

use crate::{Failure, status::print_json, table::table};

/// How many keys one request has.
const KEYS_MAX: usize = 500;

pub(crate) fn command() -> Command {
    let name = || Arg::new("name").required(true).help("Name of the outbox");
    let failing = Arg::new("failing").long("failing").action(ArgAction::SetTrue);
    let failing = failing.help("List only the failing events, up to 10,000 of each group");
    let keys = Arg::new("key").required(true).num_args(1..).help("Keys of the events, from `outbox list`");
    Command::new("outbox")
        .about("Show how many events wait in each outbox, and for how long")
        .subcommand(Command::new("list").about("List the oldest events of an outbox").args([name(), failing]))
        .subcommand(
            Command::new("skip")
                .about("Discard failing events, or the oldest event of an outbox or a shard")
                .after_help("An attempt that has already begun can still reach the receiver.")
                .args([name(), keys]),
        )
}

pub(crate) fn run(
    operator: &Operator,
    flags: &ArgMatches,
    json: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let Some((command, flags)) = flags.subcommand() else { return show(operator, json, out) };
    let text = |name| flags.get_one::<String>(name).map_or("", String::as_str);
    if command == "list" {
        return list(operator, text("name"), flags.get_flag("failing"), json, out);
    }
    let keys: BTreeSet<String> = flags.get_many("key").into_iter().flatten().cloned().collect();
    if keys.len() > 1 {
        return skip_all(operator, text("name"), keys, json, out);
    }
    operator.skip_event(text("name"), text("key"))?;
    match json {
        true => print_json(&serde_json::json!({ "skipped": text("key") }), out),
        false => Ok(writeln!(out, "skipped event {}", printable(text("key")))?),
    }
}

fn skip_all(
    operator: &Operator,
    name: &str,
    mut left: BTreeSet<String>,
    json: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let mut skipped: Vec<String> = Vec::new();
    let result = Vec::from_iter(left.iter().cloned())
        .chunks(KEYS_MAX)
        .try_for_each(|keys| operator.skip_events(name, keys).map(|keys| skipped.extend(keys)));
    match json {
        true => print_json(&serde_json::json!({ "skipped": skipped }), out)?,
        false => writeln!(out, "skipped {} of {} events", skipped.len(), left.len())?,
    }
    result?;
    skipped.iter().for_each(|key| _ = left.remove(key));
    let Some(first) = left.first() else { return Ok(()) };
    let message: String = format!(
        "the other events, such as {first:.80?}, do not fail, or are gone; see `raftctl outbox list \
         --failing`"
    );
    Err(Failure::Incomplete { message, is_unknown: false })
}

fn show(operator: &Operator, json: bool, out: &mut dyn Write) -> Result<(), Failure> {
    let outboxes = operator.outboxes()?;
    if json {
        return print_json(&outboxes, out);
    }
    if outboxes.is_empty() {
        return Ok(writeln!(out, "no node that responds delivers an outbox")?);
    }
    let rows = outboxes.into_iter().map(|(name, it)| {
        let age = if it.waiting == 0 { "-".to_owned() } else { format!("{}s", it.age_seconds) };
        vec![name, it.waiting.to_string(), format!("{}%", it.full_percent), age]
    });
    Ok(write!(out, "{}", table(&["OUTBOX", "WAITING", "FULL", "OLDEST"], &Vec::from_iter(rows)))?)
}

fn list(
    operator: &Operator,
    name: &str,
    only_failing: bool,
    json: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let events = if only_failing { operator.failing_events(name) } else { operator.waiting_events(name) }?;
    if json {
        return print_json(&events, out);
    }
    if events.is_empty() {
        return Ok(writeln!(out, "no event {}", if only_failing { "fails" } else { "waits" })?);
    }
    let columns: usize = if events.iter().any(|it| it.error.is_some()) { 3 } else { 2 };
    let rows = events.into_iter().map(|it| [it.key, it.text].into_iter().chain(it.error).collect());
    Ok(write!(out, "{}", table(&["KEY", "EVENT", "ERROR"][..columns], &Vec::from_iter(rows)))?)
}
