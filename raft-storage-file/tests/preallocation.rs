//! The log prepares the file of the next segment in advance, and reuses the files of purged segments.

use std::time::Duration;

use raft_actor::types::{LogId, LogIndex, Term};
use raft_storage_file::{
    FileLog, Options,
    simulated_disk::{SimulatedDisk, Unflushed},
};

use crate::support::{Model, Step, append, command, open, open_with, options, segments, vote};

fn bytes_of_all_files(disk: &SimulatedDisk) -> u64 {
    disk.paths().iter().map(|path| disk.bytes(path).unwrap().len() as u64).sum()
}

/// Writes entries of 3,000 bytes, and purges old ones, so that the files of segments are reused.
fn write_and_purge(disk: &SimulatedDisk, log: &mut FileLog, entries: u64, mut after_each: impl FnMut(u64)) {
    let mut model = Model::default();
    for index in 1..=entries {
        model.write(log, &[vote(1, 1), append(vec![command(index, 1, 3000)])]);
        if index % 4 == 0 {
            model.run(log, Step::Purge(LogId::new(Term(1), LogIndex(index - 3))));
        }
        after_each(index);
    }
    for unflushed in [Unflushed::Kept, Unflushed::Dropped, Unflushed::Torn(7)] {
        assert_eq!(Model::open(&disk.crash(unflushed)).unwrap(), model, "{unflushed:?}");
    }
    assert!(disk.paths().len() < 9, "{:?}", disk.paths());
}

#[test]
fn a_log_that_is_purged_regularly_needs_no_new_space() {
    let disk = SimulatedDisk::new();
    let (mut log, _) = open(&disk).unwrap();
    let mut peak = 0;
    write_and_purge(&disk, &mut log, 150, |index| {
        peak = peak.max(bytes_of_all_files(&disk));
        if index == 40 {
            disk.set_bytes_max(Some(peak));
        }
    });
}

#[test]
fn files_that_are_prepared_in_the_background_contain_what_is_written_to_them() {
    let disk = SimulatedDisk::new();
    let (mut log, _) = open_with(&disk, options().with_preallocate_in_background(true)).unwrap();
    write_and_purge(&disk, &mut log, 150, |_| {});
}

#[test]
fn if_there_is_no_space_for_the_next_file_the_log_uses_the_current_one_to_its_end() {
    const SEGMENT: u64 = 1 << 20;
    let disk = SimulatedDisk::new();
    let options = options().with_preallocate_in_background(true).with_segment_bytes(SEGMENT);
    let (mut log, _) = open_with(&disk, options).unwrap();
    // There is no space to prepare the next file in advance. Later there is space for one file, but not for
    // two.
    disk.set_bytes_max(Some(bytes_of_all_files(&disk)));
    let mut model = Model::default();
    for index in 1..=300 {
        if index == 100 {
            std::thread::sleep(Duration::from_millis(50));
            disk.set_bytes_max(Some(bytes_of_all_files(&disk) + SEGMENT + 10_000));
        }
        model.write(&mut log, &[vote(1, 1), append(vec![command(index, 1, 3000)])]);
    }
    // The first segment takes about 240 entries, and each later one an eighth of the free space.
    assert_eq!(segments(&disk).len(), 3);
}

/// Fills half of the first segment with frames of this size, and waits up to `wait_ms`. Returns whether the
/// log has prepared a file for the next segment.
fn prepares_next_file(frame_bytes: usize, wait_ms: u32) -> bool {
    let disk = SimulatedDisk::new();
    let (mut log, _) = open_with(&disk, Options::default()).unwrap();
    let mut model = Model::default();
    for index in 1..=(512 << 10) / frame_bytes as u64 {
        model.write(&mut log, &[vote(1, 1), append(vec![command(index, 1, frame_bytes)])]);
    }
    (0..wait_ms).any(|_| {
        std::thread::sleep(Duration::from_millis(1));
        disk.paths().iter().any(|path| path.to_string_lossy().contains("spare"))
    })
}

#[test]
fn the_next_file_is_prepared_for_small_frames_but_not_for_large_ones() {
    assert!(prepares_next_file(3 << 10, 60_000));
    // This is so large that the small frame of an idle log makes no difference.
    assert!(!prepares_next_file(512 << 10, 200));
}

#[test]
fn a_file_without_zeros_is_left_when_a_better_one_is_ready() {
    let disk = SimulatedDisk::new();
    // On a busy machine, marks would lower the average size of a frame.
    let options = Options::default().with_idle_mark_after(Duration::from_secs(3600));
    let (mut log, _) = open_with(&disk, options).unwrap();
    let mut model = Model::default();
    // The first segment has 1 MiB, the second 4 MiB. Large frames prepare no file, so the second segment has
    // no zeros.
    for index in 1..=5 {
        model.write(&mut log, &[vote(1, 1), append(vec![command(index, 1, 256 << 10)])]);
    }
    assert_eq!(segments(&disk).len(), 2);
    for index in 6.. {
        assert!(index < 500, "the third segment starts before the second one is half full");
        model.write(&mut log, &[append(vec![command(index, 1, 3000)])]);
        if segments(&disk).len() > 2 {
            break;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    for unflushed in [Unflushed::Kept, Unflushed::Dropped, Unflushed::Torn(3)] {
        assert_eq!(Model::open(&disk.crash(unflushed)).unwrap(), model);
    }
}

#[test]
fn zeros_are_written_in_small_pieces_unless_the_segment_is_nearly_full() {
    // Only a small average frame starts the zeros, and the last frame brings the average down.
    let writes_of_zeros = |large_frames| {
        let disk = SimulatedDisk::new();
        let options = Options::default().with_idle_mark_after(Duration::from_secs(3600));
        let (mut log, _) = open_with(&disk, options).unwrap();
        let mut model = Model::default();
        for index in 1..=large_frames {
            model.write(&mut log, &[vote(1, 1), append(vec![command(index, 1, 128 << 10)])]);
        }
        let before = disk.calls();
        model.write(&mut log, &[append(vec![command(large_frames + 1, 1, 1)])]);
        let is_flushed = |_| {
            std::thread::sleep(Duration::from_millis(1));
            disk.calls().syncs == before.syncs + 2
        };
        assert!((0..60_000).any(is_flushed));
        disk.calls().writes - before.writes - 1
    };
    // The first segment has 1 MiB, the second 4 MiB.
    assert_eq!(writes_of_zeros(3), 64);
    assert!(writes_of_zeros(6) <= 16);
}
