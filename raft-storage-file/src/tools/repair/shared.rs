//! Repairs a shared log. Every record contains the whole state of its group, so a group needs a fence only if
//! it has lost entries, or has written nothing after the damage.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

use raft_actor::{
    entry::{Entry, Payload},
    storage::StorageError,
    types::{GroupId, HardState, LogId, LogIndex, Term},
};

use super::{
    Loss, Repaired, changed, fenced, is_fenced, last_applied, lock_log, put_aside,
    replica::Remains,
    rewrite::{DamagedLog, NewSegment},
    snapshots::{Kept, Snapshots},
};
use crate::{
    disk::Disk,
    error::unknown_format,
    identity::{Contents, Meta},
    layout::{GroupLayout, Layout},
    shared::{
        index::{Index, Run},
        member::{Member, groups_in},
        record::{Key, Record, State, records},
        store::{RETIRED, unknown_record},
    },
    tools::inspect::Verdict,
};

/// The intact records, numbered from 1.
struct Replay {
    /// It also contains the entries that the groups have purged, because they can replace a damaged snapshot.
    index: Index,
    /// The last entry that each group has purged.
    purged: BTreeMap<Key, LogId>,
    /// For each record, its position among the frames, and its index in the damaged log.
    places: Vec<(usize, LogIndex)>,
    /// See [`Remains::breaks`].
    breaks: Vec<LogIndex>,
    /// See [`Remains::starts`].
    starts: Vec<LogIndex>,
}

/// Rewrites the shared log of `data`, and puts the damaged snapshots of all its groups aside. `of_log` is
/// the verdict of the shared log alone.
pub(super) fn rewrite(
    disk: &Arc<dyn Disk>,
    data: &GroupLayout,
    of_log: &Verdict,
    why: &Verdict,
) -> Result<Repaired, StorageError> {
    let is_damaged = matches!(of_log, Verdict::Damaged { .. });
    let (folder, meta, _lock) = lock_log(disk, &data.shared())?;
    meta.check_contents(Contents::Records, &data.shared())?;
    let log = DamagedLog::read(folder, of_log)?;
    let mut replay = Replay::read(&log)?;
    let mut members: BTreeMap<Key, Member> = BTreeMap::new();
    let (mut without_meta, mut damaged): (Vec<GroupId>, Vec<PathBuf>) = Default::default();
    for group in groups_in(&**disk, data)? {
        let layout = Layout::of(&data.log(group));
        // If META is unreadable or not mounted, the group does not open, but keeps its records.
        let Ok(Some(of_group)) = Meta::read_from(&**disk, &layout.meta()) else {
            without_meta.push(group);
            continue;
        };
        if let Some(member) = Member::of(of_group, layout) {
            meta.check(member.meta.identity, &data.shared())?;
            if is_damaged {
                replay.index.replicas.entry(member.key).or_default();
            }
            members.insert(member.key, member);
        }
    }
    let (mut states, mut losses): (BTreeMap<Key, State>, Vec<Loss>) = Default::default();
    let mut done = Repaired::new(why, (LogId::ZERO, LogId::ZERO), log.hard_state());
    for (key, replica) in &replay.index.replicas {
        let member = members.get(key);
        let snapshots = member.map(|it| Snapshots::next_to(&**disk, it.layout.folder())).transpose()?;
        let (snapshots, node) = (&snapshots.unwrap_or_default(), meta.identity.node_id);
        let remains = Remains { replica, breaks: &replay.breaks, starts: &replay.starts, snapshots, node };
        let (purged, last) = (replay.purged.get(key).copied().unwrap_or_default(), replica.state.last);
        let kept: Kept = snapshots.choose(purged, last, |start| remains.reach(start).0);
        let applied: LogId = member.map_or(LogId::ZERO, |it| last_applied(disk, &it.layout, &it.meta));
        let last: LogIndex = snapshots.last_known(kept, last, applied);
        let has_entries =
            kept.last.index >= last && remains.reach(kept.purged).1 && snapshots.replace(purged, kept);
        let mut hard_state = replica.state.hard_state;
        if !remains.has_state() {
            // No lost vote was in a later term than that of the shared log.
            let is_retired = hard_state.is_retired() || member.is_some_and(|it| it.meta.is_mixed);
            hard_state = HardState { voted_for: is_retired.then_some(RETIRED), ..fenced(log.hard_state())? };
        } else if !has_entries {
            hard_state = fenced(hard_state)?;
        }
        // The records of a removed or converted group can outlive it.
        let exists = member.is_some() || (without_meta.contains(&key.group) && !hard_state.is_retired());
        if exists && (hard_state != replica.state.hard_state || is_fenced(hard_state)) {
            let loss =
                snapshots.loss(&data.group(key.group), kept, last, !remains.has_state() || !has_entries);
            losses.push(loss);
            done.hard_state = hard_state;
        }
        if snapshots.lack(purged) {
            done.kept = (kept.purged, kept.last);
        }
        damaged.extend(snapshots.damaged.iter().cloned());
        states.insert(*key, State { hard_state, purged: kept.purged, last: kept.last.index });
    }
    let purged = LogId::new(Term(0), log.salvage.last());
    let new = log.copy(purged, |new| replay.copy(&log, &states, purged.index, new))?;
    if is_damaged {
        (done.kept, done.is_shared_log) = ((purged, new.last), true);
    }
    let term = states.values().map(|state| state.hard_state.term).fold(log.hard_state().term, Term::max);
    let hard_state = HardState { term, ..log.hard_state() };
    done.put_aside = log.replace(new, hard_state)?;
    for path in &damaged {
        done.put_aside.push(put_aside(&**disk, path)?);
    }
    Ok(Repaired { losses, ..done })
}

