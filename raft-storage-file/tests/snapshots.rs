//! Snapshots in files: the test suite for snapshot storage, power cuts, and damage.

use std::{
    io::{ErrorKind, Read},
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use raft_actor::{
    entry::SnapshotMeta,
    error::SnapshotError,
    storage::{SnapshotStorage, StorageError},
    types::NodeId,
};
use raft_actor_testkit::suite::snapshot_storage::{self, describe};
use raft_storage_file::{
    FileSnapshots, Identity,
    simulated_disk::{SimulatedDisk, Unflushed},
};

use crate::support::{IDENTITY, block_on, some_below};

const FOLDER: &str = "/snapshots";

fn open(disk: &SimulatedDisk) -> FileSnapshots {
    FileSnapshots::open_simulated(Arc::new(disk.clone()), FOLDER, IDENTITY).unwrap()
}

/// The content of the snapshot with this id. It is a little longer than two chunks.
fn content(id: u64) -> Vec<u8> {
    let mut content = vec![0; 600_000];
    fastrand::Rng::with_seed(id).fill(&mut content);
    content
}

fn write(storage: &FileSnapshots, id: u64, index: u64) -> Result<SnapshotMeta, StorageError> {
    let bytes = content(id);
    block_on(storage.write(describe(id, index, 0), Box::new(move |writer| writer.write_all(&bytes))))
}

fn receive(storage: &FileSnapshots, id: u64, index: u64) -> Result<SnapshotMeta, StorageError> {
    let (bytes, snapshot) = (content(id), describe(id, index, 600_000));
    for (number, part) in bytes.chunks(200_000).enumerate() {
        let offset = number as u64 * 200_000;
        block_on(storage.receive_chunk(&snapshot, offset, Bytes::copy_from_slice(part)))?;
    }
    block_on(storage.finish_receive(&snapshot))?;
    block_on(storage.adopt_received(&snapshot))?;
    Ok(snapshot)
}

fn read(storage: &FileSnapshots, id: u64) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let mut reader = block_on(storage.open(id)).map_err(|error| error.to_string())?;
    reader.read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    Ok(bytes)
}

#[test]
fn snapshots_follow_the_contract() {
    let fresh = || {
        let folder = tempfile::tempdir().unwrap();
        move || FileSnapshots::open(folder.path(), IDENTITY).unwrap()
    };
    snapshot_storage::check_strict(fresh, |future| block_on(future), &[]);
    let fresh = || {
        let disk = SimulatedDisk::new();
        move || open(&disk)
    };
    snapshot_storage::check_strict(fresh, |future| block_on(future), &[]);
}

#[test]
fn a_transfer_keeps_most_of_its_bytes_in_a_restart() {
    let (disk, snapshot) = (SimulatedDisk::new(), describe(7, 10, 800_000));
    let receive = |bytes| block_on(open(&disk).receive_chunk(&snapshot, 0, vec![7; bytes].into())).unwrap();
    assert_eq!(receive(700_000), 700_000);
    assert!((500_000..=700_000).contains(&receive(0)));
}

/// Takes two snapshots and receives one from a leader, until a call fails. Returns the ids of the
/// acknowledged snapshots.
fn work(storage: &FileSnapshots) -> Vec<u64> {
    let mut acknowledged = Vec::new();
    let mut run = || -> Result<(), StorageError> {
        block_on(storage.recover())?;
        acknowledged.push(write(storage, 1, 10)?.id);
        acknowledged.push(write(storage, 2, 20)?.id);
        block_on(storage.retain(&[]))?;
        acknowledged.push(receive(storage, 3, 30)?.id);
        block_on(storage.retain(&[2]))
    };
    // Stop at the first error, as a node does.
    let _ = run();
    acknowledged
}

