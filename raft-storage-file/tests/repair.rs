//! Repairs damaged directories. A repair keeps the entries up to the first lost one, and fences the node if
//! there may be one. If a crash interrupts a repair, the directory can be repaired again.

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::Arc,
};

use raft_actor::{
    entry::{Entry, LogState, SnapshotMeta},
    storage::{LogStorage, SnapshotStorage, StorageError},
    types::{HardState, LogId, LogIndex, NodeId, Term},
};
use raft_actor_testkit::suite::snapshot_storage::describe;
use raft_storage_file::{
    FileLog, FileSnapshots,
    disk::Disk,
    internal::{
        inspect::{Verdict, inspect},
        repair::{Repaired, repair},
    },
    simulated_disk::{SimulatedDisk, Unflushed},
};

use crate::support::{
    self, BLOCK, FOLDER, IDENTITY, Model, Step, append, block_on, command, options, segments, some_below,
    vote, workload,
};

const NODE: &str = "/node";
const LOG: &str = "/node/raft";
const SNAPSHOTS: &str = "/node/snapshots";
const LAST: u64 = 14;

fn open(disk: &SimulatedDisk) -> Result<(Vec<Entry>, LogState), StorageError> {
    let mut log = FileLog::open_on(Arc::new(disk.clone()), LOG, IDENTITY, options())?;
    let state = block_on(log.recover())?;
    let (first, last) = (state.purged().index.next(), state.last().index);
    let entries = if first > last { Vec::new() } else { block_on(log.read(first, last, u64::MAX))?.to_vec() };
    Ok((entries, state))
}

fn snapshots(disk: &SimulatedDisk) -> FileSnapshots {
    FileSnapshots::open_on(Arc::new(disk.clone()), SNAPSHOTS, IDENTITY).unwrap()
}

/// Creates a node's directory with a snapshot at index 2. If `purged`, the log is purged through it.
fn node(purged: bool) -> SimulatedDisk {
    node_with(2, if purged { 2 } else { 0 }, false)
}

/// Creates a node's directory with a snapshot, and entries in several segments. Each entry has a frame of two
/// blocks.
fn node_with(covered: u64, purged: u64, without_state: bool) -> SimulatedDisk {
    let disk = SimulatedDisk::new();
    disk.create_folder(Path::new(NODE)).unwrap();
    let mut log = FileLog::open_on(Arc::new(disk.clone()), LOG, IDENTITY, options()).unwrap();
    block_on(log.recover()).unwrap();
    block_on(log.write(&[vote(1, 3)])).unwrap();
    for index in 1..=LAST {
        block_on(log.write(&[append(vec![command(index, 1, 5001)])])).unwrap();
        if index == purged + 2 {
            block_on(log.purge(LogId::new(Term(1), LogIndex(purged)))).unwrap();
        }
    }
    let kept = snapshots(&disk);
    block_on(kept.recover()).unwrap();
    let snapshot = SnapshotMeta { last: LogId::new(Term(1), LogIndex(covered)), ..describe(9, 2, 0) };
    block_on(
        kept.write(
            SnapshotMeta { without_state, ..snapshot },
            Box::new(|writer| writer.write_all(&[1; 1000])),
        ),
    )
    .unwrap();
    // Copy the disk before the log is closed, so that no mark proves where the log ends.
    let crashed = disk.crash(Unflushed::Kept);
    drop(log);
    crashed
}

fn repair_node(disk: &SimulatedDisk, really: bool) -> Result<Repaired, StorageError> {
    repair(&(Arc::new(disk.clone()) as Arc<dyn Disk>), Path::new(NODE), really)
}

fn verdict(disk: &SimulatedDisk) -> Verdict {
    inspect(&(Arc::new(disk.clone()) as Arc<dyn Disk>), Path::new(NODE)).unwrap().verdict()
}

fn flip(disk: &SimulatedDisk, path: &Path, offset: usize) {
    disk.damage(path, |bytes| bytes[offset] ^= 4);
}

const VOTED: HardState = HardState { term: Term(1), voted_for: Some(NodeId(3)), fence: None };
const FENCED: HardState = HardState { term: Term(2), voted_for: None, fence: Some(Term(1)) };

