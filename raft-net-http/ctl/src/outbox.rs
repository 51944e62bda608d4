//! The command `outbox`.

use std::io::Write;

use clap::{Arg, ArgMatches, Command};
use raft_actor_client::{Operator, printable};

use crate::{Failure, status::print_json, table::table};

pub(crate) fn command() -> Command {
    let name = || Arg::new("name").required(true).help("Name of the outbox");
    Command::new("outbox")
        .about("Show how many events wait in each outbox, and for how long")
        .subcommand(Command::new("list").about("List the oldest events of an outbox").arg(name()))
        .subcommand(
            Command::new("skip")
                .about("Discard the oldest event of an outbox or a shard, so that the later ones can follow")
                .after_help("An attempt that has already begun can still reach the receiver.")
                .args([name(), Arg::new("key").required(true).help("Key of the event, from `outbox list`")]),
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
        return list(operator, text("name"), json, out);
    }
    operator.skip_event(text("name"), text("key"))?;
    match json {
        true => print_json(&serde_json::json!({ "skipped": text("key") }), out),
        false => Ok(writeln!(out, "skipped event {}", printable(text("key")))?),
    }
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

fn list(operator: &Operator, name: &str, json: bool, out: &mut dyn Write) -> Result<(), Failure> {
    let events = operator.waiting_events(name)?;
    if json {
        return print_json(&events, out);
    }
    if events.is_empty() {
        return Ok(writeln!(out, "no event waits")?);
    }
    let rows = Vec::from_iter(events.into_iter().map(|event| vec![event.key, event.text]));
    Ok(write!(out, "{}", table(&["KEY", "EVENT"], &rows))?)
}
