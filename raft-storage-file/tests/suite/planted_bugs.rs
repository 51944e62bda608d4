//! Plants one bug at a time in the file storage. The suites must reject each, and state the broken rule.

use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use raft_actor::{
    entry::{Entries, Entry, LogState, LogWrite, Payload, SnapshotMeta, SnapshotView},
    internal::{actor::yield_once, panic_message},
    runtime::SharedRuntime,
    storage::{Erasure, GroupDamage, GroupStorage, LogStorage, SnapshotStorage, StorageError, Storages},
    types::{ClusterTime, GroupId, LogId, LogIndex, NodeId, Unsupported},
};
use raft_actor_testkit::{
    MemoryGroupStorage, MemoryLog, MemorySnapshots,
    simulation::{Disk, DiskFault},
    suite::{group_storage, log_storage, power_cuts, snapshot_storage},
};
use raft_storage_file::{FileLog, FileSnapshots, simulated_disk::SimulatedDisk, simulation::CustomStorage};

use crate::support::{FOLDER, IDENTITY, block_on, options};

type Outcome<T> = Result<T, StorageError>;

/// A part with the named bug, and without optional methods.
struct Planted<T>(T, &'static str);

#[async_trait]
impl<L: LogStorage> LogStorage for Planted<L> {
    async fn recover(&mut self) -> Outcome<LogState> {
        let state = self.0.recover().await?;
        Ok(if self.1 == "constant incarnation" { LogState { incarnation: 7, ..state } } else { state })
    }

    async fn write(&mut self, writes: &[LogWrite]) -> Outcome<()> {
        let mut writes = writes.to_vec();
        match (self.1, &mut writes[..]) {
            ("buffers a vote", [write]) if write.entries.is_empty() => write.hard_state = None,
            ("buffers a truncation", [write]) if write.entries.is_empty() => write.truncate_from = None,
            ("vote after entries", [write]) => {
                let vote = LogWrite { hard_state: write.hard_state.take(), ..LogWrite::default() };
                self.0.write(&writes).await?;
                yield_once().await;
                writes = vec![vote];
            }
            ("truncates separately", [write]) => {
                self.0.write(&[LogWrite { entries: Entries::empty(), ..write.clone() }]).await?;
            }
            _ => {}
        }
        self.0
            .write(&writes)
            .await
            .or_else(|error| if self.1 == "ignores errors" { Ok(()) } else { Err(error) })
    }

    async fn read(&mut self, first: LogIndex, last: LogIndex, bytes_max: u64) -> Outcome<Entries> {
        let change = |entry: &Entry| match (self.1, &entry.payload) {
            ("drops the time", _) => entry.clone().with_time(ClusterTime(0)),
            ("drops removed nodes", Payload::Membership(members)) => {
                let mut members = serde_json::json!(members);
                members["removed"] = serde_json::json!([]);
                Entry { payload: Payload::Membership(serde_json::from_value(members).unwrap()), ..*entry }
            }
            _ => entry.clone(),
        };
        Ok(Vec::from_iter(self.0.read(first, last, bytes_max).await?.iter().map(change)).into())
    }

    async fn purge(&mut self, through: LogId) -> Outcome<()> {
        if self.1 == "buffers a purge" { Ok(()) } else { self.0.purge(through).await }
    }

    async fn record_applied(&mut self, _: LogId) {}

    async fn last_applied(&mut self) -> Result<LogId, Unsupported> {
        Err(Unsupported)
    }

    async fn record_handover(&mut self, _: Vec<u8>) {}

    async fn last_handover(&mut self) -> Result<Vec<u8>, Unsupported> {
        Err(Unsupported)
    }

    async fn erase(&mut self, _: Erasure) -> Result<bool, StorageError> {
        Err(StorageError::Unsupported)
    }
}

#[async_trait]
impl<S: SnapshotStorage> SnapshotStorage for Planted<S> {
    async fn recover(&self) -> Outcome<Option<SnapshotMeta>> {
        let change = |it: SnapshotMeta| SnapshotMeta {
            without_state: it.without_state && self.1 != "drops a flag",
            ..it
        };
        Ok(self.0.recover().await?.map(change))
    }

    async fn write(&self, snapshot: SnapshotMeta, view: SnapshotView) -> Outcome<SnapshotMeta> {
        if self.1 == "buffers a snapshot" { Ok(snapshot) } else { self.0.write(snapshot, view).await }
    }

    async fn read_chunk(&self, id: u64, offset: u64, bytes_max: u64) -> Outcome<Option<Bytes>> {
        self.0.read_chunk(id, offset, bytes_max).await
    }

    async fn receive_chunk(&self, snapshot: &SnapshotMeta, offset: u64, data: Bytes) -> Outcome<u64> {
        self.0.receive_chunk(snapshot, offset, data).await
    }

    async fn finish_receive(&self, snapshot: &SnapshotMeta) -> Outcome<()> {
        if self.1 == "buffers a transfer" { Ok(()) } else { self.0.finish_receive(snapshot).await }
    }

    async fn adopt_received(&self, snapshot: &SnapshotMeta) -> Outcome<()> {
        if self.1 == "buffers an adoption" { Ok(()) } else { self.0.adopt_received(snapshot).await }
    }

    async fn discard_received(&self, snapshot: &SnapshotMeta) -> Outcome<()> {
        self.0.discard_received(snapshot).await
    }

    async fn open(&self, id: u64) -> Outcome<Box<dyn io::Read + Send>> {
        self.0.open(id).await
    }

    async fn retain(&self, ids: &[u64]) -> Outcome<()> {
        self.0.retain(ids).await
    }

    async fn erase(&self) -> Outcome<()> {
        if self.1 == "erases nothing" { Ok(()) } else { self.0.erase().await }
    }
}

impl GroupStorage for Planted<MemoryGroupStorage> {
    fn open(&self, group: GroupId) -> Outcome<Storages> {
        let own = self.0.open(group)?;
        Ok(if self.1 == "shares snapshots" {
            Storages { log: own.log, ..self.0.open(GroupId(0))? }
        } else {
            own
        })
    }

    fn damage(&self, group: GroupId) -> Result<Option<GroupDamage>, Unsupported> {
        if self.1 == "cannot repair" { Ok(None) } else { self.0.damage(group) }
    }

    fn remove(&self, group: GroupId) -> Outcome<()> {
        self.0.remove(if self.1 == "removes by prefix" { GroupId(group.0 * 10) } else { group })
    }

    fn stored_groups(&self) -> Result<Vec<GroupId>, StorageError> {
        Err(StorageError::Unsupported)
    }

    fn protect_replicas(&self, _: &[GroupId]) -> Result<(), Unsupported> {
        Err(Unsupported)
    }

    fn repair(&self, _: GroupId, _: Duration) -> Result<(), StorageError> {
        Err(StorageError::Unsupported)
    }
}

/// A disk without `fail_after`, on which each call is atomic.
impl Disk for Planted<(MemoryLog, MemorySnapshots)> {
    fn open(&self, _: NodeId, _: &SharedRuntime) -> Outcome<Storages> {
        let (log, snapshots) = self.0.clone();
        Ok(Storages { log: Box::new(Planted(log, self.1)), snapshots: Box::new(snapshots) })
    }

    fn cut_power(&self, _: u64) {}

    fn inject(&self, _: DiskFault, _: u64) -> bool {
        false
    }

    fn end_faults(&self) {}
}

fn assert_rejected(bug: &str, rule: &str, suite: impl FnOnce()) {
    let panic = catch_unwind(AssertUnwindSafe(suite)).expect_err(bug);
    let message = panic_message(&*panic);
    assert!(message.contains(rule), "{bug}: {message}");
}

#[test]
fn the_log_suite_finds_lost_fields_and_methods() {
    for (bug, rule) in [
        ("drops the time", "`read` returns every field"),
        ("drops removed nodes", "`read` returns every field"),
        ("constant incarnation", "chooses a random incarnation"),
        ("", "`LogStorage::erase`, needed for `raftctl purge`"),
        ("", "`LogStorage::last_handover`, needed for"),
    ] {
        let fresh = || {
            let log = MemoryLog::new();
            async move || Planted(log.clone(), bug)
        };
        assert_rejected(bug, rule, || log_storage::check_strict(fresh, |it| block_on(it), &[]));
    }
}

#[test]
fn the_snapshot_suite_finds_lost_fields_and_methods() {
    for (bug, rule) in [
        ("drops a flag", "`recover` returns every field"),
        ("erases nothing", "`erase` deletes a received snapshot"),
        ("", "`SnapshotStorage::erase`"),
    ] {
        let fresh = || {
            let snapshots = MemorySnapshots::new();
            move || Planted(snapshots.clone(), bug)
        };
        assert_rejected(bug, rule, || snapshot_storage::check_strict(fresh, |it| block_on(it), &[]));
    }
}

#[test]
fn the_group_suite_finds_groups_that_affect_each_other_and_lost_methods() {
    for (bug, rule) in [
        ("shares snapshots", "`open` returns"),
        ("removes by prefix", "whatever happens to other groups"),
        ("cannot repair", "also needs `GroupStorage::repair`"),
        ("", "`GroupStorage::stored_groups`, needed for"),
    ] {
        let storage = MemoryGroupStorage::new();
        let open = || Planted(storage.clone(), bug);
        assert_rejected(bug, rule, || group_storage::check_strict(open, |it| block_on(it), &[]));
    }
}

#[test]
fn power_cuts_find_missing_fsyncs_and_writes_in_the_wrong_order() {
    for (bug, rule) in [
        ("buffers a vote", "return only after an fsync"),
        ("buffers a truncation", "return only after an fsync"),
        ("buffers a purge", "return only after an fsync"),
        ("ignores errors", "return only after an fsync"),
        ("truncates separately", "leaves all, nothing, or its hard state"),
        ("buffers a snapshot", "a snapshot is durable when `write`"),
        ("buffers a transfer", "`finish_receive` makes them durable"),
        ("buffers an adoption", "or `adopt_received` returns"),
    ] {
        let open = move |disk: &SimulatedDisk, runtime: &SharedRuntime| {
            let disk = Arc::new(disk.clone());
            let log = FileLog::open_simulated(runtime.clone(), disk.clone(), FOLDER, IDENTITY, options())?;
            let snapshots = FileSnapshots::open_simulated(disk, "/snapshots", IDENTITY)?;
            Ok(Storages { log: Box::new(Planted(log, bug)), snapshots: Box::new(Planted(snapshots, bug)) })
        };
        assert_rejected(bug, rule, || power_cuts::check(|_| Arc::new(CustomStorage::new(open))));
    }
    let (bug, rule) = ("vote after entries", "if an entry survives, so does the hard state");
    assert_rejected(bug, rule, || power_cuts::check(|_| Arc::new(Planted(Default::default(), bug))));
}
