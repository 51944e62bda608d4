//! Data with correct checksums and an unknown format is reported as that, and stays unchanged.

use std::path::{Path, PathBuf};

use example_app::store::Store;
use raft_actor::{BatchStateMachine, LogIndex, Sessions, backup::BackupReader, state_machine::Records};
use raft_storage_file::{
    disk::Disk,
    internal::{
        inspect::{Verdict, inspect},
        repair::{repair, set_aside, skip_command},
    },
    simulated_disk::SimulatedDisk,
};

use super::{
    checksum,
    encodings::released_database,
    fixture,
    machines::{disk_with, shared, simulate},
};

const BLOCK: usize = 4096;

/// Stores the checksum of `before` and `bytes[8..]` at offset 4.
fn sign(before: &[u8], bytes: &mut [u8]) {
    let checksum = checksum(&[before, &bytes[8..]].concat());
    bytes[4..8].copy_from_slice(&checksum.to_le_bytes());
}

fn set_in_meta(bytes: &mut [u8], at: usize) {
    for copy in bytes.chunks_mut(BLOCK) {
        (copy[at], copy[100]) = (9, 1);
        sign(&[], &mut copy[..64]);
    }
}

fn set_in_segment(bytes: &mut [u8], at: usize) {
    bytes[at] = 9;
    sign(&[], &mut bytes[..BLOCK]);
}

/// Changes a byte of the frame at `offset`, which has at most one entry, and corrects all checksums.
fn set_in_frame(segment: &mut [u8], offset: usize, at: usize) {
    let position = [&segment[32..40], &(offset as u64).to_le_bytes()].concat();
    let frame = &mut segment[offset..];
    frame[at] = 9;
    if frame[40] == 1 {
        let entry = [&frame[24..32], &frame[136..145], &frame[152..][..usize::from(frame[128])]].concat();
        frame[132..136].copy_from_slice(&checksum(&entry).to_le_bytes());
        let descriptors = checksum(&frame[128..152]);
        frame[44..48].copy_from_slice(&descriptors.to_le_bytes());
    }
    sign(&position, &mut frame[..128]);
}

/// Also appends a field to the header.
fn set_snapshot_version(bytes: &mut [u8], major: u8, minor: u8) {
    (bytes[4], bytes[6], bytes[12]) = (major, minor, bytes[12] + 1);
    let checksum = checksum(&[&bytes[..16], &bytes[20..][..usize::from(bytes[12])]].concat());
    bytes[16..20].copy_from_slice(&checksum.to_le_bytes());
}

fn released() -> SimulatedDisk {
    disk_with(&fixture("second-store"), &["/data/", "/snapshot-1/"])
}

fn file(disk: &SimulatedDisk, end: &str) -> PathBuf {
    disk.paths().into_iter().find(|path| path.to_str().unwrap().ends_with(end)).unwrap()
}

fn content(disk: &SimulatedDisk) -> Vec<(Option<Vec<u8>>, PathBuf)> {
    disk.paths().into_iter().map(|path| (disk.bytes(&path), path)).collect()
}

#[track_caller]
fn check_message(error: impl ToString) {
    let message = error.to_string();
    assert!(message.contains("format") && message.contains("version"), "{message}");
    assert!(!["corrupt", "damaged", "raft-storage"].iter().any(|word| message.contains(word)), "{message}");
}

