//! A build that can't read the stored rows, and the data of the other form.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use raft_service::{
    ClusterTime, Consistency, Position, Service,
    raft_actor::{
        ClusterId,
        status::{Evidence, Health},
    },
    store::{AnyTable, Store, StoreResult, StoreService, Table, Transaction},
};
use serde::{Serialize, de::DeserializeOwned};

use super::{Shop, add, alone, restored};
use crate::{
    sharded,
    support::{self, Counters, settings},
};

/// Stores a padded number, which one build decodes as `u64` and another one as `u8`.
struct Numbers<N>(N);

impl<N: PartialEq + Serialize + DeserializeOwned + TryFrom<u64> + 'static> Store for Numbers<N> {
    type Command = (u32, u64);
    type Output = ();
    const TABLES: &[&dyn AnyTable] = &[&Table::<u32, (N, String)>::new("numbers")];

    fn apply(tables: &mut Transaction, _: Position, (key, number): (u32, u64)) -> StoreResult<()> {
        let value = (N::try_from(number).ok().unwrap(), "x".repeat(500_000));
        tables.insert(Table::<u32, (N, String)>::new("numbers"), &key, &value)
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

async fn warning<S: Store>(raft: &StoreService<S>) -> String {
    raft.node().status().await.storage_warning.unwrap_or_default()
}

async fn health<S: Store>(raft: &StoreService<S>) -> Health {
    let mut evidence = Evidence::default();
    evidence.groups.insert(raft.node().group(), raft.node().status().await);
    Health::of(&BTreeMap::from([(raft.node().id(), evidence)]))
}

#[tokio::test]
async fn a_new_build_is_not_healthy_until_it_has_decoded_the_last_row() {
    let data = tempfile::tempdir().unwrap();
    let old = alone::<Numbers<u64>>(data.path()).await.unwrap();
    for key in 0..30 {
        old.write((key, if key == 29 { 1000 } else { 1 })).await.unwrap();
    }
    old.node().shutdown().await;
    let old = alone::<Numbers<u64>>(data.path()).await.unwrap();
    assert_eq!(warning(&old).await, "", "an ordinary restart checks nothing");
    old.node().shutdown().await;

    // A restart must not end the report.
    for _ in 0..2 {
        let new = alone::<Numbers<u8>>(data.path()).await.unwrap();
        sharded::until(async || {
            assert!(!health(&new).await.is_working());
            warning(&new).await.contains("cannot decode a row of the table `numbers`")
        })
        .await;
        new.node().shutdown().await;
    }
    let new = alone::<Numbers<u8>>(data.path()).await.unwrap();
    new.read(|_| ()).await.unwrap();
    new.node().digest(ClusterTime(0)).await.unwrap_err();
    assert!(health(&new).await.alarms.keys().any(|alarm| alarm.name == "digest_failed"));
    new.write((29, 2)).await.unwrap();
    new.node().digest(ClusterTime(0)).await.unwrap();
    sharded::until(async || health(&new).await.is_healthy()).await;
    new.node().shutdown().await;
}

fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let content = |path: PathBuf| {
        if path.is_dir() { files(&path) } else { [(path.clone(), fs::read(path).unwrap())].into() }
    };
    paths.flat_map(content).collect()
}

async fn in_memory(data: &Path) -> Result<Service<Counters>, Box<dyn std::error::Error>> {
    Service::builder(Counters::default())
        .settings(settings(data, &[("address", "127.0.0.1:7001")]))
        .start()
        .await
}

