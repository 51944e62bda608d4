//! Power failures, missing volumes, and long readers.

use std::{fs, os::unix::fs::MetadataExt, path::Path, process::ExitCode};

use crc_fast::CrcAlgorithm;
use raft_actor::{
    ClusterId, Encoding,
    entry::{LogWrite, SnapshotMeta},
    storage::{LogStorage, SnapshotStorage},
};
use raft_service::{Consistency, Settings, cannot_start, store::View};
use raft_storage_file::disk::{Disk, RealDisk};
use raft_storage_file::{FileLog, FileSnapshots, Identity};

use super::{Command, DATABASE, ITEMS, Shop, add, alone, compact, count, restored, start};
use crate::support::{self, settings};

/// Writes a new file, because the stopped node may still be closing the old one.
fn replace_database(data: &Path, bytes: &[u8]) {
    fs::remove_file(data.join(DATABASE)).unwrap();
    fs::write(data.join(DATABASE), bytes).unwrap();
}

#[tokio::test]
async fn a_power_failure_loses_only_commits_that_are_still_in_the_log() {
    let data = tempfile::tempdir().unwrap();
    for apples in [0, 2, 4] {
        let raft = alone::<Shop>(data.path()).await.unwrap();
        assert_eq!(raft.write(add("apple")).await.unwrap(), apples + 1);
        compact(&raft).await;
        let flushed = fs::read(data.path().join(DATABASE)).unwrap();
        assert_eq!(raft.write(add("apple")).await.unwrap(), apples + 2);
        raft.node().shutdown().await;
        replace_database(data.path(), &flushed);
    }
}

fn self_repairing(data: &Path) -> Settings {
    let mut settings = settings(data, &[("address", "127.0.0.1:7001")]);
    settings.raft.self_repair = true;
    settings
}

#[tokio::test]
async fn self_repair_keeps_a_damaged_database_of_a_single_voter_or_of_an_unknown_membership() {
    let data = tempfile::tempdir().unwrap();
    let raft = alone::<Shop>(data.path()).await.unwrap();
    compact(&raft).await;
    raft.node().shutdown().await;
    replace_database(data.path(), &[7; 9000]);
    let error = start::<Shop>(self_repairing(data.path())).await.unwrap_err();
    assert!(error.to_string().contains("no other node has the state"), "{error}");
    assert_eq!(cannot_start(error), ExitCode::from(70));
    ["raft", "snapshots"].iter().for_each(|name| fs::remove_dir_all(data.path().join(name)).unwrap());
    let error = start::<Shop>(self_repairing(data.path())).await.unwrap_err();
    assert!(error.to_string().contains("has no log"), "{error}");
    assert_eq!(cannot_start(error), ExitCode::from(75));
    assert!(!data.path().join("raft").exists());
    assert_eq!(fs::read(data.path().join(DATABASE)).unwrap(), [7; 9000]);
}

#[tokio::test]
async fn self_repair_waits_for_a_store_that_it_cannot_lock() {
    let data = tempfile::tempdir().unwrap();
    fs::create_dir_all(data.path().join("store/LOCK")).unwrap();
    let error = start::<Shop>(self_repairing(data.path())).await.unwrap_err();
    assert!(error.to_string().contains("cannot lock"), "{error}");
    assert_eq!(cannot_start(error), ExitCode::from(75));
}

#[tokio::test]
async fn self_repair_creates_no_log_next_to_a_database_with_entries() {
    let data = tempfile::tempdir().unwrap();
    let raft = alone::<Shop>(data.path()).await.unwrap();
    raft.write(add("apple")).await.unwrap();
    raft.node().shutdown().await;
    fs::remove_dir_all(data.path().join("raft")).unwrap();
    let error = start::<Shop>(self_repairing(data.path())).await.unwrap_err();
    assert_eq!(cannot_start(error), ExitCode::from(75));
    assert!(!data.path().join("raft").exists());
}

