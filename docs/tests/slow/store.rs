//! The store on a file system that is really full.

mod as_root {
    use std::{error::Error, fs::File, path::Path, process::ExitCode};

    use raft_actor::ClusterId;
    use raft_harness::small_disk::SmallDisk;
    use raft_net_http::settings::{DEFINITIONS, Sources};
    use raft_service::{
        Consistency, Position, Settings, cannot_start,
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

    async fn start(data: &Path, backup: Option<&Path>) -> Result<StoreService<List>, Box<dyn Error>> {
        let flags = [
            ("node_id", "1"),
            ("address", "127.0.0.1:7001"),
            ("members", "1=127.0.0.1:7001"),
            ("trailing_entries", "0"),
            ("request_timeout_ms", "60000"),
            ("data", data.to_str().unwrap()),
        ];
        let flags = flags.into_iter().chain(backup.map(|file| ("restore", file.to_str().unwrap())));
        let flags = flags.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let settings = Settings::read(&mut Sources { flags, ..Sources::default() }.read(DEFINITIONS)?);
        store::builder::<List>().settings(settings).start().await
    }

    #[tokio::test]
    #[ignore = "needs root, to mount a tmpfs"]
    async fn each_write_counts_once_after_a_full_disk_has_stopped_the_store() {
        for mount in ["node/store", "node"] {
            let directory = tempfile::tempdir().unwrap();
            let disk = SmallDisk::new(directory.path().join(mount), 32).unwrap();
            let data = directory.path().join("node");
            let (raft, mut rows) = (start(&data, None).await.unwrap(), 0);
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
            raft.node().snapshot().await.unwrap_err();
            let reason = raft.node().stopped().await.unwrap();
            assert!(
                reason.contains("No space left") && reason.contains("no command is the cause"),
                "{reason}"
            );
            raft.node().shutdown().await;
            // A supervisor restarts the node before there is space. The start itself may still fit.
            match start(&data, None).await {
                Ok(raft) => _ = raft.node().shutdown().await,
                Err(error) => assert_eq!(cannot_start(error), ExitCode::from(75)),
            }
            disk.clear();
            let raft = start(&data, None).await.unwrap();
            let added = raft.write(String::new()).await.unwrap() - rows;
            // On a disk of its own, the log always has the failed write.
            assert!(added == 2 || (added == 1 && mount == "node"), "{added}");
            raft.node().shutdown().await;
        }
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
