//! Repairs a shared log and its groups.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use raft_actor::{
    entry::{Entries, Entry, LogState, Payload},
    storage::StorageError,
    types::{HardState, LogIndex},
};

use super::{
    Repaired, Skipped, check_skippable, check_snapshots, no_entry, put_aside, refuse, repair_log, unused_name,
};
use crate::{
    disk::Disk,
    shared::{
        member::Member,
        record::{Record, State, records},
        store::SharedStore,
    },
    tools::{
        data_folder::DataFolder,
        inspect::{Verdict, inspect_log},
        shared_log,
    },
};

/// Repairs the shared log, and then the groups of `found` that have damaged snapshots. `found` can also have
/// groups with a log of their own.
pub(super) fn repair(
    disk: &Arc<dyn Disk>,
    found: &DataFolder,
    why: Verdict,
    really: bool,
) -> Result<Repaired, StorageError> {
    let (members, logs): (Vec<Member>, Vec<PathBuf>) = shared_log::split(disk, found.logs.clone());
    let mut results: Vec<Repaired> = Vec::new();
    for log in &logs {
        let files: DataFolder = files_of(found, log);
        let is_damaged: bool = matches!(inspect_log(disk, log).verdict, Verdict::Damaged { .. });
        if is_damaged || !check_snapshots(&**disk, &files)?.1.is_empty() {
            results.push(repair_log(disk, log, &files, why.clone(), really)?);
        }
    }
    // In a dry run, a damaged log stays damaged, and does not open.
    let can_open: bool = really || results.iter().all(|result| !result.is_shared_log);
    if let Some(first) = members.first().filter(|_| can_open) {
        let mut shared: SharedStore =
            shared_log::open_around(disk, first, really).map_err(super::cannot_repair)?;
        for member in &members {
            let files: DataFolder = files_of(found, member.layout.folder());
            results.extend(repair_member(&mut shared, member, &files, &why)?);
        }
        shared.store.close()?;
    } else if let Some(result) = results.first_mut() {
        for member in &members {
            for file in check_snapshots(&**disk, &files_of(found, member.layout.folder()))?.1 {
                result.put_aside.push(unused_name(&**disk, &file)?);
            }
        }
    }
    let all = |mut first: Repaired, next: Repaired| {
        first.put_aside.extend(next.put_aside);
        first
    };
    results.into_iter().reduce(all).map_or_else(|| refuse(format!("cannot repair this damage: {why:?}")), Ok)
}

/// Returns the snapshots next to the directory of a group's log.
fn files_of(found: &DataFolder, log: &Path) -> DataFolder {
    let folder: PathBuf = log.with_file_name("snapshots");
    let snapshots = found.snapshots.iter().filter(|file| log.ends_with("raft") && file.starts_with(&folder));
    DataFolder { logs: Vec::new(), snapshots: snapshots.cloned().collect() }
}

/// Puts the damaged snapshots of a group aside. If its log is useless without them, empties it and fences the
/// group.
fn repair_member(
    shared: &mut SharedStore,
    member: &Member,
    files: &DataFolder,
    why: &Verdict,
) -> Result<Option<Repaired>, StorageError> {
    let mut state: LogState = shared.log_state(member).map_err(super::cannot_repair)?;
    let (covered, damaged): (LogIndex, Vec<PathBuf>) = check_snapshots(shared.disk(), files)?;
    if damaged.is_empty() {
        return Ok(None);
    }
    if covered < state.purged().index {
        let Some(hard_state): Option<HardState> = state.hard_state.fenced() else {
            return refuse("the node is in the highest possible term, so it cannot be fenced".to_owned());
        };
        shared.append(&[Record::without_entries(member.key, State { hard_state, ..State::default() })])?;
        state = LogState { hard_state, ..LogState::default() };
    }
    Ok(Some(Repaired {
        why: why.clone(),
        kept: (state.purged(), state.last()),
        hard_state: state.hard_state,
        put_aside: damaged.iter().map(|file| put_aside(shared.disk(), file)).collect::<Result<_, _>>()?,
        is_shared_log: false,
    }))
}

/// Appends a record with a no-op in the place of the command.
pub(super) fn skip_command(
    disk: &Arc<dyn Disk>,
    member: &Member,
    found: &DataFolder,
    index: LogIndex,
    really: bool,
) -> Result<Skipped, StorageError> {
    let mut shared: SharedStore = shared_log::open_around(disk, member, really)?;
    let state: State = State::of(&shared.log_state(member)?);
    check_skippable(&**disk, found, index)?;
    if index <= state.purged.index || state.last < index {
        return no_entry(index, state.purged.index, state.last);
    }
    let entry: Entry = shared.read(member.key, index, index, 0)?[0].clone();
    let id = entry.id;
    let command = match entry.payload {
        Payload::Command(command) => command,
        Payload::Noop => return refuse(format!("entry {id} is already a no-op")),
        Payload::Membership(_) => {
            return refuse(format!("entry {id} changes the members, so it is not a command"));
        }
    };
    let noop: Entries = vec![Entry::new(id, Payload::Noop).with_time(entry.time)].into();
    shared.append(&records(member.key, state, &noop))?;
    shared.store.close()?;
    Ok(Skipped { id, command })
}