#[tokio::test]
async fn self_repair_creates_no_database_in_a_mount_point_but_replaces_a_deleted_one() {
    // The usual temporary directory can be a tmpfs without extended attributes.
    let [data, volume] = [(); 2].map(|()| tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap());
    let raft = alone::<Shop>(data.path()).await.unwrap();
    // After a command, the log is compacted, and only another node could fill a new database.
    raft.read(|_| ()).await.unwrap();
    raft.node().shutdown().await;
    let (store, moved) = (data.path().join("store"), volume.path().join("store"));
    let assert_waits = async || {
        let error = start::<Shop>(self_repairing(data.path())).await.unwrap_err();
        assert_eq!(cannot_start(error), ExitCode::from(75));
    };
    fs::rename(&store, &moved).unwrap();
    std::os::unix::fs::symlink(volume.path().join("unmounted"), &store).unwrap();
    assert_waits().await;
    fs::remove_file(&store).and_then(|()| fs::create_dir(&store)).unwrap();
    assert_waits().await;
    // A copy of the data directory has no marks at all, and neither has that of an older release.
    RealDisk.set_mark(&data.path().join("raft/log"), 0);
    assert_waits().await;
    // This fails unless the mount point is still empty.
    fs::rename(&moved, &store).unwrap();

    fs::remove_file(data.path().join(DATABASE)).unwrap();
    start::<Shop>(self_repairing(data.path())).await.unwrap().node().shutdown().await;
}

/// A directory in the place of a file is unreadable even for root.
#[tokio::test]
async fn self_repair_waits_for_an_unreadable_database() {
    let data = tempfile::tempdir().unwrap();
    fs::create_dir_all(data.path().join(DATABASE)).unwrap();
    let error = start::<Shop>(self_repairing(data.path())).await.unwrap_err();
    assert_eq!(cannot_start(error), ExitCode::from(75));
    assert!(data.path().join(DATABASE).is_dir());
}

#[tokio::test]
async fn self_repair_keeps_a_snapshot_that_a_fenced_node_installed_just_before_a_crash() {
    let data = tempfile::tempdir().unwrap();
    let raft = alone::<Shop>(data.path()).await.unwrap();
    raft.write(add("apple")).await.unwrap();
    let mut installed = SnapshotMeta { id: 7, ..raft.node().snapshot().await.unwrap() };
    installed.last.index.0 += 10;
    raft.node().shutdown().await;

    let identity = Identity { cluster_id: raft.settings().cluster_id, node_id: raft.settings().node_id };
    let mut log = FileLog::open(data.path().join("raft"), identity).unwrap();
    let hard_state = log.recover().await.unwrap().hard_state.fenced();
    log.write(&[LogWrite { hard_state, ..LogWrite::default() }]).await.unwrap();
    let snapshots = FileSnapshots::open(data.path().join("snapshots"), identity).unwrap();
    let installed = snapshots.write(installed, Box::new(|_| Ok(()))).await.unwrap();
    let (key, mut value) = (&b"position"[..], Encoding::Postcard.encode(&installed).unwrap().to_vec());
    value
        .extend((crc_fast::checksum(CrcAlgorithm::Crc32Iscsi, &[key, &value].concat()) as u32).to_le_bytes());
    let database = support::eventually(|| redb::Database::open(data.path().join(DATABASE)).ok());
    let write = database.begin_write().unwrap();
    let records = redb::TableDefinition::<&[u8], &[u8]>::new("records-1");
    write.open_table(records).unwrap().insert(key, &*value).unwrap();
    write.commit().unwrap();
    drop((log, database));

    let raft = start::<Shop>(self_repairing(data.path())).await.unwrap();
    assert!(raft.node().status().await.first_index >= installed.last.index);
    assert!(!data.path().join("store/state.redb.damaged-1").exists());
    raft.node().shutdown().await;
}

