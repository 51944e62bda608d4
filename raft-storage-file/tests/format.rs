//! Checks the file format byte by byte. This version must write exactly the committed directory, and must be
//! able to read it. A new format version needs a new file, which `UPDATE=1 cargo test -p raft-storage-file`
//! creates. It never overwrites an existing one.

use std::{fmt::Write as _, path::Path};

use bytes::Bytes;
use raft_actor::{
    entry::{Entry, LogWrite, Payload},
    membership::Membership,
    storage::{LogStorage, StorageError},
    types::{HardState, LogId, LogIndex, NodeId, Term},
};
use raft_storage_file::{
    disk::Disk,
    simulated_disk::{SimulatedDisk, Unflushed},
};

use crate::support::{FOLDER, Model, Step, append, block_on, open, open_with, options, replace, vote};

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/format-1.txt");
const GOLDEN_FENCED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/format-1-fenced.txt");

fn entry(index: u64, term: u64, payload: Payload) -> Entry {
    Entry::new(LogId::new(Term(term), LogIndex(index)), payload)
}

pub(crate) fn steps() -> Vec<Step> {
    let members = Membership::new([(NodeId(1), "one:1".to_owned()), (NodeId(2), "two:2".to_owned())]);
    let command = |text: &'static str| Payload::Command(Bytes::from_static(text.as_bytes()));
    vec![
        Step::Write(vec![
            vote(1, 2),
            append(vec![
                entry(1, 1, Payload::Membership(Box::new(members.unwrap()))),
                entry(2, 1, Payload::Noop),
            ]),
        ]),
        Step::Write(vec![append(vec![entry(3, 1, command("set x 1")), entry(4, 1, command("set y 2"))])]),
        Step::Write(vec![
            vote(2, 1),
            replace(4, vec![entry(4, 2, Payload::Command(Bytes::from(vec![0; 1000])))]),
        ]),
        Step::Purge(LogId::new(Term(1), LogIndex(1))),
        Step::Write(vec![append(vec![entry(5, 2, command("set z 3"))])]),
    ]
}

/// Writes the example.
fn example() -> (SimulatedDisk, Model) {
    let disk = SimulatedDisk::new();
    let (mut log, _) = open_with(&disk, options().with_segment_bytes(16 << 10)).unwrap();
    let mut model = Model::default();
    steps().into_iter().for_each(|step| model.run(&mut log, step));
    drop(log);
    (disk, model)
}

/// Formats the files as lines of 16 bytes with their offsets. Leaves out lines that contain only zeros.
pub(crate) fn dump(disk: &SimulatedDisk) -> String {
    let mut text = String::new();
    for path in disk.paths() {
        let bytes = disk.bytes(&path).unwrap();
        writeln!(text, "{} {}", path.display(), bytes.len()).unwrap();
        let mut last = None;
        for (number, line) in bytes.chunks(16).enumerate() {
            if line.iter().all(|byte| *byte == 0) || Some(line) == last {
                if Some(line) == last && line[0] != 0 && !text.ends_with("*\n") {
                    text.push_str("*\n");
                }
                continue;
            }
            last = Some(line);
            let hex: Vec<String> = line.iter().map(|byte| format!("{byte:02x}")).collect();
            writeln!(text, "{:08x} {}", number * 16, hex.join(" ")).unwrap();
        }
    }
    text
}

pub(crate) fn compare(found: &str, golden: &str) {
    if std::env::var_os("UPDATE").is_some() && !Path::new(golden).exists() {
        std::fs::write(golden, found).unwrap();
    }
    let committed = std::fs::read_to_string(golden).unwrap();
    for (number, (ours, theirs)) in found.lines().zip(committed.lines()).enumerate() {
        assert_eq!(ours, theirs, "line {} of {golden}", number + 1);
    }
    assert_eq!(found.lines().count(), committed.lines().count());
}

#[test]
fn the_files_have_the_committed_bytes() {
    let (disk, model) = example();
    compare(&dump(&disk), GOLDEN);
    let (mut log, state) = open(&disk.crash(Unflushed::Dropped)).unwrap();
    assert_eq!(Model::read(&mut log, &state).unwrap(), model);
    let terms = [2, 3, 4].map(|index| state.terms.term_at(LogIndex(index)));
    assert_eq!(terms, [Term(1), Term(1), Term(2)].map(Some));
}

#[test]
fn a_fenced_vote_has_the_committed_bytes() {
    let (disk, _) = example();
    let hard_state = HardState { term: Term(3), voted_for: Some(NodeId(2)), fence: Some(Term(2)) };
    let (mut log, _) = open(&disk).unwrap();
    block_on(log.write(&[LogWrite { hard_state: Some(hard_state), ..LogWrite::default() }])).unwrap();
    drop(log);
    let text = dump(&disk);
    compare(text.split_once("/store/META").unwrap().0, GOLDEN_FENCED);
    assert_eq!(open(&disk.crash(Unflushed::Dropped)).unwrap().1.hard_state, hard_state);
}

#[test]
fn a_newer_format_is_rejected() {
    let (disk, _) = example();
    disk.damage(&Path::new(FOLDER).join("META"), |bytes| {
        for copy in bytes.chunks_mut(4096) {
            copy[8] = 3;
            let crc = crc32c::crc32c(&copy[8..64]);
            copy[4..8].copy_from_slice(&crc.to_le_bytes());
        }
    });
    match open(&disk) {
        Err(StorageError::Refused(reason)) => {
            assert!(reason.contains("format 3") && reason.contains("reads format 1"), "{reason}");
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn files_with_random_content_are_rejected() {
    let (disk, _) = example();
    let mut random = fastrand::Rng::with_seed(5);
    for path in disk.paths() {
        for _ in 0..10 {
            let copy = disk.crash(Unflushed::Kept);
            let length =
                if random.bool() { disk.bytes(&path).unwrap().len() } else { random.usize(0..40_000) };
            copy.damage(&path, |bytes| {
                bytes.resize(length, 0);
                random.fill(bytes);
            });
            let error = open(&copy).unwrap_err().to_string();
            assert!(error.contains(path.to_str().unwrap()), "{error}");
        }
        let copy = disk.crash(Unflushed::Kept);
        copy.remove(&path).unwrap();
        open(&copy).unwrap_err();
    }
}
