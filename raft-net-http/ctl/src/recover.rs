//! `raftctl shard recover`: replaces a data group that has lost its quorum with its shards from a backup.

use std::{
    collections::BTreeMap,
    io::Write,
    path::{Path, PathBuf},
    thread,
    time::Instant,
};

use clap::{Arg, ArgMatches, Command};
use raft_actor::{
    ClusterId, GroupId, ShardId,
    shards::{MAP_GROUP, Placement, ShardMap},
};
use raft_actor_client::Operator;
use serde_json::json;

use crate::{
    Failure,
    backup::{open, unusable},
    flags::{integer, path, switch},
    meter::Meter,
    shards::{CHECK_EVERY, STALLED_AFTER},
    status::print_json,
};

const CONFIRMATION: &str = "yes-i-know-that-writes-may-be-lost";

pub(crate) fn command() -> Command {
    let group: Arg = Arg::new("id").value_name("group").value_parser(integer::<u32>(1..=u32::MAX.into()));
    Command::new("recover")
        .about("Give up a group that has lost its majority, and restore its shards in the other groups")
        .arg(group.required(true).help("Id of the lost group"))
        .arg(Arg::new("file").required(true).value_parser(path()).help("Backup of this cluster"))
        .arg(switch(CONFIRMATION, "Do it. Without this option, the command only checks the backup"))
        .arg(switch(
            "other-cluster",
            "Accept a backup with another cluster id, such as one from before a restore",
        ))
}

pub(crate) fn run(
    operator: &Operator,
    with_long_timeout: &Operator,
    flags: &ArgMatches,
    json: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let group: GroupId = GroupId(flags.get_one::<u32>("id").copied().unwrap_or_default());
    let file: PathBuf = flags.get_one::<PathBuf>("file").cloned().unwrap_or_default();
    let map: ShardMap = operator.shard_map()?;
    if !map.groups.contains_key(&group) && !map.lost_groups.contains(&group) {
        return Err(Failure::Refused(format!("there is no data group {group}; see `raftctl shard list`")));
    }
    check_backup(operator, &map, &file, flags.get_flag("other-cluster"))?;
    if !flags.get_flag(CONFIRMATION) {
        let is_lost = |it: &&Placement| it.group == group || it.awaits_backup && it.moving_to.is_none();
        let count: usize = map.shards.iter().filter(is_lost).count();
        return Err(Failure::Refused(format!(
            "{} is complete. The shards that would return to its state: {count} of {}. Nothing was changed; \
             if the majority of group {group} is gone for good, add --{CONFIRMATION}",
            file.display(),
            map.shard_count()
        )));
    }
    with_long_timeout.give_up_group(group)?;
    let unfinished = format!("group {group} was given up; run the command again to restore the rest");
    let restored: usize = restore(operator, &file, json).map_err(|failure| failure.after(&unfinished))?;
    if json {
        return print_json(&json!({ "group": group, "restored_shards": restored }), out);
    }
    Ok(writeln!(out, "group {group} was given up; shards restored in the other groups: {restored}")?)
}

fn check_backup(operator: &Operator, map: &ShardMap, file: &Path, any_cluster: bool) -> Result<(), Failure> {
    let refuse = |problem: String| Err(Failure::Refused(format!("cannot use {}: {problem}", file.display())));
    let backup = open(file)?;
    match backup.shards() {
        Some(shards) if shards == map.shard_count() => {}
        Some(shards) => {
            return refuse(format!("it has {shards} shards, but the cluster has {}", map.shard_count()));
        }
        None => return refuse("it is not the backup of a sharded cluster".to_owned()),
    }
    let theirs: ClusterId = backup.header().cluster_id;
    let ours: ClusterId = operator.clone().with_group(MAP_GROUP).cluster()?.cluster_id;
    if theirs != ours && !any_cluster {
        return refuse(format!(
            "it belongs to cluster {theirs}, but this is cluster {ours}; if this cluster was restored from \
             that one, add --other-cluster"
        ));
    }
    backup.verify().map(drop).map_err(|error| unusable(file, &error))
}

/// Sends the shards that await a backup, and returns their number.
fn restore(operator: &Operator, file: &Path, json: bool) -> Result<usize, Failure> {
    let (mut meter, mut restored): (Meter, usize) = (Meter::new(json), 0);
    // A second lost group must not keep the shards of the others waiting.
    let mut failures: BTreeMap<GroupId, Failure> = BTreeMap::new();
    let mut changed: (u64, Instant) = (0, Instant::now());
    loop {
        let map: ShardMap = operator.shard_map()?;
        let awaiting =
            map.placements().filter(|(_, it)| it.awaits_backup && !failures.contains_key(&it.group));
        // A shard that was moving to the lost group first arrives in another one.
        let (moving, ready): (BTreeMap<ShardId, Placement>, BTreeMap<ShardId, Placement>) =
            awaiting.partition(|(_, it)| it.moving_to.is_some());
        let total: usize = restored + map.awaiting_backup().count();
        if map.revision != changed.0 {
            changed = (map.revision, Instant::now());
        }
        if ready.is_empty() {
            let Some((shard, placement)) = moving.first_key_value() else {
                return failures.into_values().next().map_or(Ok(restored), Err);
            };
            if changed.1.elapsed() > STALLED_AFTER {
                let stuck: String = format!("shard {shard} does not leave group {}", placement.group);
                return Err(Failure::Refused(format!("{stuck}; see `raftctl status`")));
            }
            thread::sleep(CHECK_EVERY);
            continue;
        }
        let mut backup = open(file)?;
        while let Some(saved) = backup.next_shard().map_err(|error| unusable(file, &error))? {
            let Some(placement) = ready.get(&saved.shard).filter(|it| !failures.contains_key(&it.group))
            else {
                continue;
            };
            match operator.restore_shard(&saved) {
                Ok(()) => restored += 1,
                Err(error) => _ = failures.insert(placement.group, error.into()),
            }
            meter.show(&format!("restored {restored} of {total} shards"));
        }
    }
}
