//! The record of the last applied entry, with both kinds of log.

use std::{io::ErrorKind, path::PathBuf, process::Command, sync::Arc};

use raft_actor::{
    entry::{Entry, LogWrite, Payload},
    storage::{GroupStorage, LogStorage},
    types::{GroupId, HardState, LogId, LogIndex, Term},
};
use raft_storage_file::{FileLog, SharedGroupStorage, disk::Disk, simulated_disk::SimulatedDisk};

use crate::support::{self, FOLDER, IDENTITY, block_on, options, vote};

const FIRST: LogId = LogId { term: Term(2), index: LogIndex(7) };
const SECOND: LogId = LogId { term: Term(3), index: LogIndex(9) };

/// Returns the log and its record, as a node that starts.
fn open(disk: &SimulatedDisk, is_shared: bool) -> (Box<dyn LogStorage>, LogId) {
    let mut log: Box<dyn LogStorage> = if is_shared {
        let storage = SharedGroupStorage::new(FOLDER, IDENTITY).with_options(options());
        let mut log = storage.with_disk(Arc::new(disk.clone())).open(GroupId(1)).unwrap().log;
        block_on(log.recover()).unwrap();
        log
    } else {
        Box::new(support::open(disk).unwrap().0)
    };
    let last = block_on(log.last_applied()).unwrap();
    (log, last)
}

fn with_record(is_shared: bool) -> (SimulatedDisk, PathBuf) {
    let disk = SimulatedDisk::new();
    let (mut log, last) = open(&disk, is_shared);
    assert_eq!(last, LogId::ZERO);
    block_on(log.record_applied(FIRST));
    drop(log);
    let path = disk.paths().into_iter().find(|path| path.ends_with("APPLIED")).unwrap();
    (disk, path)
}

#[test]
fn the_record_survives_a_stop_on_a_full_disk() {
    for is_shared in [false, true] {
        let (disk, _) = with_record(is_shared);
        let (mut log, last) = open(&disk, is_shared);
        assert_eq!(last, FIRST);
        disk.set_bytes_max(Some(
            disk.paths().iter().map(|path| disk.bytes(path).unwrap().len() as u64).sum(),
        ));
        block_on(log.record_applied(SECOND));
        drop(log);
        disk.set_bytes_max(None);
        assert_eq!(open(&disk, is_shared).1, SECOND);
    }
}

#[test]
fn a_failed_record_leaves_the_log_usable() {
    for is_shared in [false, true] {
        let (disk, _) = with_record(is_shared);
        let (mut log, _) = open(&disk, is_shared);
        disk.fail_once(0, ErrorKind::Other);
        block_on(log.record_applied(SECOND));
        assert_eq!(block_on(log.last_applied()).unwrap(), FIRST);
        block_on(log.write(&[vote(4, 1)])).unwrap();
    }
}

#[test]
fn a_damaged_or_foreign_record_counts_as_missing() {
    let (disk, path) = with_record(false);
    let (intact, (other, of_other)) = (disk.bytes(&path).unwrap(), with_record(true));
    let flipped = (0..intact.len()).map(|at| [&intact[..at], &[intact[at] ^ 1], &intact[at + 1..]].concat());
    for bytes in flipped.chain([Vec::new(), other.bytes(&of_other).unwrap()]) {
        disk.damage(&path, |content| *content = bytes);
        assert_eq!(open(&disk, false).1, LogId::ZERO);
    }
}

#[test]
fn the_record_has_the_documented_bytes() {
    let (disk, path) = with_record(false);
    let (bytes, incarnation) = (disk.bytes(&path).unwrap(), support::open(&disk).unwrap().1.incarnation);
    let fields = [1, incarnation, 7, 2].map(u64::to_le_bytes).concat();
    assert_eq!(bytes, [b"FRAP", &crc32c::crc32c(&fields).to_le_bytes(), &fields[..]].concat());
}

#[test]
fn the_handover_survives_later_records_and_counts_as_missing_if_it_is_damaged() {
    for is_shared in [false, true] {
        let (disk, path) = with_record(is_shared);
        let handover = || block_on(open(&disk, is_shared).0.last_handover()).unwrap();
        assert_eq!(handover(), b"");
        let (mut log, _) = open(&disk, is_shared);
        block_on(log.record_handover(b"a longer one".to_vec()));
        block_on(log.record_handover(b"bounds".to_vec()));
        block_on(log.record_applied(SECOND));
        drop(log);
        assert_eq!(handover(), b"bounds");
        assert_eq!(open(&disk, is_shared).1, SECOND);

        let bytes = disk.bytes(&path).unwrap();
        assert_eq!(
            bytes[44..74],
            [b"\x01\0\0\0\0\0\0\0", &bytes[16..24], b"\x06\0\0\0\0\0\0\0bounds"].concat()
        );
        for (offset, byte) in (40..74).zip(&bytes[40..]) {
            disk.open(&path).unwrap().write_at(offset, &[byte ^ 1]).unwrap();
            assert_eq!(handover(), b"");
            disk.open(&path).unwrap().write_at(offset, &[*byte]).unwrap();
        }
    }
}

#[test]
fn a_log_that_loses_its_record_keeps_a_copy_and_warns_until_that_is_deleted() {
    for is_shared in [false, true] {
        let data = tempfile::tempdir().unwrap();
        let start = || {
            let mut log: Box<dyn LogStorage> = match is_shared {
                true => {
                    SharedGroupStorage::new(data.path(), IDENTITY)
                        .with_options(options())
                        .open(GroupId(1))
                        .unwrap()
                        .log
                }
                false => Box::new(FileLog::open_with(data.path().join("raft"), IDENTITY, options()).unwrap()),
            };
            block_on(log.recover()).unwrap();
            let scrubber = log.scrubber().unwrap();
            (log, scrubber)
        };
        let (mut log, mut scrubber) = start();
        block_on(log.record_applied(LogId::ZERO));
        let entry = Entry::new(LogId::new(Term(2), LogIndex(1)), Payload::Command(b"\xab\xcd"[..].into()));
        let (id, entries) = (entry.id, vec![entry].into());
        let hard_state = Some(HardState { term: Term(2), ..HardState::default() });
        block_on(log.write(&[LogWrite { hard_state, entries, ..LogWrite::default() }])).unwrap();
        assert_eq!(scrubber.check(0).unwrap().warning, None);
        block_on(log.record_applied(id));
        block_on(log.record_applied(LogId::ZERO));
        drop((log, scrubber));

        let (mut log, mut scrubber) = start();
        assert_eq!(block_on(log.last_applied()).unwrap(), LogId::ZERO);
        block_on(log.write(&[LogWrite { truncate_from: Some(id.index), ..LogWrite::default() }])).unwrap();
        let copy = data.path().join(if is_shared { "wal/lost-1" } else { "raft/lost-1" });
        let warning = scrubber.check(0).unwrap().warning.unwrap();
        assert!(warning.contains(&format!("`raft-storage dump {}`", copy.display())), "{warning}");
        let dump = Command::new(env!("CARGO_BIN_EXE_raft-storage")).arg("dump").arg(&copy).output().unwrap();
        assert!(String::from_utf8_lossy(&dump.stdout).contains("1@2 command abcd"), "{dump:?}");
        std::fs::remove_dir_all(copy).unwrap();
        assert_eq!(scrubber.check(0).unwrap().warning, None);
    }
}