/// Repairs a damaged directory and opens it. Returns the last index that is left.
fn repair_and_count(disk: &SimulatedDisk, what: &str) -> u64 {
    assert!(matches!(verdict(disk), Verdict::Damaged { .. }), "{what}: {:?}", verdict(disk));
    let done = repair_node(disk, true).unwrap_or_else(|error| panic!("{what}: {error}"));
    let (entries, state) = open(disk).unwrap_or_else(|error| panic!("{what}: {error}"));
    assert_eq!((done.kept, done.hard_state), ((state.purged(), state.last()), state.hard_state), "{what}");
    assert!(!done.put_aside.is_empty() || what.contains("missing"), "{what}: a damaged file is put aside");
    let (purged, last) = (state.purged().index.0, state.last().index.0);
    let expected: Vec<Entry> = (purged + 1..=last).map(|index| command(index, 1, 5001)).collect();
    assert!(entries == expected && purged <= 2, "{what}: {:?}", state.last());
    assert_eq!(state.hard_state, if done.losses.is_empty() { VOTED } else { FENCED }, "{what}");
    assert!(last == LAST || done.losses[0].kept.0 == last.max(2), "{what}: {:?}", done.losses);
    last
}

/// Returns the index of the entry whose frame covers this offset of the segment.
fn entry_at(disk: &SimulatedDisk, segment: usize, offset: usize) -> u64 {
    let capacity = |path: &PathBuf| disk.bytes(path).unwrap().len();
    let frames = |path: &PathBuf| (capacity(path) - 2 * 4096) / 8192;
    let before: usize = segments(disk)[..segment].iter().map(frames).sum();
    (before + (offset.max(4096) - 4096) / 8192 + 1) as u64
}

#[test]
fn a_repair_keeps_all_entries_before_a_damaged_block() {
    let whole = node(false);
    let blocks_of = |(number, path): (usize, PathBuf)| {
        let blocks = whole.bytes(&path).unwrap().len() / BLOCK;
        (0..blocks).map(move |block| (number, path.clone(), block * BLOCK))
    };
    let blocks: Vec<_> = segments(&whole).into_iter().enumerate().flat_map(blocks_of).collect();
    let mut repaired = 0;
    for number in some_below(3 * blocks.len() as u64) {
        let (segment, path, offset) = &blocks[number as usize / 3];
        let disk = whole.crash(Unflushed::Kept);
        match number % 3 {
            0 => flip(&disk, path, offset + 40),
            1 => disk.damage(path, |bytes| bytes[*offset..][..BLOCK].fill(0)),
            _ => disk.lose_sector(path, *offset as u64),
        }
        if !matches!(verdict(&disk), Verdict::Damaged { .. }) {
            // The block was never written, or the damage looks like an incomplete write.
            continue;
        }
        let what = format!("{} at {offset}, damage {}", path.display(), number % 3);
        let kept = repair_and_count(&disk, &what);
        let lost = entry_at(&whole, *segment, *offset).min(LAST + 1);
        assert!(kept + 1 >= lost, "{what}: all entries before {lost} are left, not only {kept}");
        assert_eq!(verdict(&disk), Verdict::Valid, "{what}");
        repaired += 1;
    }
    assert!(repaired > 8, "enough positions need a repair, not only {repaired}");
}

#[test]
fn a_repair_keeps_all_entries_before_a_missing_segment() {
    let whole = node(false);
    let all = segments(&whole);
    assert!(all.len() > 3, "{all:?}");
    for (number, path) in all.iter().enumerate() {
        let disk = whole.crash(Unflushed::Kept);
        disk.remove(path).unwrap();
        let kept = repair_and_count(&disk, &format!("{} missing", path.display()));
        assert_eq!(kept + 1, entry_at(&whole, number, 0), "{}", path.display());
    }
}

#[test]
fn a_segment_of_the_wrong_size_and_missing_segments_are_repaired() {
    let whole = node(false);
    let disk = whole.crash(Unflushed::Kept);
    disk.damage(&segments(&disk)[2], |bytes| bytes.truncate(13_000));
    assert_eq!(repair_and_count(&disk, "cut off"), entry_at(&whole, 2, 0));
    let disk = whole.crash(Unflushed::Kept);
    for path in segments(&disk) {
        disk.remove(&path).unwrap();
    }
    assert_eq!(repair_and_count(&disk, "all missing"), 2, "the log continues after the snapshot");
}

