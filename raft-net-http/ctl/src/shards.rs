//! `raftctl shard`: shows and changes the shard map of a sharded application.

use std::{
    io::{self, Write},
    thread,
    time::{Duration, Instant},
};

use clap::{Arg, ArgMatches, Command};
use raft_actor::{
    GroupId, NodeId, ShardId,
    internal::ProblemKind,
    shards::{GroupState, MapChange, ShardMap, shard_of},
};
use raft_actor_client::Operator;
use serde_json::json;

use crate::{
    Failure,
    flags::{integer, node_ids, parent, switch},
    status::print_json,
    table::table,
    terminal::replace_line,
};

/// How often the command checks whether the shards have arrived.
pub(crate) const CHECK_EVERY: Duration = Duration::from_millis(100);

/// The command stops waiting if the map has not changed for this long, unless a shard [is on its
/// way](is_copying).
pub(crate) const STALLED_AFTER: Duration = Duration::from_secs(30);

pub(crate) fn command() -> Command {
    let number = |name, help| {
        Arg::new(name).required(true).value_parser(integer::<u32>(0..=u32::MAX.into())).help(help)
    };
    let group = |help| number("id", help).value_name("group");
    let change = |name, about| {
        Command::new(name).about(about).arg(switch("no-wait", "Return immediately. The shards move later"))
    };
    let members = Arg::new("members")
        .long("members")
        .value_name("IDS")
        .value_delimiter(',')
        .help("Nodes that run the group, such as 4,5,6. Default: the voters of group 0");
    parent("shard", "Show and move the shards of a sharded application")
        .subcommand(Command::new("list").about("Show the data groups, and how many shards each one has"))
        .subcommand(
            Command::new("find")
                .about("Show the shard and the group of a routing key or a command")
                .arg(Arg::new("key").required(true).help("Routing key, if the application's keys are text"))
                .arg(switch(
                    "command",
                    "Read the argument as a command in JSON. This works for binary keys, too",
                )),
        )
        .subcommand(
            change("join", "Start a new group, and move shards to it")
                .args([group("Id that no group has used before"), members]),
        )
        .subcommand(
            change("leave", "Move all shards out of a group, and delete it").arg(group("Id of the group")),
        )
        .subcommand(
            change("move", "Move one shard to another group")
                .args([number("shard", "Number of the shard"), group("Id of its new group")]),
        )
        .subcommand(change("balance", "Spread the shards evenly over the groups"))
}

pub(crate) fn run(
    operator: &Operator,
    flags: &ArgMatches,
    json: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let Some((command, flags)) = flags.subcommand() else { return Ok(()) };
    let number = |name| flags.get_one::<u32>(name).copied().unwrap_or_default();
    let change = match command {
        "list" => return list(&operator.shard_map()?, json, out),
        "find" => return find(operator, flags, json, out),
        "join" => {
            let members = node_ids(flags, "members")?.into_iter().collect();
            MapChange::Join { group: GroupId(number("id")), members }
        }
        "leave" => MapChange::Leave { group: GroupId(number("id")) },
        "move" => MapChange::Move { shard: ShardId(number("shard")), to: GroupId(number("id")) },
        _ => MapChange::Balance,
    };
    operator.change_shard_map(&change)?;
    let read = || operator.shard_map().map_err(|error| Failure::Unfinished(error.to_string()));
    let (mut map, mut changed) = (read()?, Instant::now());
    while !flags.get_flag("no-wait") && !is_complete(&change, &map) {
        if changed.elapsed() > STALLED_AFTER && is_copying(operator) {
            changed = Instant::now();
        } else if changed.elapsed() > STALLED_AFTER {
            // A closed pipe counts as a success, so it must not replace the verdict.
            let _ = list(&map, json, out);
            return Err(Failure::Unfinished(format!("no shard has moved for {STALLED_AFTER:?}")));
        }
        replace_line(&progress(&map), json);
        thread::sleep(CHECK_EVERY);
        replace_line("", json);
        if std::mem::replace(&mut map, read()?).revision != map.revision {
            changed = Instant::now();
        }
    }
    list(&map, json, out)
}

