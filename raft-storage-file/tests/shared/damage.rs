//! Damage in the shared log is found at the start or by the scrub, and a repair protects every group.

use std::path::{Path, PathBuf};

use raft_actor::{
    storage::{Findings, StorageError},
    types::{HardState, LogIndex, NodeId, Term},
};
use raft_actor_testkit::seeds;
use raft_storage_file::{
    disk::Disk,
    internal::{
        inspect::{Verdict, inspect},
        repair::repair,
    },
    simulated_disk::{SimulatedDisk, Unflushed},
};

use super::{Models, Node, random_step, segments, shared};
use crate::support::{BLOCK, FOLDER, Step, add_missing_files, append, command, replace, some_below, vote};

/// Returns a closed log in which some records were copied, and every state that each group has had.
fn written(seed: u64) -> (SimulatedDisk, Vec<Models>) {
    let (disk, mut random) = (SimulatedDisk::new(), fastrand::Rng::with_seed(seed));
    let mut node = Node::open(&disk, 0..3).unwrap();
    let mut history = Vec::new();
    for number in 0..90 {
        let group = if number < 5 { 0 } else { random.u32(1..3) };
        node.run(group, random_step(&mut random, group, &node.models[&group]));
        history.push(node.models.clone());
    }
    (disk, history)
}

#[test]
fn a_flipped_bit_or_a_missing_file_never_changes_what_a_group_reads() {
    let (disk, history) = written(1);
    let (mut random, mut refused) = (fastrand::Rng::with_seed(1), 0);
    for path in disk.paths() {
        let size = disk.bytes(&path).unwrap().len() as u64;
        let flips = (0..seeds(8).min(size)).map(|_| Some(random.u64(..size)));
        for offset in flips.chain([None]) {
            let copy = disk.crash(Unflushed::Kept);
            match offset {
                Some(offset) => copy.flip_bit(&path, offset, 3),
                None => copy.remove(&path).unwrap(),
            }
            let verdict = inspect(&shared(&copy), FOLDER.as_ref()).unwrap().verdict();
            match Node::open(&copy, 0..3) {
                Ok(node) => {
                    assert!(Some(&node.models) == history.last() && verdict.exit_code() < 2, "{path:?}")
                }
                Err(error) => {
                    assert!(matches!(error, StorageError::Corrupt { .. }), "{path:?}: {error}");
                    assert_eq!(verdict.exit_code(), 2, "{path:?}: {verdict:?}");
                    refused += 1;
                }
            }
        }
    }
    assert!(refused > 20, "{refused}");
}

fn damaged(disk: &SimulatedDisk, path: &Path, block: usize) -> SimulatedDisk {
    let copy = disk.crash(Unflushed::Kept);
    copy.flip_bit(path, (block * BLOCK + 20) as u64, 0);
    copy
}

/// Checks that each group is unchanged, or fenced above all its votes with the start of a log that it once
/// had. Returns the number of fenced groups.
fn check_repaired(disk: &SimulatedDisk, history: &[Models]) -> usize {
    let mut models = Node::open(disk, 0..3).unwrap().models;
    models.retain(|group, found| *found != history.last().unwrap()[group]);
    for (group, found) in &models {
        let (before, HardState { term, fence, voted_for }) =
            (history.last().unwrap()[group].hard_state, found.hard_state);
        assert!(term > before.term && fence >= Some(before.term) && voted_for.is_none(), "{found:?}");
        let had = |models: &Models| {
            let later = models[group].entries.iter().filter(|entry| entry.id.index > found.purged.index);
            later.take(found.entries.len()).eq(&found.entries)
        };
        assert!(history.iter().any(had), "{found:?}");
    }
    models.len()
}

