//! The store on a file system that is really full.

mod as_root {
    use std::{
        error::Error,
        fs::{self, File},
        io::{self, Read},
        path::{Path, PathBuf},
        process::ExitCode,
        sync::Arc,
        time::Duration,
    };

    use raft_actor::{
        BatchStateMachine, ClusterId, ClusterTime, NodeId, Status, error::SnapshotError,
        state_machine::Records,
    };
    use raft_harness::small_disk::SmallDisk;
    use raft_net_http::settings::{DEFINITIONS, Sources};
    use raft_service::{
        Consistency, Position, Settings, cannot_start,
        raft_actor_client::Operator,
        store::{self, AnyTable, Store, StoreMachine, StoreResult, StoreService, Table, Transaction, View},
    };
    use raft_storage_file::internal::Place;
    use tokio::task::JoinHandle;

    const TEXTS: Table<u64, String> = Table::new("texts");

    /// A snapshot whose first read fills the disk, once the new database exists.
    struct Trap<'a>(&'a [u8], Option<(&'a SmallDisk, PathBuf)>);

    impl Read for Trap<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            if let Some((disk, _)) = self.1.take_if(|(_, file)| file.exists()) {
                disk.fill();
            }
            self.0.read(buffer)
        }
    }

    /// Appends a text, and returns the number of rows.
    struct List;

    impl Store for List {
        type Command = String;
        type Output = u64;
        const TABLES: &[&dyn AnyTable] = &[&TEXTS];
        const CACHE_BYTES: usize = 256 << 10;

        fn apply(tables: &mut Transaction, _: Position, text: String) -> StoreResult<u64> {
            let last = tables.range(TEXTS, ..)?.next_back().transpose()?.map_or(0, |row| row.0);
            tables.create(TEXTS, &(last + 1), &text).map(|()| last + 1)
        }

        fn is_refusal(_: &u64) -> bool {
            false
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
        start_at(1, &["127.0.0.1:7001".to_owned()], data, backup).await
    }

    async fn start_at(
        node: usize,
        addresses: &[String],
        data: &Path,
        backup: Option<&Path>,
    ) -> Result<StoreService<List>, Box<dyn Error>> {
        let members = Vec::from_iter((1..).zip(addresses).map(|(id, address)| format!("{id}={address}")));
        let (id, members) = (node.to_string(), members.join(","));
        let flags = [
            ("node_id", &*id),
            ("address", &addresses[node - 1]),
            ("members", &members),
            ("join", "false"),
            ("trailing_entries", "0"),
            ("trust_loopback", "true"),
            ("request_timeout_ms", "15000"),
            ("data", data.to_str().unwrap()),
        ];
        let flags = flags.into_iter().chain(backup.map(|file| ("restore", file.to_str().unwrap())));
        let flags = flags.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let mut settings = Settings::read(&mut Sources { flags, ..Sources::default() }.read(DEFINITIONS)?);
        if addresses.len() > 1 {
            // A busy machine must cause no election, because `Trio` needs node 1 as its leader.
            settings.raft.election_timeout_min = Duration::from_millis(1500);
            settings.raft.election_timeout_max = Duration::from_millis(2500);
        }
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
                let count = raft.read(count);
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
        let raft = start_at(1, std::slice::from_ref(&address), directory.path(), None).await.unwrap();
        tokio::spawn(raft.clone().serve(|_| {}));
        let await_alarm = async |name: &'static str| {
            let operator = Operator::new([address.clone()], TIMEOUT);
            let has_alarm = move || format!("{:?}", operator.cluster_health()).contains(name).then_some(());
            tokio::task::spawn_blocking(move || raft_harness::wait_for(TIMEOUT, name, has_alarm))
                .await
                .unwrap();
        };
        for _ in 0..60 {
            // Each row takes 128 KiB.
            raft.write("x".repeat(66_000)).await.unwrap();
        }
        await_alarm("that a copy of the database needs").await;
        disk.fill();
        await_alarm("The disk of the directory `store` has only 0 MiB free").await;
        raft.node().shutdown().await;
    }

    /// Three nodes, each with a small disk for one of its directories. The last one is down, and needs a
    /// snapshot. The first one leads.
    struct Trio {
        running: Vec<StoreService<List>>,
        servers: Vec<JoinHandle<ExitCode>>,
        disks: Vec<Arc<SmallDisk>>,
        addresses: Vec<String>,
        directory: tempfile::TempDir,
    }

    impl Trio {
        async fn new(volume: &str) -> Trio {
            let directory = tempfile::tempdir().unwrap();
            let disk = |node| SmallDisk::new(directory.path().join(format!("{node}/{volume}")), 32).unwrap();
            let addresses = Vec::from_iter((0..3).map(|_| raft_harness::ports::reserve().to_string()));
            let mut trio = Trio {
                running: Vec::new(),
                servers: Vec::new(),
                disks: (1..=3).map(disk).map(Arc::new).collect(),
                addresses,
                directory,
            };
            for _ in 0..3 {
                trio.start_next().await;
            }
            let leader = trio.running[0].clone();
            leader.write(String::new()).await.unwrap();
            while leader.node().status().await.leader != Some(NodeId(1)) {
                for raft in &trio.running {
                    let _ = raft.node().transfer_leadership(Some(NodeId(1))).await;
                }
            }
            let behind = trio.running[2].clone();
            behind.read(|_| ()).await.unwrap();
            let last = behind.node().status().await.applied_index;
            trio.stop_last().await;
            // The leader keeps entries for a peer that has just responded.
            while leader.node().status().await.first_index <= last.next() {
                leader.write("x".repeat(1000)).await.unwrap();
                leader.node().snapshot().await.unwrap();
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            trio
        }

        async fn start_next(&mut self) -> StoreService<List> {
            let node = self.running.len() + 1;
            let data = self.directory.path().join(node.to_string());
            let raft = start_at(node, &self.addresses, &data, None).await.unwrap();
            self.servers.push(tokio::spawn(raft.clone().serve(|_| {})));
            self.running.push(raft.clone());
            raft
        }

        /// Returns when the port is free.
        async fn stop_last(&mut self) {
            self.running.pop().unwrap().node().shutdown().await;
            _ = self.servers.pop().unwrap().await.unwrap();
        }

        async fn stop(self) {
            for raft in &self.running {
                raft.node().shutdown().await;
            }
        }
    }

    fn count(tables: &View) -> usize {
        tables.range(TEXTS, ..).unwrap().map(Result::unwrap).count()
    }

    #[tokio::test]
    #[ignore = "needs root, to mount a tmpfs"]
    async fn a_node_serves_its_old_rows_while_a_snapshot_waits_for_space() {
        for (volume, full_node) in [("store", 2), ("snapshots", 0)] {
            let mut trio = Trio::new(volume).await;
            trio.disks[full_node].fill();
            let behind = trio.start_next().await;
            until(&trio.running[full_node], |it| format!("{it:?}").to_lowercase().contains("no space")).await;
            assert_eq!(behind.read_with(Consistency::Local, count).await.unwrap(), 1);
            behind.node().backup(Consistency::Local).await.unwrap();
            behind.node().digest(ClusterTime(0)).await.unwrap();
            trio.disks[full_node].clear();
            let applied = trio.running[0].node().status().await.applied_index;
            until(&behind, |it| it.applied_index >= applied).await;
            trio.stop().await;
        }
    }

    fn lacks_space(status: &Status) -> bool {
        status.replication_error.as_ref().is_some_and(|error| error.contains("no space"))
    }

    #[test]
    #[ignore = "needs root, to mount a tmpfs"]
    fn an_install_continues_after_another_program_has_filled_the_disk_in_its_middle() {
        let directory = tempfile::tempdir().unwrap();
        let disk = SmallDisk::new(directory.path().join("store"), 32).unwrap();
        let mut machine =
            StoreMachine::<List>::open(&Place::on_real_disk(directory.path(), NodeId(1), false), None)
                .unwrap();
        let mut snapshot = Vec::new();
        machine.snapshot().unwrap().unwrap()(&mut snapshot).unwrap();

        let mut trap = Trap(&snapshot, Some((&disk, directory.path().join("store/state.part"))));
        let error = machine.restore(&Records::new(), &mut trap).unwrap_err().to_string();
        assert!(trap.1.is_none() && error.to_lowercase().contains("no space"), "{error}");
        disk.clear();
        machine.restore(&Records::new(), &mut &*snapshot).unwrap();
    }

    #[tokio::test]
    #[ignore = "needs root, to mount a tmpfs"]
    async fn a_replaced_database_ends_the_error_about_space_without_a_write() {
        let mut trio = Trio::new("snapshots").await;
        let last = trio.start_next().await;
        last.read(count).await.unwrap();
        // The node would otherwise restore the snapshot that it has received.
        let rows = last.write(String::new()).await.unwrap() as usize;
        // A forwarded write can return before this node has applied it.
        last.read(count).await.unwrap();
        last.node().snapshot().await.unwrap();
        trio.stop_last().await;
        let file = trio.directory.path().join("3/store/state.redb");
        fs::remove_file(&file).and_then(|()| fs::write(&file, [7; 9000])).unwrap();
        trio.disks[2].fill();
        let damaged = trio.start_next().await;
        until(&damaged, lacks_space).await;
        trio.disks[2].clear();
        until(&damaged, |it| it.replication_error.is_none()).await;
        assert_eq!(damaged.read(count).await.unwrap(), rows);
        trio.stop().await;
    }

    #[tokio::test]
    #[ignore = "needs root, to mount a tmpfs"]
    async fn a_small_volume_for_snapshots_does_not_shorten_the_log() {
        let directory = tempfile::tempdir().unwrap();
        let _disk = SmallDisk::new(directory.path().join("snapshots"), 1).unwrap();
        let raft = start(directory.path(), None).await.unwrap();
        // The snapshot of the initial state ends before the first command.
        raft.write(String::new()).await.unwrap();
        let first_command = raft.node().status().await.last_log_id.index;
        // The disks report their space every second.
        for _ in 0..20 {
            raft.write("x".repeat(300_000)).await.unwrap();
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        assert!(raft.node().status().await.first_index <= first_command);
        raft.node().shutdown().await;
    }

    #[tokio::test]
    #[ignore = "needs root, to mount a tmpfs"]
    async fn a_full_leader_hands_over_if_a_voter_needs_its_snapshot() {
        let mut trio = Trio::new("").await;
        trio.disks[0].fill();
        while trio.running[0].write("x".repeat(30_000)).await.is_ok() {}
        trio.start_next().await;
        until(&trio.running[1], |it| it.leader == Some(NodeId(2)) || it.leader == Some(NodeId(3))).await;
        trio.running[1].write(String::new()).await.unwrap();
        trio.stop().await;
    }

    #[tokio::test]
    #[ignore = "needs root, to mount a tmpfs"]
    async fn a_backup_that_nobody_reads_fails_before_it_fills_the_disk() {
        let directory = tempfile::tempdir().unwrap();
        let _disk = SmallDisk::new(directory.path().join("store"), 24).unwrap();
        let raft = start(directory.path(), None).await.unwrap();
        for _ in 0..15 {
            raft.write("x".repeat(1_000_000)).await.unwrap();
        }
        let backup = raft.node().backup(Consistency::Linearizable).await.unwrap();
        // Each commit copies the pages that it changes, and the reader keeps all of them.
        for _ in 0..600 {
            raft.write(String::new()).await.unwrap();
            raft.node().snapshot().await.unwrap();
        }
        let error = backup.write_to(ClusterId(7), &mut Vec::new()).unwrap_err();
        assert!(error.to_string().contains("faster destination"), "{error}");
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

        let _disk = SmallDisk::new(new.join("store"), 1).unwrap();
        let error = start(&new, Some(&file)).await.unwrap_err();
        assert!(new.join("store/state.redb").exists(), "the empty database fits");
        assert_eq!(cannot_start(error), ExitCode::from(75));
        let mut enlarge = std::process::Command::new("mount");
        assert!(enlarge.args(["-o", "remount,size=32m"]).arg(new.join("store")).status().unwrap().success());
        let raft = start(&new, Some(&file)).await.unwrap();
        assert_eq!(raft.write(String::new()).await.unwrap(), 11);
        raft.node().shutdown().await;
    }
}