/// Returns whether shards are moving, and their new leaders see progress. A large shard can take minutes.
pub(crate) fn is_copying(operator: &Operator) -> bool {
    let (Ok(map), Ok(Some((overview, health)))) = (operator.shard_map(), operator.groups_health()) else {
        return false;
    };
    let mut targets = map.shards.iter().filter_map(|shard| shard.moving_to).peekable();
    targets.peek().is_some()
        && targets.all(|group| overview.groups.get(&group).is_some_and(|it| it.leader.is_some()))
        && health.problems.iter().all(|it| it.name != ProblemKind::MoveStuck.name())
}

/// Describes an unfinished change. The cluster plans the moves only after a new group has started.
pub(crate) fn progress(map: &ShardMap) -> String {
    let moving: usize = map.shards.iter().filter(|shard| shard.moving_to.is_some()).count();
    match map.groups.iter().find(|(_, group)| group.state == GroupState::Starting) {
        _ if moving > 0 => format!("shards left to move: {moving}"),
        Some((group, _)) => format!("waiting for group {group} to start"),
        None => "waiting for the cluster to plan the moves".to_owned(),
    }
}

fn is_complete(change: &MapChange, map: &ShardMap) -> bool {
    match change {
        MapChange::Move { shard, .. } => {
            map.placements().all(|(id, it)| id != *shard || it.moving_to.is_none())
        }
        _ => map.is_settled(),
    }
}

fn list(map: &ShardMap, json: bool, out: &mut dyn Write) -> Result<(), Failure> {
    if json {
        return print_json(map, out);
    }
    let mut rows = Vec::new();
    for (&id, group) in &map.groups {
        let state = match group.state {
            GroupState::Starting => "starting",
            GroupState::Active => "active",
            GroupState::Leaving => "leaving",
        };
        let nodes: Vec<String> = group.members.iter().map(NodeId::to_string).collect();
        let shards = map.shards.iter().filter(|shard| shard.group == id).count();
        let incoming = map.shards.iter().filter(|shard| shard.moving_to == Some(id)).count();
        rows.push(vec![
            id.to_string(),
            state.to_owned(),
            nodes.join(","),
            shards.to_string(),
            incoming.to_string(),
        ]);
    }
    write!(out, "{}", table(&["GROUP", "STATE", "NODES", "SHARDS", "INCOMING"], &rows))?;
    match map.awaiting_backup().count() {
        0 => Ok(()),
        count => {
            Ok(writeln!(out, "shards that await their data from a backup: {count} of {}", map.shard_count())?)
        }
    }
}

fn find(operator: &Operator, flags: &ArgMatches, json: bool, out: &mut dyn Write) -> Result<(), Failure> {
    let key = flags.get_one::<String>("key").map_or("", String::as_str);
    let map = operator.shard_map()?;
    let (subject, shard) = if flags.get_flag("command") {
        let command = serde_json::from_str(key)
            .map_err(|error| Failure::Refused(format!("the command is not valid JSON: {error}")))?;
        ("The command".to_owned(), operator.shard_of(&command)?)
    } else {
        // Only the application knows the bytes of its keys. The result counts even if nobody reads this.
        let _ = writeln!(
            io::stderr(),
            "note: this hashes the key as text; for a binary key, such as a UUID or a number, pass a command \
             with `--command`"
        );
        (format!("The routing key {key}"), shard_of(key.as_bytes(), map.shard_count()))
    };
    let placement = map.shards.get(shard.0 as usize);
    let placement = placement.ok_or_else(|| Failure::Refused("the cluster has no shards".to_owned()))?;
    let (group, moving_to) = (placement.group, placement.moving_to);
    if json {
        return print_json(&json!({ "shard": shard, "group": group, "moving_to": moving_to }), out);
    }
    let moving = moving_to.map(|to| format!(" It is moving to group {to}.")).unwrap_or_default();
    Ok(writeln!(out, "{subject} belongs to shard {shard}, in group {group}.{moving}")?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unfinished_change_never_has_zero_shards_left() {
        let progress = |state: &str, moving_to: Option<u32>| {
            let mut map = json!(ShardMap::default());
            map["groups"] = json!({ "5": { "state": state, "members": [1] } });
            map["shards"] = json!([{ "group": 1, "generation": 1, "moving_to": moving_to }]);
            progress(&serde_json::from_value(map).unwrap())
        };
        assert_eq!(progress("starting", None), "waiting for group 5 to start");
        assert_eq!(progress("active", None), "waiting for the cluster to plan the moves");
        assert_eq!(progress("active", Some(5)), "shards left to move: 1");
    }
}
