//! Conformance suite for [`SnapshotStorage`]: one check per rule of its contract.
//!
//! [`check_strict`] runs all checks. For each check, it calls `fresh` to create a new, empty storage. `fresh`
//! returns a function that opens this storage. The suite calls that function several times, and each time
//! drops the open storage first. `block_on` runs a future to completion on your runtime.
//!
//! ```
//! use raft_actor_testkit::{MemorySnapshots, suite::snapshot_storage};
//!
//! let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
//! snapshot_storage::check_strict(
//!     || {
//!         let snapshots = MemorySnapshots::new();
//!         move || snapshots.clone()
//!     },
//!     |future| runtime.block_on(future),
//!     &["SnapshotStorage::scrubber", "SnapshotStorage::erase"],
//! );
//! ```

use std::{
    io::{self, Read},
    sync::mpsc,
};

use bytes::Bytes;
use futures_util::future::join;

use super::{
    log_storage::LocalFuture,
    optional::{allow_only, scrub},
    samples::{self, assert_same},
};
use raft_actor::{
    entry::{SnapshotMeta, SnapshotView},
    internal::missing::{Method, MissingMethods},
    membership::Membership,
    storage::{SnapshotStorage, StorageError},
    types::{ClusterTime, LogId, LogIndex, NodeId, Term},
};

