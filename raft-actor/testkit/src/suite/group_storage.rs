//! Conformance suite for [`GroupStorage`]. Check the log and the snapshots of a group with their own suites.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;

use super::{
    log_storage::{LocalFuture, Model, append, commands, term_and_vote, truncate},
    optional::{allow_only, on_thread},
    snapshot_storage::{content, read_back, write},
};
use raft_actor::{
    internal::missing::{Method, MissingMethods},
    storage::{GroupStorage, StorageError, Storages},
    types::{GroupId, LogId, LogIndex, Term},
};

/// Their names begin alike, or their lowest bytes are equal.
const GROUPS: [u32; 4] = [0, 1, 10, 65_537];

/// Checks that groups keep their data apart, and checks `remove` and every optional method that is not
/// [`omitted`](crate::suite). Panics if a check fails.
///
/// `open` opens a storage that is empty at first. The suite calls it several times, and each time drops the
/// open storage first. `block_on` runs a future to completion on your runtime.
pub fn check_strict<G: GroupStorage>(
    open: impl Fn() -> G,
    block_on: impl Fn(LocalFuture<'_>),
    omitted: &[&str],
) {
    let lacking = MissingMethods::default();
    block_on(Box::pin(async {
        let storage = Arc::new(open());
        let groups = join_all(GROUPS.map(|group| fill(&storage, group))).await;
        let models = Vec::from_iter(GROUPS.into_iter().zip(groups).map(|(group, it)| (group, it.1)));
        drop(storage);
        let storage = Arc::new(open());
        check_groups(&storage, &models, &lacking).await;
        for group in [1, 1, 7] {
            let removed = call(&storage, move |it| it.remove(GroupId(group))).await;
            removed.expect("`remove` succeeds, even if the group has no data");
        }
        drop(storage);
        let rest = Vec::from_iter(models.into_iter().filter(|(group, _)| *group != 1));
        let storage = Arc::new(open());
        check_groups(&storage, &rest, &lacking).await;
        if !lacking.contains(Method::Damage) {
            let repaired = call(&storage, |it| it.repair(GroupId(10), Duration::ZERO)).await;
            let is_unsupported = matches!(repaired, Err(StorageError::Unsupported));
            assert!(!is_unsupported, "a storage that implements `damage` also needs `GroupStorage::repair`");
        }
    }));
    allow_only(&lacking, omitted);
}

async fn call<G: GroupStorage, T: Send + 'static>(
    storage: &Arc<G>,
    work: impl FnOnce(&G) -> T + Send + 'static,
) -> T {
    let storage = storage.clone();
    on_thread(move || work(&storage)).await
}

async fn open_group(storage: &Arc<impl GroupStorage>, group: u32, model: &Model, rule: &str) -> Storages {
    let opened = call(storage, move |it| it.open(GroupId(group))).await;
    let mut storages = opened.expect("several groups can be open at a time");
    let state = storages.log.recover().await.expect("the log of a group opens");
    let snapshot = storages.snapshots.recover().await.expect("the snapshots of a group open");
    let found = (state.hard_state, state.purged(), state.last(), snapshot.map(|it| it.size_bytes));
    let size = (!model.entries.is_empty()).then_some(u64::from(group));
    assert_eq!(found, (model.hard_state, model.purged, model.last(), size), "group {group}: {rule}");
    model.check(&mut *storages.log, &state).await;
    storages
}

/// All groups use the same indexes and snapshot ids, with different contents.
async fn fill(storage: &Arc<impl GroupStorage>, group: u32) -> (Storages, Model) {
    let (mut model, term) = (Model::default(), u64::from(group) + 1);
    let mut storages = open_group(storage, group, &model, "`open` returns empty storages at first").await;
    let writes =
        [term_and_vote(term, Some(term)), append(commands(1, 20, term)), truncate(9 + term % 7, vec![])];
    let through = LogId::new(Term(term), LogIndex(1 + term % 7));
    super::log_storage::write(&mut *storages.log, &mut model, &writes).await;
    storages.log.purge(through).await.expect("a write to another group changes no entry");
    model.purge(through);
    write(&*storages.snapshots, 1, through.index.0, group as usize).await;
    storages.snapshots.retain(&[]).await.expect("`retain` succeeds");
    (storages, model)
}

async fn check_groups(storage: &Arc<impl GroupStorage>, models: &[(u32, Model)], lacking: &MissingMethods) {
    match call(storage, |it| it.stored_groups()).await {
        Err(StorageError::Unsupported) => lacking.add_if(true, Method::StoredGroups),
        stored => {
            let mut stored = Vec::from_iter(stored.expect("`stored_groups` succeeds").iter().map(|it| it.0));
            stored.sort_unstable();
            let rule = "`stored_groups` returns the groups with data, and `remove` deletes only that of one";
            assert_eq!(stored, Vec::from_iter(models.iter().map(|it| it.0)), "{rule}");
        }
    }
    lacking.or_default(Method::ProtectReplicas, storage.protect_replicas(&[]));
    let damage = lacking.or_default(Method::Damage, call(storage, |it| it.damage(GroupId(10))).await);
    assert!(damage.is_none(), "`damage` returns `None` for an intact group");
    for (group, model) in models {
        const RULE: &str = "`open` returns what this group has stored, whatever happens to other groups";
        let storages = open_group(storage, *group, model, RULE).await;
        assert!(read_back(&*storages.snapshots, 1).await == content(*group as usize), "{RULE}");
    }
}