#[test]
fn a_damaged_last_frame_is_removed_and_the_node_is_fenced() {
    let disk = node(false);
    let last = segments(&disk).pop().unwrap();
    let end = disk.bytes(&last).unwrap().iter().rposition(|byte| *byte != 0).unwrap();
    let padding = disk.crash(Unflushed::Kept);
    flip(&disk, &last, end - BLOCK);
    assert_eq!(repair_and_count(&disk, "the last entry"), LAST - 1);
    // The damage could extend over a later frame, so the node is fenced although it keeps every entry.
    flip(&padding, &last, end);
    assert_eq!(repair_and_count(&padding, "the padding"), LAST);
    assert_eq!(open(&padding).unwrap().1.hard_state, FENCED);
}

#[test]
fn damaged_files_are_kept_under_new_names() {
    let disk = node(false);
    let path = &segments(&disk)[1];
    flip(&disk, path, 4096 + 40);
    let before: Vec<Vec<u8>> = segments(&disk).iter().map(|path| disk.bytes(path).unwrap()).collect();
    let mut aside = repair_node(&disk, true).unwrap().put_aside;
    aside.sort();
    let after: Vec<Vec<u8>> = aside.iter().map(|path| disk.bytes(path).unwrap()).collect();
    assert!(after == before, "{aside:?}");
}

#[test]
fn a_dry_run_changes_nothing_and_returns_the_same_result() {
    let disk = node(false);
    flip(&disk, &segments(&disk)[1], 4096 + 40);
    let files = |disk: &SimulatedDisk| -> Vec<_> {
        disk.paths().into_iter().map(|path| (disk.bytes(&path), path)).collect()
    };
    let (before, calls) = (files(&disk), disk.calls());
    let planned = repair_node(&disk, false).unwrap();
    assert_eq!(disk.calls(), calls, "a dry run does not write to the disk");
    assert!(files(&disk) == before);
    assert_eq!(repair_node(&disk, true).unwrap(), planned);
}

#[test]
fn a_purged_log_is_repaired_if_a_snapshot_covers_the_purged_entries() {
    let disk = node(true);
    flip(&disk, &segments(&disk)[2], 4096 + 40);
    let done = repair_node(&disk, true).unwrap();
    let (entries, state) = open(&disk).unwrap();
    assert_eq!((state.purged().index, state.hard_state), (LogIndex(2), FENCED));
    assert_eq!(done.kept, (state.purged(), state.last()));
    assert!(!entries.is_empty() && entries[0].id.index == LogIndex(3));
}

#[test]
fn without_a_damaged_snapshot_a_complete_log_stays_valid() {
    let disk = node(false);
    let snapshot =
        disk.paths().into_iter().find(|path| path.extension().is_some_and(|it| it == "snap")).unwrap();
    flip(&disk, &snapshot, 5000);
    let done = repair_node(&disk, true).unwrap();
    assert_eq!(done.hard_state, VOTED);
    assert_eq!(verdict(&disk), Verdict::Valid);
    assert_eq!(open(&disk).unwrap().1.last().index, LogIndex(LAST), "the log is complete");
    assert_eq!(block_on(snapshots(&disk).recover()).unwrap(), None);
}

#[test]
fn purged_entries_that_are_still_in_the_files_replace_a_damaged_snapshot() {
    let disk = node(true);
    flip(&disk, disk.paths().last().unwrap(), 5000);
    assert_eq!(repair_and_count(&disk, "the snapshot"), LAST);
    let (_, state) = open(&disk).unwrap();
    assert_eq!((state.purged(), state.hard_state), (LogId::ZERO, VOTED));
}

#[test]
fn a_missing_snapshot_or_a_damaged_version_is_repaired_like_other_damage() {
    for offset in [None, Some(4), Some(5)] {
        let disk = node(true);
        let snapshot = disk.paths().pop().unwrap();
        match offset {
            Some(offset) => flip(&disk, &snapshot, offset),
            None => disk.remove(&snapshot).unwrap(),
        }
        assert_eq!(repair_and_count(&disk, &format!("missing, or damaged at {offset:?}")), LAST);
        assert_eq!(verdict(&disk), Verdict::Valid);
    }
}

