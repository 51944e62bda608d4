//! Damages files: sectors are zeroed, overwritten or unreadable, or have a wrong bit. Other tests remove, cut
//! or swap files.
//!
//! In each case, the log must either open with exactly its original content, or refuse to open. The error
//! must name the file, the offset and what to do. The log must never open with less data.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use raft_actor::{
    storage::{LogStorage, StorageError},
    types::{LogId, LogIndex, Term},
};
use raft_actor_testkit::seeds;
use raft_storage_file::{
    disk::Disk,
    internal::inspect::{Verdict, inspect},
    simulated_disk::{SimulatedDisk, Unflushed},
};

use crate::support::{
    BLOCK, FOLDER, Model, Step, append, block_on, command, end_of_frames, open, replace, segments,
    some_below, vote,
};

const SECTOR: usize = 512;

/// Creates a log with several segments, a truncation and a purge. If `closed`, the log was closed cleanly, so
/// a mark proves where it ends.
fn example(closed: bool) -> (SimulatedDisk, Model) {
    let disk = SimulatedDisk::new();
    let (mut log, _) = open(&disk).unwrap();
    let mut model = Model::default();
    model.write(&mut log, &[vote(1, 1)]);
    for first in [1, 3, 5, 7, 9] {
        model.write(&mut log, &[append(vec![command(first, 1, 3000), command(first + 1, 1, 700)])]);
    }
    model.write(&mut log, &[vote(2, 3), append(vec![command(11, 2, 6000)])]);
    model.write(&mut log, &[replace(10, vec![command(10, 2, 100), command(11, 2, 100)])]);
    for index in 12..=17 {
        model.write(&mut log, &[append(vec![command(index, 2, 4500)])]);
    }
    model.run(&mut log, Step::Purge(LogId::new(Term(1), LogIndex(3))));
    model.write(&mut log, &[append(vec![command(18, 2, 2000)])]);
    let crashed = disk.crash(Unflushed::Kept);
    drop(log);
    (if closed { disk.crash(Unflushed::Kept) } else { crashed }, model)
}

/// Opens a damaged copy. Returns whether data is missing without an error. `inspect` must reach the same
/// result without a write.
fn is_silent_loss(disk: &SimulatedDisk, model: &Model, damaged: &Path, what: &str) -> bool {
    let (shared, calls) = (Arc::new(disk.clone()) as Arc<dyn Disk>, disk.calls());
    let verdict = inspect(&shared, Path::new(FOLDER)).unwrap().verdict();
    assert_eq!(disk.calls(), calls, "{what}: `inspect` does not write to the disk");
    match Model::open(disk) {
        Ok(found) if found == *model => {
            assert!(matches!(verdict, Verdict::Valid | Verdict::Torn { .. }), "{what}: {verdict:?}");
            false
        }
        Ok(_) => {
            assert!(matches!(verdict, Verdict::Torn { .. }), "{what}: {verdict:?}");
            true
        }
        Err(error) => {
            let text = error.to_string();
            let StorageError::Corrupt { path, offset, detail } = error else { panic!("{what}: {text}") };
            assert!(path == damaged && text.contains("raft-storage repair"), "{what}: {text}");
            assert_eq!(verdict, Verdict::Damaged { file: path, offset, detail }, "{what}");
            false
        }
    }
}

