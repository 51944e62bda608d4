//! Flipped bits in the files of a store.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    process,
    sync::{Arc, Mutex},
};

use raft_service::{
    ClusterTime, Consistency, Error, ErrorKind, Settings,
    store::{StoreService, View},
    testing::Cluster,
};
use raft_storage_file::{
    disk::{Disk, RealDisk},
    internal::{
        check_database,
        inspect::{Verdict, inspect},
    },
};

use super::{Command, DATABASE, ITEMS, Shop, add, alone, compact, count, serve, until};
use crate::{
    sharded,
    support::{TIMEOUT, slow_elections},
};

const PAGE_BYTES: usize = 4096;
const ROWS: usize = 100;

fn name(row: usize) -> String {
    format!("row {row:03}")
}

async fn fill(raft: &StoreService<Shop>, tag_bytes: usize) {
    let tag = |row| raft.write(Command::Tag(name(row), name(row).repeat(tag_bytes / 7)));
    futures_util::future::try_join_all((0..ROWS).map(tag)).await.unwrap();
}

/// Counts the rows by their keys, and with a scan. It ignores errors, as an application may.
fn count_rows(tables: &View) -> [usize; 2] {
    let found = (0..ROWS).filter_map(|row| tables.get(ITEMS, &name(row)).ok().flatten().zip(Some(name(row))));
    let right = found.filter(|(item, name)| item.tags.iter().all(|tag| tag.replace(name, "").is_empty()));
    [right.count(), tables.range(ITEMS, name(0)..).into_iter().flatten().flatten().count()]
}

/// Returns whether the node has responded.
async fn reads_right(raft: &StoreService<Shop>) -> bool {
    match raft.read_with(Consistency::Local, count_rows).await {
        Ok(counts) => assert_eq!(counts, [ROWS; 2]),
        Err(error) => return if is_unavailable(&error) { false } else { panic!("{error}") },
    }
    true
}

fn is_unavailable(error: &Error) -> bool {
    error.kind() == ErrorKind::Unavailable && !error.to_string().contains('/')
}

fn copy(from: &Path, to: &Path) {
    if to.exists() {
        fs::remove_dir_all(to).unwrap();
    }
    assert!(process::Command::new("cp").arg("-a").arg(from).arg(to).status().unwrap().success());
}

fn flip(file: &Path, offset: usize, bit: u32) {
    let (file, mut byte) = (File::options().read(true).write(true).open(file).unwrap(), [0]);
    file.read_exact_at(&mut byte, offset as u64).unwrap();
    file.write_all_at(&[byte[0] ^ (1 << bit)], offset as u64).unwrap();
}

/// Returns an offset in the used part of each page that has one.
fn one_offset_per_page(file: &Path, random: &mut fastrand::Rng) -> Vec<usize> {
    let bytes = fs::read(file).unwrap();
    let ends = bytes.chunks(PAGE_BYTES).map(|page| page.iter().rposition(|byte| *byte != 0));
    ends.enumerate().filter_map(|(page, end)| Some(page * PAGE_BYTES + random.usize(..=end?))).collect()
}

fn flip_text(file: &Path, text: &str) {
    let bytes = fs::read(file).unwrap();
    let offsets = Vec::from_iter((0..bytes.len()).filter(|at| bytes[*at..].starts_with(text.as_bytes())));
    assert!(!offsets.is_empty());
    offsets.into_iter().for_each(|offset| flip(file, offset, 0));
}

fn verdict(data: &Path) -> Verdict {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    check_database(&disk, data, &inspect(&disk, data).unwrap()).unwrap().1
}