/// Returns a log of one segment with the entries through `LAST`, all of them applied. A snapshot covers two.
fn applied_in_one_segment() -> SimulatedDisk {
    let disk = SimulatedDisk::new();
    disk.create_folder(Path::new(NODE)).unwrap();
    let snapshot = SnapshotMeta { last: LogId::new(Term(1), LogIndex(2)), ..describe(9, 2, 0) };
    block_on(snapshots(&disk).write(snapshot, Box::new(|writer| writer.write_all(&[1])))).unwrap();
    let options = options().with_segment_bytes(1 << 20);
    let mut log = FileLog::open_on(Arc::new(disk.clone()), LOG, IDENTITY, options).unwrap();
    block_on(log.recover()).unwrap();
    block_on(log.write(&[vote(1, 3)])).unwrap();
    (1..=LAST).for_each(|index| block_on(log.write(&[append(vec![command(index, 1, 5001)])])).unwrap());
    block_on(log.record_applied(LogId::new(Term(1), LogIndex(LAST))));
    assert_eq!(block_on(log.last_applied()).unwrap().index.0, LAST);
    disk.crash(Unflushed::Kept)
}

#[test]
fn an_open_segment_survives_the_loss_of_its_first_blocks() {
    let disk = applied_in_one_segment();
    disk.damage(&segments(&disk)[0], |bytes| bytes[..4 * BLOCK].fill(0));
    assert_eq!(repair_and_count(&disk, "the header and two frames"), LAST);
}

#[test]
fn a_repair_reports_the_loss_of_applied_entries_that_have_left_no_trace_in_the_log() {
    let disk = applied_in_one_segment();
    disk.damage(&segments(&disk)[0], |bytes| bytes[21 * BLOCK..].fill(0));
    flip(&disk, &segments(&disk)[0], BLOCK + 400);
    let done = repair_node(&disk, true).unwrap();
    assert_eq!((done.hard_state, done.losses[0].kept.0, done.losses[0].last_known.0), (FENCED, 10, LAST));
}

#[test]
fn damage_in_data_that_nobody_needs_costs_neither_an_entry_nor_the_vote() {
    // Entry 4 is purged, and the snapshot covers entry 5. Then come a segment's header, and its seal.
    for (segment, offset) in [(0, BLOCK + 40), (0, 3 * BLOCK + 400), (2, 40), (2, 7 * BLOCK + 40)] {
        // The tool finds the snapshot even if the operator names only the log.
        for named in [NODE, LOG] {
            let disk = node_with(5, 4, false);
            flip(&disk, &segments(&disk)[segment], offset);
            let done = repair(&(Arc::new(disk.clone()) as Arc<dyn Disk>), Path::new(named), true).unwrap();
            let (_, state) = open(&disk).unwrap();
            assert_eq!((state.last().index.0, state.hard_state, done.losses), (LAST, VOTED, Vec::new()));
            assert!(state.purged().index.0 <= 5);
        }
    }
}

#[test]
fn a_snapshot_without_state_does_not_make_up_for_lost_entries() {
    let disk = node_with(5, 4, true);
    flip(&disk, &segments(&disk)[0], 3 * BLOCK + 400);
    let done = repair_node(&disk, true).unwrap();
    assert_eq!((done.kept.1.index.0, done.hard_state), (LAST, FENCED));
}

#[test]
fn after_a_repair_a_log_with_truncations_is_whole_or_fenced() {
    let (disk, mut history) = (SimulatedDisk::new(), vec![Model::default()]);
    let (mut log, _) = support::open(&disk).unwrap();
    for step in workload().into_iter().filter(|step| matches!(step, Step::Write(_))) {
        let mut model = history[history.len() - 1].clone();
        model.run(&mut log, step);
        history.push(model);
    }
    drop(log);
    let (last, mut whole) = (&history[history.len() - 1], 0);
    for path in segments(&disk) {
        for offset in (0..disk.bytes(&path).unwrap().len()).step_by(BLOCK).flat_map(|at| [at + 40, at + 400])
        {
            let copy = disk.crash(Unflushed::Kept);
            flip(&copy, &path, offset);
            if Model::open(&copy).is_err() {
                repair(&(Arc::new(copy.clone()) as Arc<dyn Disk>), Path::new(FOLDER), true).unwrap();
                let found = Model::open(&copy).unwrap();
                let is_start = history.iter().any(|model| model.entries.starts_with(&found.entries));
                let is_fenced = Some(found.hard_state) == last.hard_state.fenced();
                assert!(found == *last || (is_start && is_fenced), "{path:?} at {offset}");
                whole += usize::from(found == *last);
            }
        }
    }
    assert!(whole > 10, "{whole}");
}