#[tokio::test]
async fn an_intact_database_ends_the_note_about_damage_and_needs_no_checksums() {
    let data = tempfile::tempdir().unwrap();
    let [note, checksums] = ["DAMAGED", "checksums"].map(|name| data.path().join("store").join(name));
    for apples in 1..=4 {
        let raft = alone::<Shop>(data.path()).await.unwrap();
        assert_eq!(raft.write(add("apple")).await.unwrap(), apples);
        compact(&raft).await;
        support::eventually(|| (!note.exists()).then_some(()));
        raft.node().shutdown().await;
        let mut bytes = fs::read(&checksums).unwrap();
        bytes[520] ^= 1;
        match apples {
            1 => fs::write(&note, "a row has a wrong checksum").unwrap(),
            2 => fs::write(&checksums, bytes).unwrap(),
            _ => fs::remove_file(&checksums).unwrap(),
        }
    }
}

/// Reads the checksums as `raft-storage-file/FORMAT.md` describes them, and returns how many there are.
fn verify_checksums(database: &[u8], checksums: &[u8]) -> usize {
    let crc = |bytes: &[u8]| crc_fast::checksum(CrcAlgorithm::Crc32Iscsi, bytes) as u32;
    for (number, sector) in (0_u64..).zip(checksums.chunks(512)) {
        assert_eq!(crc(&[&number.to_le_bytes(), &sector[..508]].concat()).to_le_bytes(), sector[508..]);
    }
    assert_eq!(checksums[..8], *b"FRPAGE\x01\0");
    assert_eq!(
        checksums[16..24],
        crc_fast::checksum(CrcAlgorithm::Crc64Nvme, &database[..4096]).to_le_bytes()
    );
    let stored = checksums[512..].chunks(512).flat_map(|sector| sector[..508].as_chunks().0);
    let known = database.chunks(4096).zip(stored.map(|it| u32::from_le_bytes(*it))).filter(|it| it.1 != 0);
    known.inspect(|(page, stored)| assert_eq!(crc(page).max(1), *stored)).count()
}

