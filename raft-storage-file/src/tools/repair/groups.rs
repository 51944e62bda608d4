//! Repairs a shared log and its groups.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use raft_actor::{
    entry::{Entries, Entry, LogState, Payload},
    storage::StorageError,
    types::LogIndex,
};

use super::{
    Loss, Repaired, Skipped, cannot_repair, check_receipt, check_skippable, last_applied, lock_log, no_entry,
    own_log, put_aside, refuse, shared, snapshots::Snapshots,
};
use crate::{
    disk::Disk,
    identity::{Contents, Meta},
    layout::{GroupLayout, Layout},
    shared::{
        member::Member,
        record::{State, records},
        store::SharedStore,
    },
    tools::{
        data_folder::DataFolder,
        inspect::{Verdict, inspect_log},
        read_only_disk::disk_for,
        shared_log,
    },
};

/// Repairs the shared log, and the snapshots of the groups in `found`. `found` can also have groups with a
/// log of their own.
pub(super) fn repair(
    disk: &Arc<dyn Disk>,
    found: DataFolder,
    why: &Verdict,
) -> Result<Repaired, StorageError> {
    let (members, logs): (Vec<Member>, Vec<PathBuf>) = shared_log::split(disk, found.logs);
    let mut results: Vec<Repaired> = Vec::new();
    // The fences of the logs that need no change.
    let mut earlier: Vec<Loss> = Vec::new();
    for log in &logs {
        let report = inspect_log(disk, log);
        let is_damaged: bool = matches!(report.verdict, Verdict::Damaged { .. });
        match Meta::read_from(&**disk, &Layout::of(log).meta()) {
            Ok(Some(meta)) if meta.contents == Contents::Records => {
                let data: GroupLayout = meta.data_around(log);
                results.extend(repair_shared(disk, &data, &members, &report.verdict, why, &mut earlier)?);
            }
            _ => {
                let snapshots: Snapshots = Snapshots::next_to(&**disk, log)?;
                let group: &Path = log.parent().unwrap_or(log);
                if is_damaged || !snapshots.damaged.is_empty() {
                    results.push(own_log::repair(disk, (group, log), &snapshots, why)?);
                } else if let Some(content) = report.content {
                    earlier.extend(snapshots.earlier_loss(group, content.hard_state, content.last));
                }
            }
        }
    }
    let all = |mut first: Repaired, next: Repaired| {
        first.put_aside.extend(next.put_aside);
        first.losses.extend(next.losses);
        first
    };
    match (results.into_iter().reduce(all), why) {
        (Some(mut done), _) => {
            done.losses.extend(earlier);
            Ok(done)
        }
        (None, Verdict::Damaged { detail, .. }) => {
            refuse(format!("this cannot be repaired, only set aside: {detail}"))
        }
        (None, _) => refuse(super::NOTHING_DAMAGED.to_owned()),
    }
}

/// Puts the damaged snapshots of `members` aside. First rewrites the shared log, if it is damaged or a group
/// depends on such a snapshot. Otherwise, adds the groups that have a fence already to `earlier`.
fn repair_shared(
    disk: &Arc<dyn Disk>,
    data: &GroupLayout,
    members: &[Member],
    of_log: &Verdict,
    why: &Verdict,
    earlier: &mut Vec<Loss>,
) -> Result<Option<Repaired>, StorageError> {
    let is_damaged: bool = matches!(of_log, Verdict::Damaged { .. });
    let mut losses: Vec<Loss> = Vec::new();
    let (mut damaged, mut needs_rewrite, mut done): (Vec<PathBuf>, bool, Option<Repaired>) =
        Default::default();
    let intact = members.first().filter(|_| !is_damaged).map(|it| shared_log::open_around(disk, it, false));
    let intact: Option<SharedStore> = intact.transpose().map_err(cannot_repair)?;
    for member in members {
        let snapshots: Snapshots = Snapshots::next_to(&**disk, member.layout.folder())?;
        if let Some(shared) = &intact {
            let state = shared.log_state(member).map_err(cannot_repair)?;
            needs_rewrite |= snapshots.lack(state.purged());
            let group: PathBuf = data.group(member.key.group);
            losses.extend(snapshots.earlier_loss(&group, state.hard_state, state.last()));
            if !snapshots.damaged.is_empty() {
                done = Some(Repaired::new(why, (state.purged(), state.last()), state.hard_state));
            }
        }
        damaged.extend(snapshots.damaged);
    }
    drop(intact);
    if is_damaged || needs_rewrite {
        return shared::rewrite(disk, data, of_log, why).map(Some);
    }
    earlier.extend(losses);
    if let Some(done) = &mut done {
        let _locked = lock_log(disk, &data.shared())?;
        for path in &damaged {
            done.put_aside.push(put_aside(&**disk, path)?);
        }
    }
    Ok(done)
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
    let log: LogState = shared.log_state(member)?;
    let state: State = State::of(&log);
    check_skippable(&**disk, found, &log.memberships, index)?;
    if index <= state.purged.index || state.last < index {
        return no_entry(index, state.purged.index, state.last);
    }
    let mut next: LogIndex = index;
    while next <= state.last {
        let entries: Entries = shared.read(member.key, next, state.last, 1 << 20)?;
        entries.iter().try_for_each(|entry| check_receipt(entry, index))?;
        next.0 += entries.len() as u64;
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
    let was_applied: bool = id <= last_applied(&disk_for(disk, false), &member.layout, &member.meta);
    let noop: Entries = vec![Entry::new(id, Payload::Noop).with_time(entry.time)].into();
    shared.append(&records(member.key, state, &noop))?;
    shared.store.close()?;
    Ok(Skipped { id, command, was_applied })
}
