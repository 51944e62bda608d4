//! Restores shards from a backup: `raftctl shard recover` those of a data group that has lost its quorum, and
//! `raftctl shard restore` those that a working group has lost.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{self, BufReader, Seek, Write},
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use clap::{Arg, ArgMatches, Command};
use raft_actor::{
    GroupId, Membership, ShardId,
    backup::{BackupReader, Header},
    shards::{GroupState, Placement, ShardMap},
};
use raft_actor_client::{ClientError, HealthReport, Operator};
use serde_json::json;

use crate::{
    Failure,
    backup::{open, read, unusable},
    flags::{integer, path, switch},
    groups::lines,
    meter::Meter,
    shards::{CHECK_EVERY, STALLED_AFTER, is_copying},
    status::print_json,
    terminal::note,
};

pub(crate) const CONFIRMATION: &str = "yes-i-know-that-writes-may-be-lost";

/// How long the command waits for a new group that could take the shards.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the alarm for a restored shard can last.
const ALARM_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn commands() -> [Command; 2] {
    let group: Arg = Arg::new("id").value_name("group").value_parser(integer::<u32>(1..=u32::MAX.into()));
    let backup = [
        Arg::new("file")
            .required(true)
            .value_parser(path())
            .help("Backup of this cluster, or - for standard input"),
        switch(CONFIRMATION, "Do it. Without this option, the command only checks the backup"),
        switch("other-cluster", "Accept the backup of another cluster, such as one from before a restore"),
    ];
    [
        Command::new("recover")
            .about("Give up a group that has lost its majority, and restore its shards in the other groups")
            .arg(group.required(true).help("Id of the lost group"))
            .args(backup.clone()),
        Command::new("restore")
            .about("Restore the shards that are missing after a recovery from a survivor")
            .args(backup),
    ]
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
    let source: Source = Source::open(&file).map_err(|error| unusable(&file, &error))?;
    check_backup(operator, &map, &source, flags.get_flag("other-cluster"))?;
    // This comes first, because the map forgets the size of a group that was given up.
    for warning in smaller_groups(&map, group) {
        note(&format!("warning: {warning}"), json);
    }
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
    await_new_groups(operator, group)?;
    with_long_timeout.give_up_group(group)?;
    let unfinished = format!("group {group} was given up; run the command again to restore the rest");
    let restored: usize = restore(operator, &source, json).map_err(|failure| failure.after(&unfinished))?;
    if restored == 0 && map.lost_groups.contains(&group) {
        return Err(Failure::Refused(format!(
            "nothing was restored from {}: an earlier run has recovered group {group}, and no shard awaits a \
             backup; to use another backup, restore a new cluster from it",
            file.display()
        )));
    }
    if json {
        return print_json(&json!({ "group": group, "restored_shards": restored }), out);
    }
    Ok(writeln!(out, "group {group} was given up; shards restored in the other groups: {restored}")?)
}

pub(crate) fn restore_missing(
    operator: &Operator,
    flags: &ArgMatches,
    json: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let file = flags.get_one::<PathBuf>("file").cloned().unwrap_or_default();
    let missing = read_health(operator)?.missing_shards;
    if missing.is_empty() {
        let reason = "no group reports a missing shard so far; nothing was changed; see `raftctl health`";
        return Err(Failure::Refused(reason.to_owned()));
    }
    let map = operator.shard_map()?;
    let source = Source::open(&file).map_err(|error| unusable(&file, &error))?;
    check_backup(operator, &map, &source, flags.get_flag("other-cluster"))?;
    if !flags.get_flag(CONFIRMATION) {
        return Err(Failure::Refused(format!(
            "{} is complete. The number of missing shards is {} of {}. Nothing was changed; to restore \
             those that have no copy left, add --{CONFIRMATION}",
            file.display(),
            missing.len(),
            map.shard_count()
        )));
    }
    let restore = || {
        let (mut backup, mut refusal) = (source.read()?, None);
        while let Some(saved) = backup.next_shard().map_err(|error| unusable(&file, &error))? {
            match missing.contains(&saved.shard).then(|| operator.restore_shard(&saved)) {
                // A shard that needs no backup must not keep the others waiting.
                Some(Err(error @ ClientError::Refused { .. })) => refusal = refusal.or(Some(error)),
                result => result.unwrap_or(Ok(()))?,
            }
        }
        refusal.map_or_else(|| await_shards(operator, &missing), |error| Err(error.into()))
    };
    restore().map_err(|failure| failure.after("some shards may have been restored"))?;
    // A shard may have continued from an earlier copy in the meantime.
    if json {
        return print_json(&json!({ "available_shards": missing.len() }), out);
    }
    Ok(writeln!(out, "missing shards that are available again: {}", missing.len())?)
}