#[test]
fn a_power_cut_loses_no_acknowledged_snapshot() {
    let disk = SimulatedDisk::new();
    assert_eq!(work(&open(&disk)), [1, 2, 3]);
    let calls = disk.calls().total();
    assert!(calls > 18, "the work makes enough calls, not only {calls}");
    for cut in some_below(calls + 1) {
        let disk = SimulatedDisk::new();
        disk.fail_after(cut, ErrorKind::Other);
        let acknowledged = work(&open(&disk));
        let kinds = [Unflushed::Kept, Unflushed::Dropped];
        for unflushed in kinds.into_iter().chain((0..6).map(|seed| Unflushed::Torn(cut * 10 + seed))) {
            let storage = open(&disk.crash(unflushed));
            let newest = block_on(storage.recover()).unwrap();
            let newest = newest.map_or(0, |snapshot| snapshot.id);
            assert!(
                newest >= acknowledged.last().copied().unwrap_or(0),
                "power cut after call {cut}, {unflushed:?}: {newest} is at least as new as {acknowledged:?}"
            );
            if newest > 0 {
                assert_eq!(read(&storage, newest).unwrap(), content(newest));
            }
            // The node continues: it receives the interrupted snapshot again and takes the next one.
            receive(&storage, 3, 30).unwrap();
            assert_eq!(read(&storage, 3).unwrap(), content(3));
            write(&storage, 4, 40).unwrap();
        }
    }
}

fn snapshot_file(disk: &SimulatedDisk) -> PathBuf {
    let is_snapshot = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "snap");
    disk.paths().into_iter().find(is_snapshot).unwrap()
}

#[test]
fn damage_anywhere_in_a_snapshot_is_reported_with_the_file() {
    let whole = SimulatedDisk::new();
    write(&open(&whole), 1, 10).unwrap();
    let path = snapshot_file(&whole);
    let size = whole.bytes(&path).unwrap().len();
    for at in (0..size).step_by(4 * 4093).chain([8, 12, 16, 4096, 4104, 4108, size - 32, size - 20, size - 1])
    {
        let disk = whole.crash(Unflushed::Kept);
        disk.damage(&path, |bytes| bytes[at] ^= 0x10);
        let storage = open(&disk);
        let outcome = block_on(storage.recover()).map_err(|error| error.to_string());
        let found = outcome.and_then(|found| read(&storage, found.map_or(0, |snapshot| snapshot.id)));
        match found {
            // The rest of the header's last block is unused.
            Ok(bytes) => {
                assert_eq!(bytes, content(1));
                assert!(at < 4096, "byte {at}");
            }
            Err(error) => {
                assert!(error.contains(".snap") && error.contains("do not delete"), "byte {at}: {error}")
            }
        }
    }
    for cut in [0, 19, 4095, 4096, 5000, size - 1] {
        let disk = whole.crash(Unflushed::Kept);
        disk.damage(&path, |bytes| bytes.truncate(cut));
        let error = block_on(open(&disk).recover()).unwrap_err().to_string();
        assert!(error.contains(".snap"), "{error}");
    }
}

#[test]
fn a_snapshot_that_is_received_again_replaces_its_damaged_copy() {
    let disk = SimulatedDisk::new();
    let storage = open(&disk);
    let (snapshot, mut scrubber) = (receive(&storage, 1, 10).unwrap(), storage.scrubber().unwrap());
    disk.damage(&snapshot_file(&disk), |bytes| bytes[5000] ^= 1);
    assert!(scrubber.check(u64::MAX).unwrap().damage.is_some());
    assert_eq!(block_on(storage.receive_chunk(&snapshot, 0, Bytes::new())).unwrap(), 0);
    block_on(storage.receive_chunk(&snapshot, 0, content(1).into())).unwrap();
    block_on(storage.finish_receive(&snapshot)).unwrap();
    assert_eq!(read(&storage, 1).unwrap(), content(1), "the node restores it before the adoption");
    block_on(storage.adopt_received(&snapshot)).unwrap();
    assert_eq!(scrubber.check(u64::MAX).unwrap().damage, None);
    let storage = open(&disk.crash(Unflushed::Dropped));
    assert_eq!(block_on(storage.recover()).unwrap(), Some(snapshot));
    assert_eq!(read(&storage, 1).unwrap(), content(1));
}