#[test]
fn after_a_repair_each_group_is_whole_or_fenced() {
    let (mut whole, mut fenced) = (0, 0);
    for seed in 0..seeds(3) {
        let ((disk, history), mut random) = (written(seed), fastrand::Rng::with_seed(seed));
        let paths = segments(&disk);
        for _ in 0..30 {
            let copy = disk.crash(Unflushed::Kept);
            for _ in 0..random.u8(1..4) {
                let path = random.choice(&paths).unwrap();
                let offset = random.usize(..disk.bytes(path).unwrap().len() / BLOCK) * BLOCK;
                copy.flip_bit(path, (offset + random.usize(..600)) as u64, 0);
            }
            if Node::open(&copy, 0..3).is_err() {
                let losses = repair(&shared(&copy), FOLDER.as_ref(), true).unwrap().losses;
                assert_eq!(check_repaired(&copy, &history), losses.len());
                (whole, fenced) = (whole + 3 - losses.len(), fenced + losses.len());
            }
        }
    }
    assert!(whole > 20 && fenced > 20, "{whole} whole, {fenced} fenced");
}

/// Damages the record with a command of 2,000 such bytes, repairs the log, and returns its groups.
fn repaired_without(disk: &SimulatedDisk, byte: u8) -> Models {
    let find =
        |path: PathBuf| Some((disk.bytes(&path)?.windows(2000).position(|it| it == [byte; 2000])?, path));
    let (offset, path) = segments(disk).into_iter().find_map(find).unwrap();
    disk.flip_bit(&path, offset as u64 + 5, 0);
    repair(&shared(disk), FOLDER.as_ref(), true).unwrap();
    Node::open(disk, 0..3).unwrap().models
}

#[test]
fn damage_in_a_purged_record_fences_only_a_group_that_wrote_nothing_after_it() {
    let disk = SimulatedDisk::new();
    let mut node = Node::open(&disk, 0..3).unwrap();
    (0..3).for_each(|group| node.push(group, 1, 10));
    node.push(1, 1, 2000);
    (0..4).for_each(|number| node.push(1 + number % 2, 1, 10));
    node.run(1, Step::Purge(node.models[&1].entries[1].id));
    let mut models = std::mem::take(&mut node.models);
    drop(node);
    models.entry(0).and_modify(|idle| idle.hard_state = idle.hard_state.fenced().unwrap());
    assert_eq!(repaired_without(&disk, 2 * 7 + 1), models);
}

#[test]
fn a_repair_never_joins_replaced_entries_with_later_ones() {
    // Term 2 splits the write into two records, of which the first one stays intact.
    for (term, kept) in [(4, 4), (2, 1)] {
        let disk = SimulatedDisk::new();
        let mut node = Node::open(&disk, 0..3).unwrap();
        node.run(1, Step::Write(vec![vote(3, 1), append(vec![command(1, 1, 9), command(2, 3, 9)])]));
        (0..2).for_each(|_| node.push(1, 3, 10));
        let mut history = vec![node.models.clone()];
        let entries = vec![command(2, term, 10), command(3, term, 10), command(4, 4, 2000)];
        node.run(1, Step::Write(vec![vote(4, 1), replace(2, entries)]));
        (0..3).for_each(|group| node.push(group, 4, 10));
        history.push(std::mem::take(&mut node.models));
        drop(node);
        assert_eq!(repaired_without(&disk, 4 * 7 + 4)[&1].entries.len(), kept);
        assert_eq!(check_repaired(&disk, &history), 1);
    }
}

#[test]
fn a_shared_log_opens_beside_old_segments() {
    let disk = SimulatedDisk::new();
    let mut node = Node::open(&disk, 0..3).unwrap();
    (0..3).for_each(|group| node.push(group, 1, 10));
    let early = disk.crash(Unflushed::Kept);
    node.churn(1, 40);
    let copy = disk.crash(Unflushed::Kept);
    add_missing_files(&early, &copy);
    assert_ne!(segments(&copy), segments(&disk));
    assert_eq!(Node::open(&copy, 0..3).unwrap().models, node.models);
}