#[tokio::test]
async fn checksums_of_format_1_stay_readable_and_are_still_written() {
    let (data, fixtures) =
        (tempfile::tempdir().unwrap(), Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/store"));
    let files = [DATABASE, "store/checksums"].map(|name| data.path().join(name));
    fs::create_dir(data.path().join("store")).unwrap();
    for (fixture, file) in ["format-1.redb", "format-1.checksums"].iter().zip(&files) {
        fs::write(file, fs::read(fixtures.join(fixture)).unwrap()).unwrap();
    }
    assert!(verify_checksums(&fs::read(&files[0]).unwrap(), &fs::read(&files[1]).unwrap()) > 1);
    let raft = alone::<Shop>(data.path()).await.unwrap();
    assert_eq!(raft.write(add("apple")).await.unwrap(), 5);
    raft.node().shutdown().await;
    assert!(verify_checksums(&fs::read(&files[0]).unwrap(), &fs::read(&files[1]).unwrap()) > 1);
}

#[tokio::test]
async fn a_corrupt_meta_file_keeps_its_exit_code() {
    let data = tempfile::tempdir().unwrap();
    alone::<Shop>(data.path()).await.unwrap().node().shutdown().await;
    let meta = data.path().join("raft/META");
    fs::write(&meta, vec![7; fs::read(&meta).unwrap().len()]).unwrap();
    assert_eq!(cannot_start(alone::<Shop>(data.path()).await.unwrap_err()), ExitCode::from(70));
}

#[tokio::test]
async fn redb_refuses_a_viewer_while_the_node_runs() {
    let data = tempfile::tempdir().unwrap();
    let file = data.path().join(DATABASE);
    // The first start writes a new database, as the installation of a snapshot does.
    for apples in 1..=2 {
        let raft = alone::<Shop>(data.path()).await.unwrap();
        for error in [redb::Database::open(&file).err(), redb::ReadOnlyDatabase::open(&file).err()] {
            assert!(matches!(error, Some(redb::DatabaseError::DatabaseAlreadyOpen)), "{error:?}");
        }
        assert_eq!(raft.write(add("apple")).await.unwrap(), apples);
        raft.node().shutdown().await;
    }
}

#[tokio::test]
async fn a_node_does_not_start_while_a_viewer_has_its_database_open() {
    let data = tempfile::tempdir().unwrap();
    let raft = alone::<Shop>(data.path()).await.unwrap();
    raft.write(add("apple")).await.unwrap();
    compact(&raft).await;
    raft.node().shutdown().await;

    let viewer = support::eventually(|| redb::Database::open(data.path().join(DATABASE)).ok());
    let error = alone::<Shop>(data.path()).await.unwrap_err();
    assert!(error.to_string().contains("another program has it open"), "{error}");
    assert_eq!(cannot_start(error), ExitCode::from(75));
    drop(viewer);
    let raft = alone::<Shop>(data.path()).await.unwrap();
    assert_eq!(raft.write(add("apple")).await.unwrap(), 2);
    raft.node().shutdown().await;
}

#[tokio::test]
async fn a_database_of_another_format_is_refused() {
    let data = tempfile::tempdir().unwrap();
    fs::create_dir(data.path().join("store")).unwrap();
    redb::Database::create(data.path().join(DATABASE)).unwrap();
    let error = alone::<Shop>(data.path()).await.unwrap_err().to_string();
    assert!(error.contains("not a store of format 1"), "{error}");
}

#[tokio::test]
async fn the_file_reuses_its_pages_while_a_long_reader_is_open() {
    let data = tempfile::tempdir().unwrap();
    let raft = alone::<Shop>(data.path()).await.unwrap();
    raft.write(add("apple")).await.unwrap();
    let size = || fs::metadata(data.path().join(DATABASE)).unwrap().len();
    let backup = raft.node().backup(Consistency::Linearizable).await.unwrap();
    for apples in 2..300 {
        raft.write(add("apple")).await.unwrap();
        // The lookup reads the pending transaction, and the scan commits it.
        let scan = |it: &View| it.range(ITEMS, ..).unwrap().next().unwrap().unwrap().1.count;
        assert_eq!(raft.read(move |it| [count(it, "apple"), scan(it)]).await.unwrap(), [apples; 2]);
    }
    assert!(size() < 1 << 20, "{} bytes", size());
    drop(backup);
    raft.node().shutdown().await;
}

#[tokio::test]
async fn a_backup_that_nobody_reads_stops_the_growth_of_the_file_and_stays_complete() {
    let data = tempfile::tempdir().unwrap();
    let [node, copy, file] = ["node", "copy", "backup"].map(|name| data.path().join(name));
    let raft = alone::<Shop>(&node).await.unwrap();
    let round = async || {
        for row in 0..10 {
            raft.write(Command::Tag(row.to_string(), "x".repeat(100_000))).await.unwrap();
            raft.write(add(&row.to_string())).await.unwrap();
        }
        raft.node().snapshot().await.unwrap();
        fs::metadata(node.join(DATABASE)).unwrap().blocks() * 512
    };
    round().await;
    let backup = raft.node().backup(Consistency::Linearizable).await.unwrap();
    // With a reader, each round adds at least the megabyte of the rows.
    let mut sizes = Vec::new();
    while sizes.len() < 5 || sizes[sizes.len() - 1] > sizes[sizes.len() - 5] + (1 << 20) {
        sizes.push(round().await);
        assert!(sizes.len() < 100, "{sizes:?}");
    }
    backup.write_to(ClusterId(7), &mut fs::File::create(&file).unwrap()).unwrap();
    raft.node().shutdown().await;
    let raft = restored::<Shop>(&copy, &file).await.unwrap();
    let counts = raft.read(|tables| Vec::from_iter((0..10).map(|row| count(tables, &row.to_string()))));
    assert_eq!(counts.await.unwrap(), [1; 10]);
    raft.node().shutdown().await;
}