/// Damages sectors of all files, one at a time and in four ways. Returns the damages that the log has not
/// noticed: the file, the sector, and the kind of damage.
fn silent_losses(disk: &SimulatedDisk, model: &Model) -> Vec<(PathBuf, usize, &'static str)> {
    let sectors_of = |path: PathBuf| {
        let sectors = disk.bytes(&path).unwrap().len() / SECTOR;
        (0..sectors).map(move |sector| (path.clone(), sector))
    };
    let sectors: Vec<(PathBuf, usize)> = disk.paths().into_iter().flat_map(sectors_of).collect();
    let mut random = fastrand::Rng::with_seed(1);
    let mut losses = Vec::new();
    for (shift, kind) in ["zeroed", "overwritten", "one wrong bit", "unreadable"].into_iter().enumerate() {
        for number in some_below(sectors.len() as u64) {
            // Each kind damages other sectors.
            let (path, sector) = &sectors[(number as usize + 2 * shift) % sectors.len()];
            let copy = disk.crash(Unflushed::Kept);
            copy.damage(path, |bytes| {
                let bytes = &mut bytes[sector * SECTOR..][..SECTOR];
                match kind {
                    "zeroed" => bytes.fill(0),
                    "overwritten" => random.fill(bytes),
                    "one wrong bit" => bytes[random.usize(..SECTOR)] ^= 1 << random.u32(..8),
                    _ => {}
                }
            });
            if kind == "unreadable" {
                copy.lose_sector(path, (sector * SECTOR) as u64);
            }
            let what = format!("{} sector {sector} {kind}", path.display());
            if is_silent_loss(&copy, model, path, &what) {
                losses.push((path.clone(), *sector, kind));
            }
        }
    }
    losses
}

#[test]
fn no_damage_to_a_closed_log_is_a_silent_loss() {
    let (disk, model) = example(true);
    assert_eq!(silent_losses(&disk, &model), []);
}

/// The log writes its mark a few milliseconds after the last acknowledgement. Until then, it cannot
/// distinguish a zeroed sector of the last frame from a sector that was never written. It must detect all
/// other damage even then.
#[test]
fn before_the_mark_only_a_zeroed_sector_looks_like_an_incomplete_write() {
    let (disk, model) = example(false);
    let last = segments(&disk).pop().unwrap();
    let end = end_of_frames(&disk.bytes(&last).unwrap());
    for (path, sector, kind) in silent_losses(&disk, &model) {
        assert_eq!((&path, kind), (&last, "zeroed"));
        assert!((end - BLOCK..end).contains(&(sector * SECTOR)), "sector {sector} is in the last frame");
    }
    let copy = disk.crash(Unflushed::Kept);
    copy.damage(&last, |bytes| bytes[end - SECTOR..end].fill(0));
    assert!(is_silent_loss(&copy, &model, &last, "the last sector zeroed"));
}

#[test]
fn no_wrong_bit_in_a_header_is_a_silent_loss() {
    let (disk, model) = example(true);
    let headers_of = |path: PathBuf| {
        let bytes = disk.bytes(&path).unwrap();
        let is_used = move |offset: &usize| bytes[*offset..].iter().take(128).any(|byte| *byte != 0);
        let blocks = (0..disk.bytes(&path).unwrap().len()).step_by(BLOCK);
        blocks.filter(is_used).map(|block| (path.clone(), block)).collect::<Vec<_>>()
    };
    let headers: Vec<(PathBuf, usize)> = disk.paths().into_iter().flat_map(headers_of).collect();
    let tested = seeds(300).min(headers.len() as u64 * 128);
    for number in 0..tested {
        let byte = number * headers.len() as u64 * 128 / tested;
        let (path, block) = &headers[byte as usize / 128];
        let offset = *block as u64 + byte % 128;
        let copy = disk.crash(Unflushed::Kept);
        copy.flip_bit(path, offset, number as u32);
        match Model::open(&copy) {
            Ok(found) => assert_eq!(found, model, "{path:?}, byte {offset}"),
            Err(StorageError::Corrupt { path: named, .. }) => assert_eq!(named, *path, "byte {offset}"),
            Err(other) => panic!("{path:?}, byte {offset}: {other}"),
        }
    }
}

fn error_of(disk: &SimulatedDisk) -> String {
    match open(disk) {
        Ok((_, state)) => panic!("the log has opened, with entries up to {}", state.last()),
        Err(error) => error.to_string(),
    }
}