#[test]
fn the_damaged_meta_of_a_retired_group_does_not_stop_the_others() {
    let disk = SimulatedDisk::new();
    let mut node = Node::open(&disk, 0..2).unwrap();
    let retired = HardState { term: Term(3), voted_for: Some(NodeId(u64::MAX)), fence: Some(Term(3)) };
    let retire =
        Step::Write(vec![raft_actor::entry::LogWrite { hard_state: Some(retired), ..Default::default() }]);
    node.run(1, retire.clone());
    for offset in [20, BLOCK as u64 + 20] {
        disk.flip_bit("/store/group1/raft/META".as_ref(), offset, 0);
    }
    assert!(matches!(node.try_run(1, &retire), Err(StorageError::Corrupt { .. })));
    node.groups.remove(&1);
    let oldest = segments(&disk).remove(0);
    node.churn(0, 60);
    assert!(!segments(&disk).contains(&oldest), "the record of the retired group was copied");
}

#[test]
fn a_repaired_log_keeps_its_incarnations_and_accepts_writes() {
    for seed in 0..seeds(3) {
        let (disk, history) = written(seed);
        let incarnations = Node::open(&disk, 0..3).unwrap().incarnations;
        for path in segments(&disk) {
            let copy = damaged(&disk, &path, 1);
            let files =
                |disk: &SimulatedDisk| Vec::from_iter(disk.paths().iter().map(|path| disk.bytes(path)));
            let (before, planned) = (files(&copy), repair(&shared(&copy), FOLDER.as_ref(), false).unwrap());
            assert!(files(&copy) == before && planned.is_shared_log);
            // Any group's directory names the shared log.
            assert_eq!(repair(&shared(&copy), "/store/group2".as_ref(), true).unwrap().kept, planned.kept);
            assert_eq!(inspect(&shared(&copy), FOLDER.as_ref()).unwrap().verdict(), Verdict::Valid);
            check_repaired(&copy, &history);

            let mut node = Node::open(&copy, 0..3).unwrap();
            assert_eq!(node.incarnations, incarnations);
            node.push(1, 1000, 10);
            node.churn(2, 30);
            assert_eq!(Node::open(&copy.crash(Unflushed::Dropped), 0..3).unwrap().models, node.models);
        }
    }
}

#[test]
fn an_interrupted_repair_never_leaves_a_group_without_its_fence() {
    let (disk, history) = written(2);
    let path = segments(&disk).into_iter().rev().nth(2).unwrap();
    let whole = damaged(&disk, &path, 1);
    repair(&shared(&whole), FOLDER.as_ref(), true).unwrap();
    for stop in some_below(whole.calls().total()) {
        let copy = damaged(&disk, &path, 1);
        copy.fail_after(stop, std::io::ErrorKind::Other);
        drop(repair(&shared(&copy), FOLDER.as_ref(), true));
        let crashed = copy.crash(Unflushed::Torn(stop));
        if Node::open(&crashed, 0..3).is_err() {
            repair(&shared(&crashed), FOLDER.as_ref(), true).unwrap();
        }
        check_repaired(&crashed, &history);
    }
}

#[test]
fn a_repair_keeps_a_group_retired_unless_it_was_recovered() {
    let disk = SimulatedDisk::new();
    let mut node = Node::open(&disk, 0..3).unwrap();
    let retired = HardState { term: Term(3), voted_for: Some(NodeId(u64::MAX)), fence: Some(Term(3)) };
    let retire = raft_actor::entry::LogWrite { hard_state: Some(retired), ..Default::default() };
    (1..3).for_each(|group| node.run(group, Step::Write(vec![retire.clone()])));
    node.push(2, 4, 10);
    drop(node);
    drop(Node::open(&disk, 0..3).unwrap());
    let copy = damaged(&disk, &segments(&disk)[0], 1);
    repair(&shared(&copy), FOLDER.as_ref(), true).unwrap();
    let models = Node::open(&copy, 0..3).unwrap().models;
    assert_eq!([0, 1, 2].map(|group| models[&group].hard_state.is_retired()), [false, true, false]);
}

#[test]
fn a_lost_meta_is_damage_even_after_a_crash_during_the_creation_of_the_group() {
    let disk = SimulatedDisk::new();
    drop(Node::open(&disk, [1]).unwrap());
    disk.remove("/store/group1/raft/SHARED".as_ref()).unwrap();
    Node::open(&disk, [1]).unwrap().push(1, 1, 10);
    disk.remove("/store/group1/raft/META".as_ref()).unwrap();
    assert!(matches!(Node::open(&disk, [1]), Err(StorageError::Corrupt { .. })));
}