fn read_health(operator: &Operator) -> Result<HealthReport, Failure> {
    let not_sharded = || Failure::Refused("the application is not sharded".to_owned());
    Ok(operator.groups_health()?.ok_or_else(not_sharded)?.1)
}

/// A node ignores a shard whose group does not confirm the loss, so only health shows the result.
fn await_shards(operator: &Operator, shards: &BTreeSet<ShardId>) -> Result<(), Failure> {
    let began = Instant::now();
    loop {
        let (health, map) = (read_health(operator)?, operator.shard_map()?);
        // A moving shard also counts as unavailable if only its next group is.
        let is_left = |(shard, placement): &(ShardId, Placement)| match placement.moving_to {
            Some(_) => health.missing_shards.contains(shard),
            None => health.unavailable_shards.contains(shard),
        };
        let left = map.placements().filter(|(shard, _)| shards.contains(shard)).filter(is_left).count();
        if left == 0 {
            return Ok(());
        }
        if began.elapsed() > ALARM_TIMEOUT {
            let reason = format!("{left} of the shards did not become available; see `raftctl health`");
            return Err(Failure::Refused(reason));
        }
        thread::sleep(CHECK_EVERY);
    }
}

/// Names the groups that can receive the shards, but have fewer replicas than the lost one.
fn smaller_groups(map: &ShardMap, lost: GroupId) -> Vec<String> {
    let size = map.groups.get(&lost).map_or(0, |group| group.members.len());
    let text = format!(
        "a shard that goes there gets fewer replicas than group {lost} has ({size}, with learners); to \
         add voters after the recovery, run `raftctl resize VOTERS --group ID`"
    );
    let smaller =
        map.groups.iter().filter(|(_, it)| it.state != GroupState::Leaving && it.members.len() < size);
    lines(smaller.map(|(id, _)| (*id, text.clone())))
}

/// A group takes no shards until it has had a leader. One that never starts must not prevent the recovery.
fn await_new_groups(operator: &Operator, lost: GroupId) -> Result<(), Failure> {
    let began = Instant::now();
    let is_starting =
        |map: ShardMap| map.groups.iter().any(|(id, it)| *id != lost && it.state == GroupState::Starting);
    while is_starting(operator.shard_map()?) && began.elapsed() < START_TIMEOUT {
        thread::sleep(CHECK_EVERY);
    }
    Ok(())
}

/// A backup that can be read several times.
struct Source<'a> {
    name: &'a Path,
    file: File,
}

impl Source<'_> {
    /// Copies a pipe into a temporary file without a name.
    fn open(name: &Path) -> io::Result<Source<'_>> {
        let mut file: File = open(name)?;
        if !file.stream_position().is_ok_and(|position| position == 0) {
            let copy = tempfile::tempfile().and_then(|mut copy| io::copy(&mut file, &mut copy).map(|_| copy));
            file = copy.map_err(|error| io::Error::other(format!("cannot copy it to TMPDIR: {error}")))?;
        }
        Ok(Source { name, file })
    }

    fn read(&self) -> Result<BackupReader<BufReader<&File>>, Failure> {
        (&self.file).rewind().and_then(|()| read(&self.file)).map_err(|error| unusable(self.name, &error))
    }
}