#[test]
fn a_missing_segment_is_named() {
    let (disk, _) = example(true);
    let all = segments(&disk);
    assert!(all.len() >= 4, "{all:?}");
    for missing in &all {
        let copy = disk.crash(Unflushed::Kept);
        Disk::remove(&copy, missing).unwrap();
        let error = error_of(&copy);
        let id = missing.to_str().unwrap().split_once('-').unwrap().1;
        assert!(error.contains(id) && error.contains("missing"), "{missing:?}: {error}");
    }
}

#[test]
fn a_segment_of_the_wrong_size_is_rejected() {
    let (disk, _) = example(true);
    for path in segments(&disk) {
        for size in [0, 4096, 12_288, 20_000, 1 << 20] {
            let copy = disk.crash(Unflushed::Kept);
            copy.damage(&path, |bytes| bytes.resize(size, 0));
            let error = error_of(&copy);
            assert!(error.contains(path.to_str().unwrap()) && error.contains(" bytes"), "{error}");
        }
    }
}

#[test]
fn a_segment_with_the_name_of_another_one_is_rejected() {
    let (disk, _) = example(true);
    let all = segments(&disk);
    for (one, other) in all.iter().zip(&all[1..]) {
        let copy = disk.crash(Unflushed::Kept);
        let bytes = disk.bytes(other).unwrap();
        copy.damage(one, |content| *content = bytes);
        let error = error_of(&copy);
        assert!(error.contains("its header says that it is segment"), "{error}");
    }
}

#[test]
fn an_older_copy_of_a_file_is_rejected_or_has_the_same_content() {
    let (older, _) = example(true);
    let (disk, mut model) = example(true);
    let (mut log, _) = open(&disk).unwrap();
    model.write(&mut log, &[vote(5, 2), append(vec![command(19, 5, 300)])]);
    drop(log);
    let mut rejected = Vec::new();
    for path in disk.paths() {
        let copy = disk.crash(Unflushed::Kept);
        let bytes = older.bytes(&path).unwrap();
        copy.damage(&path, |content| *content = bytes);
        match Model::open(&copy) {
            Ok(found) => assert_eq!(found, model, "{path:?}"),
            Err(_) => rejected.push(path),
        }
    }
    assert_eq!(rejected, [Path::new(FOLDER).join("HARDSTATE"), segments(&disk).pop().unwrap()]);
}

#[test]
fn an_older_vote_of_the_same_term_is_rejected() {
    let (disk, _) = example(true);
    let path = Path::new(FOLDER).join("HARDSTATE");
    let before = disk.bytes(&path).unwrap();
    let (mut log, _) = open(&disk).unwrap();
    block_on(log.write(&[vote(2, 5)])).unwrap();
    drop(log);
    disk.damage(&path, |bytes| *bytes = before);
    assert!(error_of(&disk).contains("an older copy of this file was restored"));
}

#[test]
fn a_lost_hard_state_or_meta_is_rejected() {
    let (disk, _) = example(true);
    for name in ["HARDSTATE", "META"] {
        let copy = disk.crash(Unflushed::Kept);
        Disk::remove(&copy, &Path::new(FOLDER).join(name)).unwrap();
        assert!(error_of(&copy).contains(name));
    }
    disk.damage(&Path::new(FOLDER).join("HARDSTATE"), |bytes| {
        bytes[0] ^= 1;
        bytes[64 << 10] ^= 1;
    });
    assert!(error_of(&disk).contains("both copies of a record of term and vote"));
}

#[test]
fn a_damaged_copy_of_hard_state_or_meta_is_restored_from_the_other_one() {
    let (disk, model) = example(true);
    for (name, copies) in [("HARDSTATE", &[0, 64 << 10, 128 << 10, 192 << 10][..]), ("META", &[0, 4096])] {
        let path = Path::new(FOLDER).join(name);
        for offset in copies {
            let damaged = disk.crash(Unflushed::Kept);
            damaged.damage(&path, |bytes| bytes[*offset..offset + 64].fill(0xff));
            assert_eq!(Model::open(&damaged).unwrap(), model);
            assert_eq!(damaged.bytes(&path), disk.bytes(&path));
        }
    }
}