#[test]
fn nodes_and_tools_refuse_files_of_an_unknown_format() {
    type Change = fn(&mut Vec<u8>);
    let cases: [(&str, Change); 12] = [
        ("META", |bytes| set_in_meta(bytes, 8)),
        ("META", |bytes| (bytes[8], bytes[BLOCK + 8]) = (9, 9)),
        ("HARDSTATE", |bytes| {
            bytes[32] |= 4;
            sign(&[0], &mut bytes[..64]);
        }),
        ("2.seg", |bytes| set_in_segment(bytes, 8)),
        // The version and the kind of a frame, the version of a seal, the kind of an entry, and a membership.
        ("2.seg", |bytes| set_in_frame(bytes, BLOCK, 58)),
        ("2.seg", |bytes| set_in_frame(bytes, BLOCK, 56)),
        ("1.seg", |bytes| set_in_frame(bytes, 31 * BLOCK, 58)),
        ("1.seg", |bytes| set_in_frame(bytes, BLOCK, 144)),
        ("1.seg", |bytes| set_in_frame(bytes, BLOCK, 152)),
        (".snap", |bytes| set_snapshot_version(bytes, 9, 0)),
        (".snap", |bytes| set_snapshot_version(bytes, 0, 0)),
        (".snap", |bytes| set_snapshot_version(bytes, 1, 0)),
    ];
    for (number, (name, change)) in cases.into_iter().enumerate() {
        let (disk, folder) = (released(), Path::new("/node"));
        disk.damage(&file(&disk, name), change);
        let leftover = if name == ".snap" { "snapshots/write-1.part" } else { "raft/log/spare-77" };
        disk.paths()
            .iter()
            .filter(|it| it.to_str().unwrap().contains("spare"))
            .for_each(|it| disk.remove(it).unwrap());
        disk.create(&folder.join(leftover)).unwrap();
        let before = content(&disk);
        simulate(1, async |machines| {
            check_message(machines.start(1, &disk, Sessions::<Store>::default()).await.err().unwrap());
        });
        check_message(skip_command(&shared(&disk), folder, LogIndex(15), true).unwrap_err());
        // The first round has damage in addition. The second flip removes it.
        for _ in 0..2 {
            disk.flip_bit(&file(&disk, "1.seg"), 3 * BLOCK as u64, 0);
            let verdict = inspect(&shared(&disk), folder).unwrap().verdict();
            assert!(matches!(verdict, Verdict::Unknown { .. }), "case {number}: {verdict:?}");
            check_message(repair(&shared(&disk), folder, true).unwrap_err());
            check_message(set_aside(&shared(&disk), folder, true).unwrap_err());
        }
        assert!(content(&disk) == before, "case {number}");
    }
}

#[test]
fn what_a_later_minor_version_adds_is_ignored() {
    let disk = released();
    disk.damage(&file(&disk, "META"), |bytes| set_in_meta(bytes, 10));
    disk.damage(&file(&disk, "1.seg"), |bytes| set_in_segment(bytes, 10));
    disk.damage(&file(&disk, ".snap"), |bytes| set_snapshot_version(bytes, 1, 9));
    let [later, known] = [disk, released()].map(|disk| {
        simulate(1, async |machines| {
            let node = machines.start(1, &disk, Sessions::<Store>::default()).await.unwrap();
            let summary = node.read(|state| state.machine().summary()).await.unwrap();
            // The second release can still open the directory.
            assert_eq!(disk.bytes(&file(&disk, "META")).unwrap()[8], 1);
            summary
        })
    });
    assert_eq!(later, known);
}

#[test]
fn a_backup_a_session_table_and_a_store_of_an_unknown_format_are_refused() {
    let (mut backup, mut state) = (fixture("second-store").remove("/backup").unwrap(), Vec::new());
    std::io::copy(&mut BackupReader::new(&backup[..]).unwrap(), &mut state).unwrap();
    set_snapshot_version(&mut backup, 2, 0);
    check_message(BackupReader::new(&backup[..]).err().unwrap());
    // Appends a field to the session table, to the header of the store, and to its first key.
    let mut start = 0;
    for _ in 0..3 {
        let length = u64::from_le_bytes(*state[start..].first_chunk().unwrap());
        let mut later = state.clone();
        later[start..start + 8].copy_from_slice(&(length + 1).to_le_bytes());
        start += 8 + length as usize;
        later.insert(start, 1);
        check_message(Sessions::<Store>::default().restore(&Records::new(), &mut &later[..]).unwrap_err());
    }
}

#[test]
fn records_of_an_unknown_format_are_refused() {
    let files = fixture("second-database");
    // The position, and the first session.
    for record in 0..2 {
        let (mut database, _) = released_database(&files);
        database.1.values_mut().nth(record).unwrap().push(1);
        simulate(1, async |machines| {
            let disk = disk_with(&files, &["/1/"]);
            check_message(machines.start(1, &disk, Sessions::new(database)).await.err().unwrap());
        });
    }
}