fn check_backup(
    operator: &Operator,
    map: &ShardMap,
    source: &Source,
    any_cluster: bool,
) -> Result<(), Failure> {
    let file: &Path = source.name;
    let refuse = |problem: String| Err(Failure::Refused(format!("cannot use {}: {problem}", file.display())));
    let backup = source.read()?;
    match backup.shards() {
        Some(shards) if shards == map.shard_count() => {}
        Some(shards) => {
            return refuse(format!("it has {shards} shards, but the cluster has {}", map.shard_count()));
        }
        None => return refuse("it is not the backup of a sharded cluster".to_owned()),
    }
    if !any_cluster && let Some(problem) = other_cluster(backup.header(), &operator.backup_header()?) {
        return refuse(problem);
    }
    backup.verify().map(drop).map_err(|error| unusable(file, &error))
}

/// Returns why a backup seems to belong to another cluster.
fn other_cluster(saved: &Header, current: &Header) -> Option<String> {
    let (theirs, ours) = (saved.cluster_id, current.cluster_id);
    if theirs != ours {
        return Some(format!(
            "it belongs to cluster {theirs}, but this is cluster {ours}; if this cluster was restored from \
             that one, add --other-cluster"
        ));
    }
    (!is_same_group(&saved.snapshot.membership, &current.snapshot.membership)).then(|| {
        format!(
            "it belongs to another cluster with the id {ours}, because it shares no data directory of group \
             0 with this one; if this cluster was restored from it, or all members of group 0 were replaced \
             since, add --other-cluster"
        )
    })
}

/// Incarnations are random, and survive a recovery of group 0. The genesis is only a fallback, because
/// clusters with the same initial node ids share it.
fn is_same_group(saved: &Membership, current: &Membership) -> bool {
    let has_incarnations = |members: &Membership| members.nodes().any(|node| members.incarnation(node) != 0);
    if !has_incarnations(saved) || !has_incarnations(current) {
        return saved.genesis() == current.genesis();
    }
    saved
        .nodes()
        .any(|node| saved.incarnation(node) != 0 && saved.incarnation(node) == current.incarnation(node))
}

/// Sends the shards that await a backup, and returns their number.
fn restore(operator: &Operator, source: &Source, json: bool) -> Result<usize, Failure> {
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
            if changed.1.elapsed() > STALLED_AFTER && is_copying(operator) {
                changed.1 = Instant::now();
            } else if changed.1.elapsed() > STALLED_AFTER {
                let stuck: String = format!("shard {shard} does not leave group {}", placement.group);
                return Err(Failure::Refused(format!(
                    "{stuck}; if `raftctl health` reports missing shards, run `raftctl shard restore` first"
                )));
            }
            thread::sleep(CHECK_EVERY);
            continue;
        }
        let mut backup = source.read()?;
        while let Some(saved) = backup.next_shard().map_err(|error| unusable(source.name, &error))? {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_names_the_smaller_groups_that_can_receive_shards() {
        let mut map = json!(ShardMap::default());
        map["groups"] = json!({
            "1": { "state": "active", "members": [1, 2, 3] },
            "2": { "state": "active", "members": [1, 4, 5] },
            "3": { "state": "active", "members": [1, 4] },
            "4": { "state": "leaving", "members": [1] },
            "5": { "state": "starting", "members": [1] },
        });
        let map = serde_json::from_value(map).unwrap();
        let warning = smaller_groups(&map, GroupId(1)).concat();
        assert!(warning.starts_with("groups 3, 5: ") && warning.contains("group 1 has (3"), "{warning}");
        assert!(smaller_groups(&map, GroupId(5)).is_empty());
    }
}
