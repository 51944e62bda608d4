//! Checks of every field, of overlapping calls, and of the optional methods.

use futures_util::future::join;

use super::{LocalFuture, check, content, describe, read_back, receive, view, write};
use crate::suite::{
    optional::{Lacking, scrub},
    samples::{self, assert_same},
};
use raft_actor::{internal::missing::Method, storage::SnapshotStorage};

/// Runs [`check`], and also checks every field, overlapping calls, and every optional method that is not
/// [`omitted`](crate::suite). Panics if a check fails.
pub fn check_strict<L, Open>(fresh: impl Fn() -> Open, block_on: impl Fn(LocalFuture<'_>), omitted: &[&str])
where
    L: SnapshotStorage,
    Open: Fn() -> L,
{
    check(&fresh, &block_on);
    let mut lacking = Lacking::default();
    block_on(Box::pin(async {
        for (without_state, is_received) in [(false, false), (false, true), (true, false), (true, true)] {
            every_field_is_recovered(fresh(), without_state, is_received).await;
        }
        calls_do_not_affect_each_other(fresh(), &mut lacking).await;
    }));
    lacking.allow_only(omitted);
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

async fn calls_do_not_affect_each_other<L: SnapshotStorage>(open: impl Fn() -> L, lacking: &mut Lacking) {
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
    lacking.defaults.watch(|| storage.erase()).await.expect("`erase` succeeds");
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
    storage.erase().await.expect("`erase` succeeds");
    let is_default = lacking.defaults.names().contains(Method::SnapshotErase.name());
    let rule = "`erase` deletes a received snapshot that is not newer than the newest normal one";
    assert!(is_default || storage.open(outdated.id).await.is_err(), "{rule}");
}
