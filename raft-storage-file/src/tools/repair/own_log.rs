//! Repairs a log that belongs to one group.
//!
//! Every frame names the entry before its first one. By Log Matching (Raft §5.3), entries that fit together
//! in this way form a real log, whatever the lost frames between them contained.

use std::{path::Path, sync::Arc};

use raft_actor::{
    entry::Payload,
    storage::StorageError,
    types::{LogId, LogIndex},
};

use super::{
    Repaired, fenced, is_fenced, last_applied, lock_log, put_aside,
    rewrite::DamagedLog,
    salvage::Salvage,
    snapshots::{Kept, Snapshots},
};
use crate::{
    disk::Disk,
    identity::Meta,
    tools::inspect::{LogContent, Verdict, inspect_log},
};

/// Consecutive intact entries of one term in one frame.
struct Run {
    /// A position in [`Salvage::frames`].
    frame: usize,
    previous: LogId,
    last: LogId,
}

/// Repairs the log in the directory `log`, and its snapshots. `named` is the directory that contains both.
pub(super) fn repair(
    disk: &Arc<dyn Disk>,
    (named, log): (&Path, &Path),
    snapshots: &Snapshots,
    why: &Verdict,
) -> Result<Repaired, StorageError> {
    let report = inspect_log(disk, log);
    let mut done = match report.content.filter(|content| !snapshots.lack(content.purged)) {
        Some(LogContent { hard_state, purged, last }) => {
            let losses = Vec::from_iter(snapshots.earlier_loss(named, hard_state, last));
            Repaired { losses, ..Repaired::new(why, (purged, last), hard_state) }
        }
        None => rewrite(disk, (named, log), snapshots, &report.verdict, why)?,
    };
    let _locked = lock_log(disk, log)?;
    for path in &snapshots.damaged {
        done.put_aside.push(put_aside(&**disk, path)?);
    }
    Ok(done)
}

fn rewrite(
    disk: &Arc<dyn Disk>,
    (named, log): (&Path, &Path),
    snapshots: &Snapshots,
    of_log: &Verdict,
    why: &Verdict,
) -> Result<Repaired, StorageError> {
    let (folder, meta, _lock) = lock_log(disk, log)?;
    let log = DamagedLog::read(folder, of_log)?;
    let (salvage, mut hard_state) = (&log.salvage, log.hard_state());
    let (runs, purged, last) = (runs_of(salvage)?, salvage.newest().purged, salvage.last());
    if let Some(run) = runs.last().filter(|run| run.last.term > hard_state.term) {
        return Err(
            log.lost_vote(format!("the term is {}, but the log has entry {}", hard_state.term, run.last))
        );
    }
    let kept: Kept =
        snapshots.choose(purged, last, |start| chain(&runs, start).last().map_or(start, |it| it.last));
    let last: LogIndex = snapshots.last_known(kept, last, last_applied(disk, &log.folder.layout, &meta));
    let is_complete = salvage.has_end && kept.last.index >= last && snapshots.replace(purged, kept);
    if !is_complete {
        hard_state = fenced(hard_state)?;
    }
    let mut has_first_layout = false;
    let new = log.copy(kept.purged, |new| {
        let runs = chain(&runs, kept.purged).iter().take_while(|run| run.last.index <= kept.last.index);
        for run in runs {
            let range = run.previous.index.max(kept.purged.index).next()..=run.last.index;
            for (_, entry) in salvage.entries(&salvage.frames[run.frame])? {
                if range.contains(&entry.id.index) {
                    has_first_layout |=
                        matches!(&entry.payload, Payload::Membership(it) if it.is_first_layout());
                    new.push(entry)?;
                }
            }
        }
        Ok(())
    })?;
    if new.last != kept.last {
        return Err(super::changed(&log));
    }
    if has_first_layout {
        // The copies have the second layout, which older releases would misread.
        Meta { is_mixed: true, ..meta }.write(&**disk, &log.folder.layout)?;
    }
    let has_loss = !is_complete || is_fenced(hard_state);
    let losses = Vec::from_iter(has_loss.then(|| snapshots.loss(named, kept, last, !is_complete)));
    let put_aside = log.replace(new, hard_state)?;
    Ok(Repaired { put_aside, losses, ..Repaired::new(why, (kept.purged, kept.last), hard_state) })
}

/// Returns the intact entries that no intact frame has replaced, sorted by index.
fn runs_of(salvage: &Salvage) -> Result<Vec<Run>, StorageError> {
    let mut runs: Vec<Run> = Vec::new();
    for (number, frame) in salvage.frames.iter().enumerate() {
        let previous = LogId::new(frame.header.prev_term, frame.header.first_index.previous());
        cut_after(&mut runs, previous.index);
        if runs.last().is_some_and(|run| run.last.index == previous.index && run.last != previous) {
            // A lost frame has replaced this entry.
            cut_after(&mut runs, previous.index.previous());
        }
        for (previous, entry) in salvage.entries(frame)? {
            match runs.last_mut() {
                Some(run) if (run.frame, run.last, run.last.term) == (number, previous, entry.id.term) => {
                    run.last = entry.id;
                }
                _ => runs.push(Run { frame: number, previous, last: entry.id }),
            }
        }
    }
    Ok(runs)
}

fn cut_after(runs: &mut Vec<Run>, last: LogIndex) {
    while runs.pop_if(|run| run.previous.index >= last).is_some() {}
    if let Some(run) = runs.last_mut() {
        run.last.index = run.last.index.min(last);
    }
}

/// Returns the runs that continue a log after `start`, up to the first gap.
fn chain(runs: &[Run], start: LogId) -> &[Run] {
    let runs = &runs[runs.partition_point(|run| run.last.index <= start.index)..];
    let follows = |run: &Run| {
        run.previous == start || (run.previous.index < start.index && run.last.term == start.term)
    };
    match runs.first() {
        Some(first) if follows(first) => {
            &runs[..1 + runs.windows(2).take_while(|pair| pair[1].previous == pair[0].last).count()]
        }
        _ => &[],
    }
}