/// Checks the contract, every field, overlapping calls, and every optional method that is not
/// [`omitted`](crate::suite). Panics if a check fails.
pub fn check_strict<L, Open>(fresh: impl Fn() -> Open, block_on: impl Fn(LocalFuture<'_>), omitted: &[&str])
where
    L: SnapshotStorage,
    Open: Fn() -> L,
{
    macro_rules! run {
        ($($line:ident),* $(,)?) => {
            $(
                println!("snapshot storage: {}", stringify!($line));
                block_on(Box::pin(async { $line(fresh()).await }));
            )*
        };
    }
    run![
        a_new_storage_has_no_snapshot,
        a_written_snapshot_is_recovered,
        an_empty_snapshot_is_valid,
        the_snapshot_with_the_highest_index_is_recovered,
        a_failed_write_leaves_no_snapshot,
        a_chunk_has_the_requested_range,
        reading_a_missing_snapshot_returns_none,
        a_snapshot_can_be_received_in_chunks,
        gaps_and_repeated_chunks_are_ignored,
        receiving_continues_after_a_restart,
        an_incomplete_snapshot_cannot_be_finished,
        another_snapshot_replaces_an_incomplete_one,
        a_received_snapshot_is_used_only_after_its_adoption,
        retain_keeps_the_newest_and_the_listed_snapshots,
    ];
    let lacking = MissingMethods::default();
    block_on(Box::pin(async {
        for (without_state, is_received) in [(false, false), (false, true), (true, false), (true, true)] {
            every_field_is_recovered(fresh(), without_state, is_received).await;
        }
        calls_do_not_affect_each_other(fresh(), &lacking).await;
    }));
    allow_only(&lacking, omitted);
}

/// Returns the metadata of a snapshot with this id, last index and size.
pub fn describe(id: u64, index: u64, size_bytes: u64) -> SnapshotMeta {
    let membership = Membership::new([(NodeId(1), "a:1".to_owned()), (NodeId(2), "b:2".to_owned())])
        .expect("the members are valid");
    SnapshotMeta {
        id,
        last: LogId::new(Term(3), LogIndex(index)),
        time: ClusterTime(77),
        membership: Box::new(membership),
        membership_log_id: LogId::new(Term(1), LogIndex(1)),
        size_bytes,
        without_state: false,
    }
}

/// Returns this number of bytes in a pattern that reveals misplaced data.
pub(super) fn content(bytes: usize) -> Vec<u8> {
    (0..bytes).map(|at| (at * 31 + at / 251) as u8).collect()
}

/// Returns a view that writes these bytes in pieces of an odd size.
pub(super) fn view(bytes: Vec<u8>) -> SnapshotView {
    Box::new(move |writer| bytes.chunks(4_099).try_for_each(|piece| writer.write_all(piece)))
}

pub(super) async fn write(storage: &dyn SnapshotStorage, id: u64, index: u64, bytes: usize) -> SnapshotMeta {
    let written = storage.write(describe(id, index, 0), view(content(bytes))).await;
    written.expect("a snapshot can be written")
}

pub(super) async fn read_back(storage: &dyn SnapshotStorage, id: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut reader = storage.open(id).await.expect("a snapshot can be opened");
    reader.read_to_end(&mut bytes).expect("the snapshot can be read");
    bytes
}

pub(super) async fn receive(
    storage: &dyn SnapshotStorage,
    snapshot: &SnapshotMeta,
    offset: u64,
    data: &[u8],
) -> u64 {
    let stored = storage.receive_chunk(snapshot, offset, Bytes::copy_from_slice(data)).await;
    stored.expect("a chunk can be received")
}

async fn a_new_storage_has_no_snapshot<L: SnapshotStorage>(open: impl Fn() -> L) {
    assert_eq!(open().recover().await.expect("the storage opens"), None);
}

async fn a_written_snapshot_is_recovered<L: SnapshotStorage>(open: impl Fn() -> L) {
    let storage = open();
    storage.recover().await.expect("the storage opens");
    let written = write(&storage, 7, 10, 700_001).await;
    assert_eq!(written, describe(7, 10, 700_001), "`write` only sets the size");
    assert_eq!(read_back(&storage, 7).await, content(700_001));
    drop(storage);
    let storage = open();
    assert_eq!(storage.recover().await.expect("the storage opens again"), Some(written));
    assert_eq!(read_back(&storage, 7).await, content(700_001));
}

async fn an_empty_snapshot_is_valid<L: SnapshotStorage>(open: impl Fn() -> L) {
    let storage = open();
    storage.recover().await.expect("the storage opens");
    let written = write(&storage, 7, 10, 0).await;
    assert_eq!(read_back(&storage, 7).await, b"");
    drop(storage);
    assert_eq!(open().recover().await.expect("the storage opens again"), Some(written));
}

async fn the_snapshot_with_the_highest_index_is_recovered<L: SnapshotStorage>(open: impl Fn() -> L) {
    let storage = open();
    storage.recover().await.expect("the storage opens");
    let newest = write(&storage, 1, 20, 5).await;
    write(&storage, 9, 9, 5).await;
    drop(storage);
    let found = open().recover().await.expect("the storage opens again");
    assert_eq!(found, Some(newest), "`recover` returns the snapshot with the highest `last.index`");
}

async fn a_failed_write_leaves_no_snapshot<L: SnapshotStorage>(open: impl Fn() -> L) {
    let storage = open();
    storage.recover().await.expect("the storage opens");
    let failing: SnapshotView = Box::new(|writer| {
        writer.write_all(&content(300_000))?;
        Err(io::Error::other("simulated error"))
    });
    let outcome = storage.write(describe(7, 10, 0), failing).await;
    assert!(outcome.is_err(), "if the view fails, `write` returns an error");
    drop(storage);
    let found = open().recover().await.expect("the storage opens again");
    assert_eq!(found, None, "if the view fails, `write` stores nothing");
}

async fn a_chunk_has_the_requested_range<L: SnapshotStorage>(open: impl Fn() -> L) {
    let storage = open();
    storage.recover().await.expect("the storage opens");
    let size = 600_000;
    write(&storage, 7, 10, size).await;
    let all = content(size);
    for (offset, bytes_max) in
        [(0, 10), (0, 262_144), (262_100, 100), (5, 600_000), (599_999, 9), (600_000, 1)]
    {
        let chunk = storage
            .read_chunk(7, offset, bytes_max)
            .await
            .expect("the chunk can be read")
            .expect("the snapshot exists");
        let end = (offset + bytes_max).min(size as u64) as usize;
        assert_eq!(chunk, all[offset as usize..end], "`read_chunk` returns {bytes_max} bytes from {offset}");
    }
}

async fn reading_a_missing_snapshot_returns_none<L: SnapshotStorage>(open: impl Fn() -> L) {
    let storage = open();
    storage.recover().await.expect("the storage opens");
    assert_eq!(storage.read_chunk(7, 0, 10).await.expect("the read succeeds"), None);
    assert!(storage.open(7).await.is_err());
}

async fn a_snapshot_can_be_received_in_chunks<L: SnapshotStorage>(open: impl Fn() -> L) {
    let storage = open();
    storage.recover().await.expect("the storage opens");
    let (all, snapshot) = (content(900_000), describe(7, 10, 900_000));
    assert_eq!(receive(&storage, &snapshot, 0, b"").await, 0, "an empty chunk changes nothing");
    let mut offset = 0;
    for part in all.chunks(100_003) {
        let next = receive(&storage, &snapshot, offset, part).await;
        assert_eq!(next, offset + part.len() as u64, "`receive_chunk` returns the number of stored bytes");
        offset = next;
    }
    storage.finish_receive(&snapshot).await.expect("the snapshot is complete");
    storage.finish_receive(&snapshot).await.expect("a repeated call succeeds");
    assert_eq!(receive(&storage, &snapshot, 0, &all[..9]).await, 900_000);
    assert_eq!(read_back(&storage, 7).await, all);
    storage.adopt_received(&snapshot).await.expect("the snapshot exists");
    storage.adopt_received(&snapshot).await.expect("a repeated call succeeds");
    storage.discard_received(&snapshot).await.expect("an adopted snapshot can be discarded");
    drop(storage);
    let storage = open();
    assert_eq!(storage.recover().await.expect("the storage opens again"), Some(snapshot));
    assert_eq!(read_back(&storage, 7).await, all);
}

async fn gaps_and_repeated_chunks_are_ignored<L: SnapshotStorage>(open: impl Fn() -> L) {
    let storage = open();
    storage.recover().await.expect("the storage opens");
    let (all, snapshot) = (content(1000), describe(7, 10, 1000));
    assert_eq!(receive(&storage, &snapshot, 0, &all[..400]).await, 400);
    assert_eq!(receive(&storage, &snapshot, 500, &all[500..]).await, 400, "a chunk after a gap is ignored");
    assert_eq!(receive(&storage, &snapshot, 0, &all[..300]).await, 400, "a repeated chunk is ignored");
    assert_eq!(
        receive(&storage, &snapshot, 300, &all[300..600]).await,
        600,
        "the new part of a chunk is kept"
    );
    assert_eq!(receive(&storage, &snapshot, 600, &all[600..]).await, 1000);
    storage.finish_receive(&snapshot).await.expect("the snapshot is complete");
    assert_eq!(read_back(&storage, 7).await, all);
}

async fn receiving_continues_after_a_restart<L: SnapshotStorage>(open: impl Fn() -> L) {
    let storage = open();
    storage.recover().await.expect("the storage opens");
    let (all, snapshot) = (content(800_000), describe(7, 10, 800_000));
    assert_eq!(receive(&storage, &snapshot, 0, &all[..700_000]).await, 700_000);
    drop(storage);
    let storage = open();
    assert_eq!(
        storage.recover().await.expect("the storage opens again"),
        None,
        "an incomplete snapshot is not recovered"
    );
    let next = receive(&storage, &snapshot, 0, b"").await;
    assert!(next <= 700_000, "`receive_chunk` counts only stored bytes, not {next}");
    assert_eq!(receive(&storage, &snapshot, next, &all[next as usize..]).await, 800_000);
    storage.finish_receive(&snapshot).await.expect("the snapshot is complete");
    assert_eq!(read_back(&storage, 7).await, all);
}

async fn an_incomplete_snapshot_cannot_be_finished<L: SnapshotStorage>(open: impl Fn() -> L) {
    let storage = open();
    storage.recover().await.expect("the storage opens");
    let snapshot = describe(7, 10, 10);
    receive(&storage, &snapshot, 0, b"nine byte").await;
    let outcome = storage.finish_receive(&snapshot).await;
    assert!(matches!(outcome, Err(StorageError::Contract(_))), "`finish_receive` rejects it: {outcome:?}");
}

async fn another_snapshot_replaces_an_incomplete_one<L: SnapshotStorage>(open: impl Fn() -> L) {
    let storage = open();
    storage.recover().await.expect("the storage opens");
    let (one, other) = (describe(7, 10, 6), describe(8, 12, 5));
    receive(&storage, &one, 0, b"first").await;
    assert_eq!(receive(&storage, &other, 0, b"other").await, 5);
    storage.finish_receive(&other).await.expect("the snapshot is complete");
    assert_eq!(read_back(&storage, 8).await, b"other");
}

async fn a_received_snapshot_is_used_only_after_its_adoption<L: SnapshotStorage>(open: impl Fn() -> L) {
    let storage = open();
    storage.recover().await.expect("the storage opens");
    let own = write(&storage, 1, 10, 5).await;
    let (rejected, replaced, adopted) = (describe(7, 20, 5), describe(8, 30, 5), describe(9, 40, 5));
    for received in [&rejected, &replaced, &adopted] {
        assert_eq!(receive(&storage, received, 0, b"later").await, 5);
        storage.finish_receive(received).await.expect("the snapshot is complete");
        storage.retain(&[]).await.expect("`retain` succeeds");
        assert!(storage.open(received.id).await.is_ok(), "`retain` keeps a snapshot that is set aside");
        assert_eq!(read_back(&storage, received.id).await, b"later", "`retain` does not change it");
        if received == &rejected {
            storage.discard_received(received).await.expect("the snapshot exists");
            assert!(storage.open(received.id).await.is_err(), "the snapshot was discarded");
            assert_eq!(receive(&storage, received, 0, b"").await, 0, "the snapshot can be received again");
        }
    }
    assert!(storage.open(replaced.id).await.is_err(), "the next snapshot has replaced it");
    let missing = storage.adopt_received(&replaced).await;
    assert!(matches!(missing, Err(StorageError::Contract(_))), "`adopt_received` rejects it: {missing:?}");
    storage.adopt_received(&adopted).await.expect("the snapshot exists");
    storage.retain(&[]).await.expect("`retain` succeeds");
    assert!(storage.open(own.id).await.is_err(), "there is a newer snapshot");
    drop(storage);
    let newest = open().recover().await.expect("the storage opens again");
    assert_eq!(newest, Some(adopted), "`retain` keeps the newest snapshot, and `recover` returns it");
}

async fn retain_keeps_the_newest_and_the_listed_snapshots<L: SnapshotStorage>(open: impl Fn() -> L) {
    let storage = open();
    storage.recover().await.expect("the storage opens");
    for id in 1..=4 {
        write(&storage, id, id * 10, 5).await;
    }
    storage.retain(&[2, 99]).await.expect("`retain` succeeds");
    for (id, is_there) in [(1, false), (2, true), (3, false), (4, true)] {
        let chunk = storage.read_chunk(id, 0, 5).await.expect("the read succeeds");
        assert_eq!(chunk.is_some(), is_there, "`retain` keeps only the newest and the listed: {id}");
    }
    let (sender, receiver) = mpsc::channel();
    let view: SnapshotView = Box::new(move |writer| {
        sender.send(()).expect("the test waits for the message");
        writer.write_all(b"later")
    });
    storage.write(describe(5, 50, 0), view).await.expect("the snapshot can be written");
    receiver.recv().expect("the storage calls the view");
    drop(storage);
    let newest = open().recover().await.expect("the storage opens again").expect("there is a snapshot");
    assert_eq!(newest.id, 5);
}

async fn every_field_is_recovered<L: SnapshotStorage>(
    open: impl Fn() -> L,
    is_bare: bool,
    is_received: bool,
) {
    let (storage, snapshot) = (open(), samples::snapshot(is_bare));
    storage.recover().await.expect("the storage opens");
    // As text, or in 32 bits, this index would be the higher one.
    write(&storage, 1, 999, 5).await;
    if is_received {
        receive(&storage, &snapshot, 0, &content(5)).await;
        storage.finish_receive(&snapshot).await.expect("the snapshot is complete");
        storage.adopt_received(&snapshot).await.expect("the snapshot exists");
    } else {
        let written = storage.write(snapshot.clone(), view(content(5))).await;
        assert_same(&written.expect("a snapshot can be written"), &snapshot, "`write` only sets the size");
    }
    drop(storage);
    let found = open().recover().await.expect("the storage opens again");
    assert_same(&found, &Some(snapshot), "`recover` returns every field of the newest snapshot");
}

async fn calls_do_not_affect_each_other<L: SnapshotStorage>(open: impl Fn() -> L, lacking: &MissingMethods) {
    const RULE: &str = "`write`, `retain` and `erase` keep the newest, the listed and a newer transfer";
    let storage = open();
    storage.recover().await.expect("the storage opens");
    let scrubber = storage.scrubber();
    lacking.add_if(scrubber.is_none(), Method::SnapshotScrubber);
    write(&storage, 1, 10, 100).await;
    write(&storage, 2, 20, 200).await;
    let scrubber = scrub(scrubber).await;
    let (all, arriving) = (content(600_000), describe(9, 90, 600_000));
    join(receive(&storage, &arriving, 0, &all[..300_000]), write(&storage, 3, 30, 400_000)).await;
    storage.retain(&[2]).await.expect("`retain` succeeds");
    lacking.add_if(!erase(&storage).await, Method::SnapshotErase);
    assert_eq!(receive(&storage, &arriving, 300_000, &all[300_000..]).await, 600_000, "{RULE}");
    storage.finish_receive(&arriving).await.expect("the snapshot is complete");
    let _scrubber = scrub(scrubber).await;
    drop(storage);
    println!("snapshot storage: a scrubber does not keep the storage locked");
    let storage = open();
    let newest = storage.recover().await.expect("the storage opens again").map(|it| it.id);
    assert_eq!(newest, Some(3), "`recover` returns the newest snapshot, but not one that is set aside");
    for (id, bytes) in [(2, 200), (3, 400_000), (9, 600_000)] {
        assert!(storage.open(id).await.is_ok() && read_back(&storage, id).await == content(bytes), "{RULE}");
    }
    let outdated = describe(8, 30, 5);
    receive(&storage, &outdated, 0, &content(5)).await;
    storage.finish_receive(&outdated).await.expect("the snapshot is complete");
    let rule = "`erase` deletes a received snapshot that is not newer than the newest normal one";
    assert!(!erase(&storage).await || storage.open(outdated.id).await.is_err(), "{rule}");
}

/// Returns whether the storage supports `erase`.
async fn erase(storage: &impl SnapshotStorage) -> bool {
    match storage.erase().await {
        Err(StorageError::Unsupported) => false,
        result => result.map(|()| true).expect("`erase` succeeds"),
    }
}