#[tokio::test]
async fn the_data_of_a_service_in_memory_is_refused_and_stays_unchanged() {
    let data = tempfile::tempdir().unwrap();
    for (total, has_snapshot) in [(1, false), (2, true), (3, true)] {
        let raft = in_memory(data.path()).await.unwrap();
        assert_eq!(raft.write(support::add("a", 1)).await.unwrap(), total);
        if has_snapshot {
            raft.node().snapshot().await.unwrap();
            // A shutdown does not wait until the previous snapshot is deleted.
            let names = || fs::read_dir(data.path().join("snapshots")).unwrap().flatten().map(|it| it.path());
            sharded::until(async || {
                names().filter(|it| it.extension() == Some("snap".as_ref())).count() == 1
            })
            .await;
        }
        raft.node().shutdown().await;
        // The guide suggests a volume there.
        fs::create_dir_all(data.path().join(if total == 3 { "store" } else { "" })).unwrap();
        let before = files(data.path());
        let error = alone::<Shop>(data.path()).await.unwrap_err().to_string();
        assert!(error.contains("not that of a store"), "{error}");
        if !has_snapshot {
            let backup = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/store/format-1.backup");
            let error = restored::<Shop>(data.path(), &backup).await.unwrap_err().to_string();
            assert!(error.contains("not that of a store"), "{error}");
        }
        assert!(files(data.path()) == before);
    }
}

#[tokio::test]
async fn an_empty_database_of_an_earlier_attempt_misleads_neither_form() {
    let data = tempfile::tempdir().unwrap();
    let raft = in_memory(data.path()).await.unwrap();
    raft.write(support::add("a", 1)).await.unwrap();
    raft.node().snapshot().await.unwrap();
    raft.node().shutdown().await;
    fs::create_dir(data.path().join("store")).unwrap();
    fs::write(data.path().join(super::DATABASE), "").unwrap();
    let error = alone::<Shop>(data.path()).await.unwrap_err().to_string();
    assert!(error.contains("not that of a store"), "{error}");
    let raft = in_memory(data.path()).await.unwrap();
    assert_eq!(raft.write(support::add("a", 1)).await.unwrap(), 2);
    raft.node().shutdown().await;
}

#[tokio::test]
async fn the_data_of_a_store_is_refused_in_memory_even_without_its_database() {
    let [data, aside] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    // Release 0.1.3 has no file `HAS-STORE`.
    for (apples, lost) in [(1, "HAS-STORE"), (2, "store")] {
        let raft = alone::<Shop>(data.path()).await.unwrap();
        assert_eq!(raft.write(add("apple")).await.unwrap(), apples);
        raft.node().shutdown().await;
        fs::rename(data.path().join(lost), aside.path().join(lost)).unwrap();
        let before = files(data.path());
        let error = in_memory(data.path()).await.unwrap_err().to_string();
        assert!(error.contains("is that of a store"), "{error}");
        assert!(files(data.path()) == before);
    }
    fs::rename(aside.path().join("store"), data.path().join("store")).unwrap();
    assert_eq!(alone::<Shop>(data.path()).await.unwrap().write(add("apple")).await.unwrap(), 3);
}

#[tokio::test]
async fn the_right_program_restores_a_backup_after_the_wrong_one_has_failed() {
    let data = tempfile::tempdir().unwrap();
    let [shop, counters, of_shop, of_counters] = ["1", "2", "3", "4"].map(|name| data.path().join(name));
    let raft = alone::<Shop>(&shop).await.unwrap();
    raft.write(add("apple")).await.unwrap();
    super::back_up(&raft, &of_shop).await;
    let raft = in_memory(&counters).await.unwrap();
    raft.write(support::add("a", 1)).await.unwrap();
    let backup = raft.node().backup(Consistency::Linearizable).await.unwrap();
    backup.write_to(ClusterId(7), &mut fs::File::create(&of_counters).unwrap()).unwrap();
    let restore_in_memory = async |data: &Path, file: &Path| {
        let settings = settings(data, &[("address", "127.0.0.1:7001"), ("restore", file.to_str().unwrap())]);
        Service::builder(Counters::default()).settings(settings).start().await
    };

    let [first, second] = ["first", "second"].map(|name| data.path().join(name));
    restore_in_memory(&first, &of_shop).await.unwrap_err();
    assert_eq!(restored::<Shop>(&first, &of_shop).await.unwrap().write(add("apple")).await.unwrap(), 2);
    restored::<Shop>(&second, &of_counters).await.unwrap_err();
    let raft = restore_in_memory(&second, &of_counters).await.unwrap();
    assert_eq!(raft.write(support::add("a", 1)).await.unwrap(), 2);
}