#[test]
fn a_repair_without_space_changes_nothing() {
    let disk = node(false);
    flip(&disk, &segments(&disk)[3], 4096 + 40);
    let files =
        |disk: &SimulatedDisk| Vec::from_iter(disk.paths().iter().map(|path| disk.bytes(path).unwrap()));
    let before = files(&disk);
    disk.set_bytes_max(Some(before.concat().len() as u64 + 20_000));
    assert!(repair_node(&disk, true).is_err() && files(&disk) == before);
}

#[test]
fn a_log_that_starts_after_a_damaged_snapshot_becomes_empty() {
    let disk = node_with(5, 4, false);
    let snapshot =
        disk.paths().into_iter().find(|path| path.extension().is_some_and(|it| it == "snap")).unwrap();
    flip(&disk, &snapshot, 5000);
    let done = repair_node(&disk, true).unwrap();
    assert_eq!((done.kept, done.hard_state), ((LogId::ZERO, LogId::ZERO), FENCED));
    let (entries, state) = open(&disk).unwrap();
    assert_eq!((entries.len(), state.hard_state), (0, FENCED));
    assert_eq!(block_on(snapshots(&disk).recover()).unwrap(), None);
}

fn reason_not_to_repair(disk: &SimulatedDisk) -> String {
    let before: Vec<_> = disk.paths();
    let reason = repair_node(disk, true).unwrap_err().to_string();
    assert_eq!(disk.paths(), before);
    reason
}

#[test]
fn a_valid_or_locked_directory_or_one_without_a_vote_is_not_repaired() {
    let whole = node(false);
    assert!(reason_not_to_repair(&whole).contains("nothing is damaged"), "{}", reason_not_to_repair(&whole));

    let disk = whole.crash(Unflushed::Kept);
    disk.damage(&Path::new(LOG).join("HARDSTATE"), |bytes| bytes.fill(0));
    assert!(reason_not_to_repair(&disk).contains("only set aside"), "{}", reason_not_to_repair(&disk));
    assert!(reason_not_to_repair(&disk).contains("both copies"), "{}", reason_not_to_repair(&disk));

    let disk = whole.crash(Unflushed::Kept);
    disk.damage(&Path::new(LOG).join("META"), |bytes| bytes.fill(7));
    assert!(reason_not_to_repair(&disk).contains("only set aside"), "{}", reason_not_to_repair(&disk));

    let disk = whole.crash(Unflushed::Kept);
    flip(&disk, &segments(&disk)[0], 4096 + 40);
    let held = disk.lock(&Path::new(LOG).join("LOCK")).unwrap();
    assert!(reason_not_to_repair(&disk).contains("in use"), "{}", reason_not_to_repair(&disk));
    drop(held);
}

#[test]
fn a_directory_with_an_older_vote_is_not_repaired() {
    let disk = node(false);
    let hard_state = Path::new(LOG).join("HARDSTATE");
    let older = SimulatedDisk::new();
    drop(FileLog::open_on(Arc::new(older.clone()), LOG, IDENTITY, options()).unwrap());
    let bytes = older.bytes(&hard_state).unwrap();
    disk.damage(&hard_state, |file| file.copy_from_slice(&bytes));
    flip(&disk, &segments(&disk)[0], 4096 + 40);
    assert!(reason_not_to_repair(&disk).contains("only set aside"), "{}", reason_not_to_repair(&disk));
}

#[test]
fn a_repaired_directory_can_be_repaired_again() {
    let disk = node(false);
    flip(&disk, &segments(&disk)[2], 4096 + 40);
    let first = repair_and_count(&disk, "once");
    flip(&disk, &segments(&disk)[0], 6 * BLOCK);
    let done = repair_node(&disk, true).unwrap();
    assert_eq!(done.hard_state, HardState { term: Term(3), voted_for: None, fence: Some(Term(2)) });
    let (entries, state) = open(&disk).unwrap();
    assert_eq!(state.hard_state, done.hard_state);
    assert!((entries.len() as u64) < first);
}

