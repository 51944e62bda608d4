//! A copy that was made in two passes has all current files, and old segments that the node has deleted
//! since.

use std::{path::Path, sync::Arc};

use raft_actor::types::{LogId, LogIndex, Term};
use raft_storage_file::{
    disk::Disk,
    internal::{
        inspect::{Verdict, inspect},
        repair::repair,
    },
    simulated_disk::{SimulatedDisk, Unflushed},
};

use crate::support::{BLOCK, FOLDER, Model, Step, add_missing_files, append, command, open, segments, vote};

/// Returns a closed log, its content, and a copy of it after each write.
fn history() -> (SimulatedDisk, Model, Vec<SimulatedDisk>) {
    let (disk, mut model, mut copies) = (SimulatedDisk::new(), Model::default(), Vec::new());
    let (mut log, _) = open(&disk).unwrap();
    for index in 1..=20 {
        model.write(&mut log, &[vote(1, 1), append(vec![command(index, 1, 5000)])]);
        copies.push(disk.crash(Unflushed::Kept));
    }
    model.run(&mut log, Step::Purge(LogId::new(Term(1), LogIndex(13))));
    drop(log);
    (disk, model, copies)
}

#[test]
fn a_log_opens_beside_old_segments_and_removes_them() {
    let (disk, model, copies) = history();
    for (number, early) in copies.iter().enumerate() {
        let copy = disk.crash(Unflushed::Kept);
        add_missing_files(early, &copy);
        let verdict =
            inspect(&(Arc::new(copy.clone()) as Arc<dyn Disk>), Path::new(FOLDER)).unwrap().verdict();
        assert_eq!(verdict, Verdict::Valid, "copy {number}");
        assert_eq!(Model::open(&copy).unwrap(), model, "copy {number}");
        // The later copies have complete segments that continue each other, as after a crash in a purge.
        assert_eq!(segments(&copy), segments(&disk), "copy {number}");
    }
}

#[test]
fn a_repair_keeps_the_log_and_not_the_old_segments() {
    let (disk, model, copies) = history();
    for (number, early) in copies.iter().enumerate() {
        let copy = disk.crash(Unflushed::Kept);
        add_missing_files(early, &copy);
        copy.flip_bit(&segments(&disk)[2], 3 * BLOCK as u64, 0);
        assert!(Model::open(&copy).is_err());
        repair(&(Arc::new(copy.clone()) as Arc<dyn Disk>), Path::new(FOLDER), true).unwrap();
        let found = Model::open(&copy).unwrap();
        assert_eq!((found.purged, &found.entries[..]), (model.purged, &model.entries[..6]), "copy {number}");
    }
}

#[test]
fn an_old_copy_of_a_segment_that_is_still_needed_is_damage() {
    let (disk, _, copies) = history();
    let (first, copy) = (&segments(&disk)[0], disk.crash(Unflushed::Kept));
    copy.remove(first).unwrap();
    add_missing_files(&copies[12], &copy);
    let before = segments(&copy);
    let error = Model::open(&copy).unwrap_err().to_string();
    assert!(error.contains(first.to_str().unwrap()) && segments(&copy) == before, "{error}");
}

#[test]
fn a_newer_segment_with_a_lower_id_is_not_a_leftover() {
    // The seed gives both logs the same incarnation.
    let ((stale, _, _), disk) = (history(), SimulatedDisk::new());
    let ((mut log, _), mut model) = (open(&disk).unwrap(), Model::default());
    (1..=60).for_each(|term| model.write(&mut log, &[vote(term, 1)]));
    model.write(&mut log, &[append(vec![command(1, 60, 10)])]);
    drop(log);
    add_missing_files(&stale, &disk);
    let before = segments(&disk);
    let error = Model::open(&disk).unwrap_err().to_string();
    assert!(error.contains("mixes two logs") && segments(&disk) == before, "{error}");
}