#[test]
fn snapshots_of_another_node_or_a_newer_format_are_rejected() {
    let disk = SimulatedDisk::new();
    write(&open(&disk), 1, 10).unwrap();
    let other = Identity { node_id: NodeId(4), ..IDENTITY };
    let storage = FileSnapshots::open_on(Arc::new(disk.clone()), FOLDER, other).unwrap();
    let error = block_on(storage.recover()).unwrap_err().to_string();
    assert!(error.contains("belongs to node 3 of cluster 7"), "{error}");
    disk.damage(&snapshot_file(&disk), |bytes| (bytes[4], bytes[16]) = (9, !bytes[16]));
    let error = block_on(open(&disk).recover()).unwrap_err().to_string();
    assert!(error.contains("has format 9, but this program reads"), "{error}");
}

#[test]
fn a_failed_flush_leaves_no_snapshot() {
    let disk = SimulatedDisk::new();
    let storage = open(&disk);
    disk.fail_next_sync();
    let error = write(&storage, 1, 10).unwrap_err().to_string();
    assert!(error.contains("flush"), "{error}");
    assert_eq!(block_on(storage.recover()).unwrap(), None);
    assert!(disk.paths().iter().all(|path| path.parent() != Some(Path::new(FOLDER))), "{:?}", disk.paths());
}

#[test]
fn a_snapshot_is_read_back_before_it_counts() {
    let disk = SimulatedDisk::new();
    write(&open(&disk), 1, 10).unwrap();
    let before = disk.calls().writes;
    write(&open(&disk), 2, 20).unwrap();
    let writes = disk.calls().writes - before;
    for damaged in 0..writes {
        let disk = SimulatedDisk::new();
        let storage = open(&disk);
        write(&storage, 1, 10).unwrap();
        disk.damage_write(damaged);
        let newest = match write(&storage, 2, 20) {
            // The rest of the header's last block is unused.
            Ok(written) => written.id,
            Err(error) => {
                assert!(matches!(error, StorageError::Corrupt { .. }), "write {damaged}: {error}");
                1
            }
        };
        assert!(newest == 1 || damaged == 0, "a snapshot does not count if write {damaged} was damaged");
        let found = block_on(storage.recover()).unwrap().map(|snapshot| snapshot.id);
        assert_eq!(found, Some(newest), "write {damaged}");
        assert_eq!(read(&storage, newest).unwrap(), content(newest), "write {damaged}");
    }
    assert!(writes >= 4, "a snapshot takes a write for each of its parts, not only {writes}");
}

#[test]
fn a_failed_view_stores_nothing_and_only_an_error_of_the_disk_is_a_storage_warning() {
    let storage = open(&SimulatedDisk::new());
    let first = write(&storage, 1, 10).unwrap();
    let of_application = std::io::Error::other(SnapshotError::Failed { reason: "a bug".to_owned() });
    for (error, is_warning) in [(of_application, false), (ErrorKind::StorageFull.into(), true)] {
        let view = Box::new(|writer: &mut dyn std::io::Write| writer.write_all(&content(2)).and(Err(error)));
        block_on(storage.write(describe(2, 20, 0), view)).unwrap_err();
        assert_eq!(storage.scrubber().unwrap().check(0).unwrap().warning.is_some(), is_warning);
        assert_eq!(block_on(storage.recover()).unwrap().as_ref(), Some(&first));
    }
}

#[test]
fn an_erasure_deletes_an_abandoned_transfer_and_keeps_a_current_one() {
    for (index, is_finished, restarts) in
        [(3, false, false), (3, true, false), (3, false, true), (9, false, false), (9, true, true)]
    {
        let disk = SimulatedDisk::new();
        let (mut storage, snapshot) = (open(&disk), describe(1, index, 600_000));
        block_on(storage.receive_chunk(&snapshot, 0, content(1).into())).unwrap();
        if is_finished {
            block_on(storage.finish_receive(&snapshot)).unwrap();
        }
        if restarts {
            storage = open(&disk);
        }
        write(&storage, 2, 5).unwrap();
        block_on(storage.erase()).unwrap();
        let files = raft_storage_file::disk::Disk::list(&disk, Path::new(FOLDER)).unwrap();
        assert_eq!(files.len(), if index == 9 { 2 } else { 1 }, "{files:?}");
        assert_eq!(block_on(storage.finish_receive(&snapshot)).is_ok(), index == 9);
    }
}