async fn assert_equal_replicas(cluster: &Cluster<StoreService<Shop>>) {
    let mut hashes = Vec::new();
    for id in 1..=3 {
        sharded::until(async || cluster.node(id).read(count_rows).await.ok() == Some([ROWS; 2])).await;
        hashes.push(cluster.node(id).node().digest(ClusterTime(0)).await.unwrap().value.hash);
    }
    assert_eq!(hashes, [hashes[0]; 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_flipped_bit_in_any_page_no_read_is_wrong_and_the_node_heals() {
    let (saved, next_flip) = (tempfile::tempdir().unwrap(), Arc::new(Mutex::new(None)));
    let (intact, shared) = (saved.path().join("intact"), next_flip.clone());
    let mut cluster = Cluster::start(async move |settings: Settings| {
        let next: Option<(PathBuf, usize, u32)> = shared.lock().unwrap().take();
        if let Some((intact, offset, bit)) = next {
            copy(&intact, &settings.data);
            flip(&settings.data.join(DATABASE), offset, bit);
        }
        serve(slow_elections(settings)).await
    });
    let (leader, mut random) = (cluster.leader().await, fastrand::Rng::with_seed(1));
    let follower = leader % 3 + 1;
    fill(cluster.node(leader), 300).await;
    compact(cluster.node(follower)).await;
    let data = cluster.node(follower).settings().data.clone();
    cluster.kill(follower);
    copy(&data, &intact);
    let (offsets, mut healed) = (one_offset_per_page(&intact.join(DATABASE), &mut random), 0);
    for offset in &offsets {
        *next_flip.lock().unwrap() = Some((intact.clone(), *offset, random.u32(..8)));
        cluster.restart(follower);
        let raft = cluster.node(follower);
        sharded::until(async || reads_right(raft).await).await;
        healed += usize::from(!raft.node().status().await.snapshot.unwrap().without_state);
    }
    assert!(healed >= 10, "{healed} of {} flips have mattered", offsets.len());
    assert_equal_replicas(&cluster).await;
}

#[tokio::test]
async fn a_single_node_and_the_tool_never_accept_a_damaged_header_or_page() {
    let (directory, mut random) = (tempfile::tempdir().unwrap(), fastrand::Rng::with_seed(2));
    let [intact, data] = ["intact", "data"].map(|name| directory.path().join(name));
    let raft = alone::<Shop>(&intact).await.unwrap();
    fill(&raft, 300).await;
    compact(&raft).await;
    raft.node().shutdown().await;
    assert_eq!(verdict(&intact), Verdict::Valid);
    let mut offsets = one_offset_per_page(&intact.join(DATABASE), &mut random);
    // The first bytes of the header have no checksum in redb. Two more are the versions of its format.
    offsets.extend((0..32).chain([64, 192]));
    let mut failures = 0;
    for offset in offsets {
        copy(&intact, &data);
        flip(&data.join(DATABASE), offset, random.u32(..8));
        // The second start shows that damage without consequences costs no more than a restart.
        let (is_valid, mut works) = (verdict(&data) == Verdict::Valid, false);
        for _ in 0..2 {
            match alone::<Shop>(&data).await {
                Ok(raft) => {
                    works = reads_right(&raft).await;
                    raft.node().shutdown().await;
                }
                Err(error) => assert!(error.to_string().contains("is damaged"), "offset {offset}: {error}"),
            }
        }
        assert!(works || !is_valid, "offset {offset}");
        failures += usize::from(!works);
    }
    assert!(failures >= 20, "{failures}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_meets_damage_turns_clients_away_and_heals_while_it_runs() {
    let cluster = Cluster::start(async |mut settings: Settings| {
        settings.raft.scrub_bytes_per_second = 0;
        serve(slow_elections(settings)).await
    });
    let leader = cluster.leader().await;
    let (raft, other) = (cluster.node(leader), cluster.node(leader % 3 + 1));
    // These rows exceed the cache.
    fill(raft, 10_000).await;
    compact(raft).await;
    (0..ROWS)
        .for_each(|row| flip_text(&raft.settings().data.join(DATABASE), &format!("items\0\0{}", name(row))));
    let mut events = raft.node().events(1000);
    assert!(is_unavailable(&raft.read(count_rows).await.unwrap_err()));
    assert_eq!(other.read(count_rows).await.unwrap(), [ROWS; 2]);
    let healed =
        async { while !format!("{:?}", events.next().await).contains("has replaced its damaged") {} };
    tokio::time::timeout(TIMEOUT, healed).await.unwrap();
    assert_equal_replicas(&cluster).await;
    let status = raft.node().status().await;
    assert_eq!(
        (status.replication_error, status.recent_apply_failure, status.digest_error),
        (None, None, None)
    );
    assert!(!raft.settings().data.join("store/DAMAGED").exists());
}

#[tokio::test]
async fn damage_fails_no_command_and_an_intact_copy_continues_from_the_log() {
    let [data, saved] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (store, intact) = (data.path().join("store"), saved.path().join("store"));
    let mut settings = crate::support::settings(data.path(), &[("address", "127.0.0.1:7001")]);
    settings.raft.scrub_bytes_per_second = 0;
    let raft = super::start::<Shop>(settings.clone()).await.unwrap();
    raft.write(add(&name(50))).await.unwrap();
    compact(&raft).await;
    raft.node().shutdown().await;
    copy(&store, &intact);
    let raft = super::start::<Shop>(settings).await.unwrap();
    fill(&raft, 10_000).await;
    // A digest flushes the database, but keeps the log.
    raft.node().digest(ClusterTime(0)).await.unwrap();
    raft.read(|tables| (60..ROWS).for_each(|row| _ = count(tables, &name(row)))).await.unwrap();
    flip_text(&data.path().join(DATABASE), &format!("items\0\0{}", name(50)));
    // The command ignores the error of its row, and would count from 0.
    raft.write(add(&name(50))).await.unwrap_err();
    let status = raft.node().status().await;
    assert!(status.replication_error.unwrap().contains("wrong checksum"));
    assert_eq!((status.failure, status.recent_apply_failure), (None, None));
    assert!(is_unavailable(&raft.write(add("apple")).await.unwrap_err()));
    raft.node().shutdown().await;
    assert!(matches!(verdict(data.path()), Verdict::Damaged { .. }));
    let refusal = alone::<Shop>(data.path()).await.unwrap_err().to_string();
    assert!(refusal.contains("put an intact copy back"), "{refusal}");
    copy(&intact, &store);
    let raft = alone::<Shop>(data.path()).await.unwrap();
    assert_eq!(raft.write(add(&name(50))).await.unwrap(), 2, "a run that meets damage is discarded");
    raft.node().shutdown().await;
}

/// A log is whole until its first command, or if release 0.1.6 has written it.
#[tokio::test]
async fn a_restart_rebuilds_the_database_from_a_whole_log() {
    let data = tempfile::tempdir().unwrap();
    let raft = alone::<Shop>(data.path()).await.unwrap();
    raft.read(|_| ()).await.unwrap();
    raft.node().shutdown().await;
    fs::write(data.path().join(DATABASE), [7; 9000]).unwrap();
    // The last run has met the damage.
    fs::write(data.path().join("store/DAMAGED"), "").unwrap();
    let raft = alone::<Shop>(data.path()).await.unwrap();
    assert_eq!(raft.write(add("apple")).await.unwrap(), 1);
    assert!(!data.path().join("store/state.redb.damaged-1").exists());
    assert!(!data.path().join("store/DAMAGED").exists());
    raft.node().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn if_all_files_are_damaged_or_deleted_each_node_writes_a_new_one_from_its_cache() {
    let mut cluster = Cluster::start(async |settings| serve(slow_elections(settings)).await);
    cluster.node(cluster.leader().await).write(Command::Tag("pear".into(), "juicy".into())).await.unwrap();
    for id in 1..=3 {
        compact(cluster.node(id)).await;
    }
    let file = |id| cluster.node(id).settings().data.join(DATABASE);
    let before = [1, 2, 3].map(|id| RealDisk.file_id(&file(id)).unwrap());
    // The old files stay open, so that no new one gets their id.
    let _open = [1, 2, 3].map(|id| File::open(file(id)).unwrap());
    flip_text(&file(1), "juicy");
    flip(&file(2), 100, 3);
    fs::remove_dir_all(file(3).parent().unwrap()).unwrap();
    for (id, before) in (1..).zip(before) {
        sharded::until(async || RealDisk.file_id(&file(id)).is_ok_and(|it| it != before)).await;
    }
    for id in 1..=3 {
        sharded::until(async || cluster.node(id).node().status().await.storage_warning.is_none()).await;
        assert!(cluster.node(id).node().status().await.snapshot.unwrap().without_state);
    }
    (1..=3).for_each(|id| cluster.kill(id));
    (1..=3).for_each(|id| cluster.restart(id));
    for id in 1..=3 {
        until(cluster.node(id), |it| {
            it.get(ITEMS, "pear").unwrap().is_some_and(|it| it.tags.contains("juicy"))
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn self_repair_replaces_a_damaged_snapshot_of_a_store() {
    let mut cluster = Cluster::start(async |mut settings: Settings| {
        settings.raft.self_repair = true;
        serve(slow_elections(settings)).await
    });
    let leader = cluster.leader().await;
    let follower = leader % 3 + 1;
    fill(cluster.node(leader), 300).await;
    let node = cluster.node(follower).node().clone();
    sharded::until(async || node.membership().await.incarnation(node.id()) != 0).await;
    // The first round damages the header. The others damage the database, so that the leader sends its state,
    // and the last one damages that state too.
    for offset in [Some(40), None, Some(20_000)] {
        let data = cluster.node(follower).settings().data.clone();
        if offset == Some(40) {
            compact(cluster.node(follower)).await;
            compact(cluster.node(leader)).await;
        } else if offset.is_some() {
            // A node does not receive a snapshot again while it has a file with that id.
            cluster.node(leader).write(add("apple")).await.unwrap();
            compact(cluster.node(leader)).await;
        }
        cluster.kill(follower);
        let files = fs::read_dir(data.join("snapshots")).unwrap().map(|it| it.unwrap().path());
        let files = files.filter(|it| it.extension().is_some_and(|it| it == "snap"));
        if let Some(offset) = offset {
            // A snapshot without the state has only a header.
            let files = Vec::from_iter(files.filter(|it| it.metadata().unwrap().len() > offset as u64));
            assert!(!files.is_empty());
            files.iter().for_each(|it| flip(it, offset, 0));
        }
        if offset != Some(40) {
            fs::write(data.join(DATABASE), [7; 9000]).unwrap();
        }
        cluster.restart(follower);
        assert_equal_replicas(&cluster).await;
        sharded::until(async || cluster.node(follower).node().status().await.fence.is_none()).await;
    }
}

#[tokio::test]
async fn the_tool_accepts_no_database_that_is_too_old_or_missing() {
    let data = tempfile::tempdir().unwrap();
    let (file, raft) = (data.path().join(DATABASE), alone::<Shop>(data.path()).await.unwrap());
    let old = fs::read(&file).unwrap();
    raft.write(add("apple")).await.unwrap();
    compact(&raft).await;
    raft.node().shutdown().await;
    assert_eq!(verdict(data.path()), Verdict::Valid);
    fs::write(&file, old).unwrap();
    assert!(format!("{:?}", verdict(data.path())).contains("but the log begins after"));
    // Release 0.1.3 has no file `HAS-STORE`.
    fs::remove_file(data.path().join("HAS-STORE")).unwrap();
    fs::remove_dir_all(file.parent().unwrap()).and_then(|()| fs::create_dir(file.parent().unwrap())).unwrap();
    assert!(format!("{:?}", verdict(data.path())).contains("is missing"));
}

#[tokio::test]
async fn a_damaged_inner_page_with_a_valid_checksum_is_found_before_the_first_read() {
    let data = tempfile::tempdir().unwrap();
    let (file, raft) = (data.path().join(DATABASE), alone::<Shop>(data.path()).await.unwrap());
    fill(&raft, 300).await;
    compact(&raft).await;
    raft.node().shutdown().await;
    let mut bytes = fs::read(&file).unwrap();
    for page in bytes.chunks_mut(PAGE_BYTES).filter(|page| page[0] == 2) {
        let keys = Vec::from_iter((0..PAGE_BYTES).filter(|at| page[*at..].starts_with(b"row 0")));
        keys.into_iter().skip(1).take(1).for_each(|at| page[at + 4] = b'1');
    }
    fs::write(&file, bytes).unwrap();
    // Release 0.1.3 would do the same with any command.
    let database = redb::Database::open(&file).unwrap();
    let (write, rows) =
        (database.begin_write().unwrap(), redb::TableDefinition::<&[u8], &[u8]>::new("rows-1"));
    assert!(write.open_table(rows).unwrap().pop_last().unwrap().is_some());
    write.commit().unwrap();
    drop(database);
    let error = alone::<Shop>(data.path()).await.unwrap_err().to_string();
    assert!(error.contains("out of order"), "{error}");
}