/// Returns a node in which group 1 has written an entry that contains `needle`, and the place of that entry.
fn with_needle(disk: &SimulatedDisk) -> (Node, PathBuf, u64) {
    let mut node = Node::open(disk, 0..3).unwrap();
    (0..3).for_each(|group| node.push(group, 1, 10));
    node.push(1, 1, 2000);
    let needle = [(2 * 7 + 1) as u8; 2000];
    (0..9).for_each(|number| node.push(number % 3, 1, 10));
    let find = |path: PathBuf| Some((disk.bytes(&path)?.windows(2000).position(|it| it == needle)?, path));
    let (offset, path) = segments(disk).into_iter().find_map(find).unwrap();
    (node, path, offset as u64)
}

fn scrub(node: &mut Node, group: u32) -> Findings {
    node.log(group).scrubber().unwrap().check(u64::MAX).unwrap()
}

#[test]
fn only_a_group_that_needs_a_damaged_record_has_to_purge() {
    let disk = SimulatedDisk::new();
    let (mut node, path, offset) = with_needle(&disk);
    assert_eq!(scrub(&mut node, 0).damage, None);
    disk.flip_bit(&path, offset + 5, 0);
    for _ in 0..2 {
        let findings = [0, 1, 2].map(|group| scrub(&mut node, group));
        assert!(findings.iter().all(|it| it.damage.as_ref().unwrap().starts_with("group 1 needs")));
        assert_eq!(findings.map(|it| it.purge_through.0), [0, 2, 0]);
    }
    let calls = disk.calls();
    scrub(&mut node, 0);
    assert_eq!(disk.calls().writes, calls.writes, "nothing is copied twice");
    node.run(1, Step::Purge(node.models[&1].entries[1].id));
    assert_eq!((scrub(&mut node, 1).damage, disk.bytes(&path)), (None, None));
    assert_eq!(Node::open(&disk.crash(Unflushed::Dropped), 0..3).unwrap().models, node.models);
}

#[test]
fn damage_that_no_group_needs_is_healed_by_copying() {
    let disk = SimulatedDisk::new();
    let (mut node, path, offset) = with_needle(&disk);
    node.run(1, Step::Purge(node.models[&1].entries[1].id));
    disk.flip_bit(&path, offset + 5, 0);
    let found = scrub(&mut node, 0);
    assert!(found.damage.is_some() && found.purge_through == LogIndex(0), "{found:?}");
    assert_eq!((scrub(&mut node, 0).damage, disk.bytes(&path)), (None, None));
    assert_eq!(Node::open(&disk.crash(Unflushed::Dropped), 0..3).unwrap().models, node.models);
}

#[test]
fn a_copy_never_hides_damage_and_the_other_groups_continue() {
    let disk = SimulatedDisk::new();
    let (mut node, path, offset) = with_needle(&disk);
    disk.flip_bit(&path, offset + 5, 0);
    node.churn(0, 60);
    assert_eq!(node.log(1).scrubber().unwrap().check(0).unwrap().purge_through, LogIndex(2));
    let read = crate::support::block_on(node.log(1).read(LogIndex(1), LogIndex(3), u64::MAX));
    assert!(matches!(read, Err(StorageError::Corrupt { .. })), "{read:?}");
    node.push(2, 1, 10);
    node.run(1, Step::Purge(node.models[&1].entries[1].id));
    assert_eq!((scrub(&mut node, 1).damage, disk.bytes(&path)), (None, None));
    assert_eq!(Node::open(&disk.crash(Unflushed::Dropped), 0..3).unwrap().models, node.models);
}

