//! The store on a file system that is really full.

mod as_root {
    use std::{error::Error, fs::File, path::Path, process::ExitCode, time::Duration};

    use raft_actor::{ClusterId, ClusterTime, Status, error::SnapshotError};
    use raft_harness::small_disk::SmallDisk;
    use raft_net_http::settings::{DEFINITIONS, Sources};
    use raft_service::{
        Consistency, Position, Settings, cannot_start,
        raft_actor_client::Operator,
        store::{self, AnyTable, Store, StoreResult, StoreService, Table, Transaction},
    };

    const TEXTS: Table<u64, String> = Table::new("texts");

    /// Appends a text, and returns the number of rows.
    struct List;

    impl Store for List {
        type Command = String;
        type Output = u64;
        const TABLES: &[&dyn AnyTable] = &[&TEXTS];
        const CACHE_BYTES: usize = 256 << 10;

        fn apply(tables: &mut Transaction, _: Position, text: String) -> StoreResult<u64> {
            let last = tables.range(TEXTS, ..)?.next_back().transpose()?.map_or(0, |row| row.0);
            tables.insert(TEXTS, &(last + 1), &text).map(|()| last + 1)
        }
    }

    const TIMEOUT: Duration = Duration::from_secs(60);

    async fn until(raft: &StoreService<List>, holds: impl Fn(&Status) -> bool) {
        let polling = async {
            while !holds(&raft.node().status().await) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, polling).await.unwrap();
    }

    async fn start(data: &Path, backup: Option<&Path>) -> Result<StoreService<List>, Box<dyn Error>> {
        start_at("127.0.0.1:7001", data, backup).await
    }

    async fn start_at(
        address: &str,
        data: &Path,
        backup: Option<&Path>,
    ) -> Result<StoreService<List>, Box<dyn Error>> {
        let members = format!("1={address}");
        let flags = [
            ("node_id", "1"),
            ("address", address),
            ("members", &members),
            ("trailing_entries", "0"),
            ("request_timeout_ms", "15000"),
            ("data", data.to_str().unwrap()),
        ];
        let flags = flags.into_iter().chain(backup.map(|file| ("restore", file.to_str().unwrap())));
        let flags = flags.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let settings = Settings::read(&mut Sources { flags, ..Sources::default() }.read(DEFINITIONS)?);
        store::builder::<List>().settings(settings).start().await
    }

    #[tokio::test]
    #[ignore = "needs root, to mount a tmpfs"]
    async fn a_full_store_refuses_writes_serves_reads_and_backups_and_continues_with_space() {
        for mount in ["node/store", "node"] {
            let directory = tempfile::tempdir().unwrap();
            let disk = SmallDisk::new(directory.path().join(mount), 32).unwrap();
            let data = directory.path().join("node");
            let (mut raft, mut rows) = (start(&data, None).await.unwrap(), 0);
            while let Ok(number) = raft.write("x".repeat(30_000)).await {
                rows += 1;
                assert_eq!(number, rows);
                match rows {
                    10 => drop(raft.node().snapshot().await.unwrap()),
                    20 => disk.fill(),
                    _ => {}
                }
            }
            assert!(rows >= 20);
            // The second round follows a restart without space.
            for round in 0..2 {
                let count = raft.read(|tables| tables.range(TEXTS, ..).unwrap().map(Result::unwrap).count());
                assert!(count.await.unwrap() as u64 >= rows);
                raft.node().digest(ClusterTime(0)).await.unwrap();
                let backup = raft.node().backup(Consistency::Linearizable).await.unwrap();
                backup.write_to(ClusterId(7), &mut Vec::new()).unwrap();
                let error = raft.node().snapshot().await.unwrap_err();
                assert!(matches!(error, SnapshotError::NoSpace { .. }), "{error}");
                until(&raft, |status| status.is_log_full).await;
                if round == 0 {
                    raft.node().shutdown().await;
                    raft = start(&data, None).await.unwrap();
                }
            }
            disk.clear();
            until(&raft, |it| !it.is_log_full && !it.snapshot_lacks_space && it.storage_warning.is_none())
                .await;
            // The write that has failed may be in the log.
            let total = raft.write(String::new()).await.unwrap();
            assert!([rows + 1, rows + 2].contains(&total), "{total} after {rows}");
            raft.node().shutdown().await;
            let raft = start(&data, None).await.unwrap();
            assert_eq!(raft.write(String::new()).await.unwrap(), total + 1);
            raft.node().shutdown().await;
        }
    }

    #[tokio::test]
    #[ignore = "needs root, to mount a tmpfs"]
    async fn health_warns_about_the_volume_of_the_store_before_it_is_full() {
        let directory = tempfile::tempdir().unwrap();
        let disk = SmallDisk::new(directory.path().join("store"), 16).unwrap();
        let address = raft_harness::ports::reserve().to_string();
        let raft = start_at(&address, directory.path(), None).await.unwrap();
        tokio::spawn(raft.clone().serve(|_| {}));
        let await_alarm = async |name: &'static str| {
            let operator = Operator::new([address.clone()], TIMEOUT);
            let has_alarm = move || format!("{:?}", operator.cluster_health()).contains(name).then_some(());
            tokio::task::spawn_blocking(move || raft_harness::wait_for(TIMEOUT, name, has_alarm))
                .await
                .unwrap();
        };
        for _ in 0..60 {
            raft.write("x".repeat(120_000)).await.unwrap();
        }
        await_alarm("that a copy of the database needs").await;
        disk.fill();
        await_alarm("The disk of the directory `store` has only 0 MiB free").await;
        raft.node().shutdown().await;
    }

    #[tokio::test]
    #[ignore = "needs root, to mount a tmpfs"]
    async fn a_restore_that_does_not_fit_exits_with_75_and_continues_on_a_larger_disk() {
        let directory = tempfile::tempdir().unwrap();
        let [old, new, file] = ["old", "new", "backup"].map(|name| directory.path().join(name));
        let raft = start(&old, None).await.unwrap();
        for _ in 0..10 {
            raft.write("x".repeat(200_000)).await.unwrap();
        }
        let backup = raft.node().backup(Consistency::Linearizable).await.unwrap();
        backup.write_to(ClusterId(7), &mut File::create(&file).unwrap()).unwrap();
        raft.node().shutdown().await;

        let disk = SmallDisk::new(new.join("store"), 1).unwrap();
        let error = start(&new, Some(&file)).await.unwrap_err();
        assert!(new.join("store/state.redb").exists(), "the empty database fits");
        assert_eq!(cannot_start(error), ExitCode::from(75));
        drop(disk);
        let raft = start(&new, Some(&file)).await.unwrap();
        assert_eq!(raft.write(String::new()).await.unwrap(), 11);
        raft.node().shutdown().await;
    }
}