#[test]
fn a_term_below_the_last_entry_is_rejected() {
    let (disk, _) = example(true);
    disk.damage(&Path::new(FOLDER).join("HARDSTATE"), |bytes| {
        for (slot, number) in [0, 64 << 10, 128 << 10, 192 << 10].into_iter().zip(0..) {
            let record = &mut bytes[slot..slot + 64];
            record[16..24].copy_from_slice(&1_u64.to_le_bytes());
            let crc = crc32c::crc32c_append(crc32c::crc32c(&[number]), &record[8..]);
            record[4..8].copy_from_slice(&crc.to_le_bytes());
        }
    });
    assert!(error_of(&disk).contains("the term is 1, but the last entry of the log is 18@2"));
}

#[test]
fn a_read_detects_damage_in_an_open_log() {
    let (disk, _) = example(true);
    let (mut log, _) = open(&disk).unwrap();
    let path = segments(&disk).into_iter().nth_back(1).unwrap();
    disk.damage(&path, |bytes| bytes[4096 + 1000] ^= 4);
    let errors: Vec<StorageError> =
        (4..=18).filter_map(|index| block_on(log.read(LogIndex(index), LogIndex(index), 0)).err()).collect();
    let error = errors[0].to_string();
    assert!(error.contains(path.to_str().unwrap()) && error.contains("at offset 4096"), "{error}");
    assert!(errors.iter().all(|error| matches!(error, StorageError::Corrupt { .. })), "{errors:?}");
    assert!(log.scrubber().unwrap().check(0).unwrap().damage.unwrap().contains(path.to_str().unwrap()));
}

#[test]
fn a_frame_from_another_position_or_segment_is_rejected() {
    let (disk, _) = example(true);
    let all = segments(&disk);
    let last = &all[all.len() - 1];
    for (from, offset) in [(&all[0], 4096), (last, 4096), (last, 0)] {
        let frame = disk.bytes(from).unwrap()[offset..offset + BLOCK].to_vec();
        let copy = disk.crash(Unflushed::Kept);
        copy.damage(last, |bytes| {
            let end = end_of_frames(bytes);
            bytes[end..end + BLOCK].copy_from_slice(&frame);
        });
        let error = error_of(&copy);
        assert!(error.contains("may have been acknowledged"), "{error}");
    }
}

#[test]
fn a_wrong_bit_in_the_last_frame_is_rejected_even_before_the_mark() {
    let (disk, _) = example(false);
    let last = segments(&disk).pop().unwrap();
    let end = end_of_frames(&disk.bytes(&last).unwrap());
    for offset in (end - BLOCK..end).step_by(97) {
        let copy = disk.crash(Unflushed::Kept);
        copy.damage(&last, |bytes| bytes[offset] ^= 8);
        assert!(error_of(&copy).contains(last.to_str().unwrap()));
    }
}

#[test]
fn a_damaged_seal_is_rejected() {
    let (disk, _) = example(true);
    let mut sealed = segments(&disk);
    sealed.pop();
    for path in sealed {
        let seal = disk.bytes(&path).unwrap().len() - BLOCK;
        for is_zeroed in [false, true] {
            let copy = disk.crash(Unflushed::Kept);
            copy.damage(&path, |bytes| {
                bytes[seal + 104] ^= 1;
                if is_zeroed {
                    bytes[seal..].fill(0);
                }
            });
            let error = error_of(&copy);
            assert!(error.contains("the seal that names segment"), "{error}");
        }
    }
}

#[test]
fn spare_files_are_removed() {
    let (disk, model) = example(true);
    let spare = Path::new(FOLDER).join("log/spare-77");
    Disk::create(&disk, &spare).unwrap().write_at(0, &[7; 9000]).unwrap();
    assert_eq!(Model::open(&disk).unwrap(), model);
    assert!(!disk.paths().contains(&spare));
}