#[test]
fn a_read_passes_damage_on_to_the_scrub_and_its_group_continues() {
    let disk = SimulatedDisk::new();
    let (mut node, path, offset) = with_needle(&disk);
    disk.flip_bit(&path, offset + 5, 0);
    crate::support::block_on(node.log(1).read(LogIndex(1), LogIndex(3), u64::MAX)).unwrap_err();
    assert_eq!(node.log(1).scrubber().unwrap().check(0).unwrap().purge_through, LogIndex(2));
    node.run(1, Step::Purge(node.models[&1].entries[1].id));
    assert_eq!((scrub(&mut node, 1).damage, disk.bytes(&path)), (None, None));
    assert_eq!(Node::open(&disk.crash(Unflushed::Dropped), 0..3).unwrap().models, node.models);
}

#[test]
fn a_stopped_group_keeps_entries_that_are_readable_again() {
    let disk = SimulatedDisk::new();
    let (mut node, path, offset) = with_needle(&disk);
    node.groups.remove(&1);
    disk.flip_bit(&path, offset + 5, 0);
    for _ in 0..5 {
        assert!(scrub(&mut node, 0).damage.unwrap().starts_with("group 1 needs"));
    }
    disk.flip_bit(&path, offset + 5, 0);
    // Without space, the scrub copies nothing.
    disk.set_bytes_max(Some(0));
    assert!(scrub(&mut node, 0).warning.is_some());
    assert_eq!(Node::open(&disk.crash(Unflushed::Dropped), 0..3).unwrap().models, node.models);
}

#[test]
fn a_round_of_checks_reads_the_log_once_for_all_groups() {
    let disk = SimulatedDisk::new();
    let (mut node, ..) = with_needle(&disk);
    let mut scrubbers = [0, 1, 2].map(|group| node.log(group).scrubber().unwrap());
    scrubbers.iter_mut().for_each(|scrubber| drop(scrubber.check(0)));
    // Three groups allow one block per round, and the log has 16 frames.
    let round =
        |_: &u32| scrubbers.each_mut().map(|it| it.check(1366).unwrap().is_pass_complete).contains(&true);
    let rounds = (1..100).find(round).unwrap();
    assert!((14..=20).contains(&rounds), "{rounds}");
}

#[test]
fn a_repair_that_refuses_one_group_changes_nothing() {
    let (disk, _) = written(1);
    let copy = damaged(&disk, &segments(&disk).pop().unwrap(), 0);
    copy.damage(Path::new("/store/group1/raft/META"), |bytes| bytes.fill(7));
    let files = || Vec::from_iter(copy.paths().into_iter().map(|path| (copy.bytes(&path), path)));
    let before = files();
    let error = repair(&shared(&copy), FOLDER.as_ref(), true).unwrap_err().to_string();
    assert!(error.contains("only set aside") && files() == before, "{error}");
}

#[test]
fn a_repair_never_continues_a_purged_entry_with_entries_of_another_log() {
    let disk = SimulatedDisk::new();
    let mut node = Node::open(&disk, 0..3).unwrap();
    let old = vec![command(1, 1, 9), command(2, 3, 9), command(3, 3, 9), command(4, 3, 9)];
    node.run(1, Step::Write(vec![vote(3, 1), append(old)]));
    let new = vec![command(2, 2, 9), command(3, 4, 9), command(4, 4, 2000)];
    node.run(1, Step::Write(vec![vote(4, 1), replace(2, new)]));
    node.run(1, Step::Purge(node.models[&1].entries[1].id));
    (0..3).for_each(|group| node.push(group, 4, 10));
    drop(node);
    let needle = [4 * 7 + 4_u8; 2000];
    let find = |path: PathBuf| Some((disk.bytes(&path)?.windows(2000).position(|it| it == needle)?, path));
    let (offset, path) = segments(&disk).into_iter().find_map(find).unwrap();
    // Without the header of the frame, all its records are lost.
    let copy = damaged(&disk, &path, offset / BLOCK);
    repair(&shared(&copy), FOLDER.as_ref(), true).unwrap();
    let found = Node::open(&copy, 0..3).unwrap().models[&1].clone();
    assert!(found.entries.iter().all(|entry| entry.id.term == Term(4)), "{found:?}");
}