impl Replay {
    fn read(log: &DamagedLog) -> Result<Replay, StorageError> {
        let (salvage, index) = (&log.salvage, Index::starting_at(LogIndex(1)));
        let (places, breaks, starts) = (Vec::new(), Vec::new(), Vec::new());
        let mut replay = Replay { index, purged: BTreeMap::new(), places, breaks, starts };
        // No group needs the records before this one.
        let first = salvage.newest().purged.index.next();
        let mut expected = first;
        for (number, frame) in salvage.frames.iter().enumerate() {
            let entries = salvage.entries(frame)?;
            let end = LogIndex(frame.header.first_index.0 + u64::from(frame.header.entries));
            // One write can consist of several records, so a record proves little if later ones of its frame
            // are lost.
            let intact_end =
                entries.iter().rev().zip(1..).take_while(|((_, it), back)| it.id.index.0 + back == end.0);
            let intact_from = LogIndex(end.0 - intact_end.count() as u64);
            for (_, entry) in entries.iter().filter(|(_, entry)| entry.id.index >= first) {
                if entry.id.index != expected || entry.id.index < intact_from {
                    replay.add_break();
                }
                replay.push(log, number, entry)?;
                expected = entry.id.index.next();
            }
        }
        // A fence in HARDSTATE comes from an interrupted repair of release 0.1.2, which has cut the log.
        if !salvage.has_end || expected <= salvage.last() || log.hard_state().fence.is_some() {
            replay.add_break();
        }
        Ok(replay)
    }

    fn add_break(&mut self) {
        self.breaks.push(LogIndex(self.places.len() as u64 + 1));
    }

    fn push(&mut self, log: &DamagedLog, frame: usize, entry: &Entry) -> Result<(), StorageError> {
        let mut record = decode(log, entry)?;
        if record.state.hard_state.term > log.hard_state().term {
            return Err(log.lost_vote(format!("group {} has a higher term", record.key.group)));
        }
        self.starts.push(record.state.purged.index);
        self.purged.insert(record.key, std::mem::take(&mut record.state.purged));
        self.index.push(&record);
        self.places.push((frame, entry.id.index));
        Ok(())
    }

    /// Writes the state and the entries of every group, as the records after `number`.
    fn copy(
        &self,
        log: &DamagedLog,
        states: &BTreeMap<Key, State>,
        mut number: LogIndex,
        new: &mut NewSegment,
    ) -> Result<(), StorageError> {
        let mut push = |record: Record| {
            number = number.next();
            new.push(Entry::new(LogId::new(Term(0), number), Payload::Command(record.bytes)))
        };
        let mut runs: Vec<(Key, Run)> = Vec::new();
        for (key, state) in states {
            let kept = self.index.replicas[key].runs_of(state.purged.index.next(), state.last);
            runs.extend(kept.map(|run| (*key, run)));
        }
        // In this order, each frame is read once.
        runs.sort_by_key(|(_, run)| run.record);
        let place = |run: &Run| self.places[run.record.0 as usize - 1];
        for of_frame in runs.chunk_by(|(_, one), (_, next)| place(one).0 == place(next).0) {
            let entries = log.salvage.entries(&log.salvage.frames[place(&of_frame[0].1).0])?;
            for (key, run) in of_frame {
                let found = entries.binary_search_by_key(&place(run).1, |(_, entry)| entry.id.index);
                let record = decode(log, &entries[found.map_err(|_| changed(log))?].1)?;
                records(*key, states[key], &record.part(run)).into_iter().try_for_each(&mut push)?;
            }
        }
        // The states come last, so that later damage in the copies leaves the votes known.
        states.iter().try_for_each(|(key, state)| push(Record::without_entries(*key, *state)))
    }
}

fn decode(log: &DamagedLog, entry: &Entry) -> Result<Record, StorageError> {
    Record::decode(entry).ok_or_else(|| unknown_format(&log.folder.layout.log(), unknown_record(entry)))
}