#[test]
fn a_power_cut_during_a_repair_leaves_no_log_without_a_fence() {
    let whole = node(true);
    flip(&whole, &segments(&whole)[1], 4096 + 40);
    let uncut = whole.crash(Unflushed::Kept);
    let done = repair_node(&uncut, true).unwrap();
    let calls = uncut.calls().total();
    let (mut opened, mut again) = (0, 0);
    // After the last call but one, the log opens already.
    for stop in some_below(calls).chain([calls - 1]) {
        for way in [Unflushed::Kept, Unflushed::Dropped, Unflushed::Torn(stop), Unflushed::Torn(stop + 1000)]
        {
            let what = format!("power cut after call {stop}, {way:?}");
            let disk = whole.crash(Unflushed::Kept);
            disk.fail_after(stop, ErrorKind::Other);
            assert!(repair_node(&disk, true).is_err(), "{what}: the interrupted repair returns an error");
            let disk = disk.crash(way);
            if let Ok((_, state)) = open(&disk.crash(Unflushed::Kept)) {
                assert!(state.hard_state.fence.is_some(), "{what}: the log has a fence");
                assert_eq!(state.last(), done.kept.1, "{what}");
                opened += 1;
                continue;
            }
            let second = repair_node(&disk, true).unwrap_or_else(|error| panic!("{what}: {error}"));
            assert_eq!(second.kept, done.kept, "{what}");
            let (_, state) = open(&disk).unwrap_or_else(|error| panic!("{what}: {error}"));
            assert_eq!(state.hard_state, second.hard_state, "{what}");
            assert!(state.hard_state.fence >= FENCED.fence, "{what}");
            again += 1;
        }
    }
    assert!(opened > 0 && again > 0, "some logs open ({opened}), and others need another repair ({again})");
}

#[test]
fn a_fence_stays_until_a_write_removes_it() {
    let disk = SimulatedDisk::new();
    let mut log = FileLog::open_on(Arc::new(disk.clone()), LOG, IDENTITY, options()).unwrap();
    block_on(log.recover()).unwrap();
    let mut fenced = vote(5, 2);
    fenced.hard_state = fenced.hard_state.and_then(HardState::fenced);
    block_on(log.write(&[fenced.clone()])).unwrap();
    assert_eq!(open(&disk.crash(Unflushed::Dropped)).unwrap().1.hard_state, fenced.hard_state.unwrap());
    block_on(log.write(&[vote(6, 2)])).unwrap();
    assert_eq!(open(&disk.crash(Unflushed::Dropped)).unwrap().1.hard_state, vote(6, 2).hard_state.unwrap());
}

#[test]
fn a_start_keeps_the_segments_that_an_interrupted_repair_has_not_renamed() {
    let disk = node(false);
    flip(&disk, &segments(&disk)[1], 4096 + 40);
    let done = repair_node(&disk, true).unwrap();
    for aside in &done.put_aside {
        disk.rename(aside, &aside.with_extension("")).unwrap();
    }
    let reason = reason_not_to_repair(&disk);
    assert!(reason.contains("/node/raft is fenced") && reason.contains("start the node"), "{reason}");
    assert_eq!(open(&disk).unwrap().1.last(), done.kept.1);
    assert!(done.put_aside.iter().all(|path| disk.bytes(path).is_some()), "{:?}", disk.paths());
}

#[test]
fn a_second_run_reports_the_fence_of_an_interrupted_repair() {
    let disk = node_with(5, 4, false);
    let snapshot = disk.paths().pop().unwrap();
    flip(&disk, &snapshot, 5000);
    let aside = repair_node(&disk, true).unwrap().put_aside.pop().unwrap();
    disk.rename(&aside, &snapshot).unwrap();
    let done = repair_node(&disk, true).unwrap();
    assert_eq!((done.hard_state, done.losses.len()), (FENCED, 1));
}

#[test]
fn a_torn_write_beside_a_damaged_snapshot_needs_no_fence() {
    let disk = node(true);
    let last = segments(&disk).pop().unwrap();
    let end = disk.bytes(&last).unwrap().iter().rposition(|byte| *byte != 0).unwrap();
    disk.damage(&last, |bytes| bytes[end / BLOCK * BLOCK..][..BLOCK].fill(0));
    assert!(matches!(verdict(&disk), Verdict::Torn { .. }), "{:?}", verdict(&disk));
    flip(&disk, disk.paths().last().unwrap(), 5000);
    assert!(repair_node(&disk, true).unwrap().losses.is_empty());
    let (_, state) = open(&disk).unwrap();
    assert_eq!((state.purged(), state.last().index.0, state.hard_state), (LogId::ZERO, LAST - 1, VOTED));
}
