//! Power failures, damage, and the data of other programs.

use std::{fs, path::Path, process::ExitCode};

use crc_fast::CrcAlgorithm;
use raft_actor::{
    Encoding,
    entry::{LogWrite, SnapshotMeta},
    storage::{LogStorage, SnapshotStorage},
};
use raft_service::{Consistency, Service, Settings, cannot_start, store::View};
use raft_storage_file::disk::{Disk, RealDisk};
use raft_storage_file::{FileLog, FileSnapshots, Identity};

use super::{Command, DATABASE, ITEMS, Shop, add, alone, compact, count, start};
use crate::support::{self, Counters, settings};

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

/// Damages the row `pear` of a new node, and returns the intact database.
async fn damage_a_row(data: &Path) -> Vec<u8> {
    let raft = alone::<Shop>(data).await.unwrap();
    raft.write(add("apple")).await.unwrap();
    raft.write(Command::Tag("pear".into(), "juicy".into())).await.unwrap();
    raft.node().shutdown().await;
    // The file has the last commits once it is closed.
    let closed = support::eventually(|| redb::ReadOnlyDatabase::open(data.join(DATABASE)).ok());
    let mut bytes = fs::read(data.join(DATABASE)).unwrap();
    drop(closed);
    let intact = bytes.clone();
    while let Some(at) = bytes.windows(5).position(|it| it == b"juicy") {
        bytes[at] = b'J';
    }
    replace_database(data, &bytes);
    intact
}

fn self_repairing(data: &Path) -> Settings {
    let mut settings = settings(data, &[("address", "127.0.0.1:7001")]);
    settings.raft.self_repair = true;
    settings
}

#[tokio::test]
async fn a_damaged_row_stops_the_node_although_the_application_ignores_the_error() {
    let data = tempfile::tempdir().unwrap();
    damage_a_row(data.path()).await;
    let raft = alone::<Shop>(data.path()).await.unwrap();
    raft.write(add("pear")).await.unwrap_err();
    let reason = raft.node().stopped().await.unwrap();
    assert!(reason.contains("wrong checksum"), "{reason}");
    raft.node().shutdown().await;
    let error = alone::<Shop>(data.path()).await.unwrap_err().to_string();
    assert!(error.contains("is damaged") && error.contains("move the database away"), "{error}");

    fs::remove_file(data.path().join(DATABASE)).unwrap();
    let raft = alone::<Shop>(data.path()).await.unwrap();
    assert_eq!(raft.write(add("pear")).await.unwrap(), 2, "the failed write is in the log");
    assert!(!data.path().join("store/DAMAGED").exists());
    raft.node().shutdown().await;
}

#[tokio::test]
async fn self_repair_keeps_the_database_of_a_single_voter_or_of_an_unknown_membership() {
    let data = tempfile::tempdir().unwrap();
    damage_a_row(data.path()).await;
    let raft = start::<Shop>(self_repairing(data.path())).await.unwrap();
    raft.read(|tables| tables.get(ITEMS, "pear")).await.unwrap().unwrap_err();
    // After a failed read, even a command for an intact row stops the node.
    raft.write(add("apple")).await.unwrap_err();
    assert!(raft.node().stopped().await.unwrap().contains("wrong checksum"));
    raft.node().shutdown().await;
    for has_log in [true, false] {
        if !has_log {
            fs::remove_dir_all(data.path().join("raft")).unwrap();
        }
        let error = start::<Shop>(self_repairing(data.path())).await.unwrap_err();
        let reason = if has_log { "waits for a current leader" } else { "has no log" };
        assert!(error.to_string().contains(reason), "{error}");
        assert_eq!(cannot_start(error), ExitCode::from(75));
        assert_eq!(data.path().join("raft").exists(), has_log);
        assert!(data.path().join(DATABASE).exists());
        assert!(!data.path().join("store/state.redb.damaged-1").exists());
    }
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
    raft.write(add("apple")).await.unwrap();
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
    assert_eq!(fs::read_dir(data.path().join("store")).unwrap().count(), 1);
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
async fn the_note_about_damage_does_not_block_a_replacement() {
    let data = tempfile::tempdir().unwrap();
    let (intact, note) = (damage_a_row(data.path()).await, data.path().join("store/DAMAGED"));
    fs::write(&note, "a row has a wrong checksum").unwrap();
    replace_database(data.path(), &intact);
    let error = alone::<Shop>(data.path()).await.unwrap_err().to_string();
    assert!(error.contains(&format!("delete {}", note.display())), "{error}");

    // The directory interrupts the start before the empty database exists.
    fs::remove_file(data.path().join(DATABASE)).unwrap();
    fs::create_dir(data.path().join("store/state.part")).unwrap();
    assert_eq!(cannot_start(alone::<Shop>(data.path()).await.unwrap_err()), ExitCode::from(70));
    assert!(!note.exists());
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
async fn the_data_of_a_service_in_memory_is_refused_and_stays_usable() {
    let data = tempfile::tempdir().unwrap();
    for total in [1, 2] {
        let settings = settings(data.path(), &[("address", "127.0.0.1:7001"), ("trailing_entries", "0")]);
        let raft = Service::builder(Counters::default()).settings(settings).start().await.unwrap();
        assert_eq!(raft.write(support::add("a", 1)).await.unwrap(), total);
        raft.node().snapshot().await.unwrap();
        raft.node().shutdown().await;
        let error = alone::<Shop>(data.path()).await.unwrap_err().to_string();
        assert!(error.contains("not that of a store"), "{error}");
    }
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
