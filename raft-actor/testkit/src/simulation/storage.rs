//! The storage of simulated nodes: disks with faults, and wrappers that delay each call and report it to the
//! [`Monitor`].

use std::{
    any::Any,
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;

use super::{coverage, monitor::Monitor};
use crate::memory::{MemoryLog, MemorySnapshots};
pub use raft_actor::storage::Storages;
use raft_actor::{
    entry::{Entries, LogState, LogWrite, SnapshotMeta, SnapshotView},
    internal::host::{NeedsLeader, RequiredFiles},
    node::Survey,
    runtime::{BoxFuture, SharedRuntime, sleep, sleep_until},
    storage::{Erasure, GroupStorage, LogStorage, Scrubber, SnapshotStorage, StorageError},
    types::{GroupId, LogId, LogIndex, NodeId, Time, Unsupported},
};

/// Returns an empty disk for a seed.
pub(super) type NewDisk = Arc<dyn Fn(u64) -> Arc<dyn Disk> + Send + Sync>;

/// The disk of one machine, with the storages of its node.
///
/// # Contract
///
/// * Acknowledged data survives [`Disk::cut_power`]. After [`DiskFault::BitFlips`], opening or recovering a
///   storage may fail instead, but it must not return different data.
/// * The behaviour depends only on the calls. Random numbers come only from `chance`.
pub trait Disk: Send + Sync + 'static {
    /// Opens the storages of this node, like a process that starts.
    fn open(&self, node: NodeId, runtime: &SharedRuntime) -> Result<Storages, StorageError>;

    /// Opens the storage of all groups of a sharded node. The default implementation returns `None`, and each
    /// replica then gets a disk of its own.
    fn open_groups(&self, node: NodeId, runtime: &SharedRuntime) -> Option<Arc<dyn GroupStorage>> {
        let _ = (node, runtime);
        None
    }

    /// Simulates a power failure or a killed process. `chance` determines how much of the unflushed data
    /// survives. Storages that were opened before this call must not change the disk any more.
    fn cut_power(&self, chance: u64);

    /// Starts a fault. Returns false if this disk does not support it.
    fn inject(&self, fault: DiskFault, chance: u64) -> bool;

    /// Lets this number of calls that change a file succeed, and fails all later ones until the next power
    /// cut. Returns false if this disk does not support it, which is the default.
    fn fail_after(&self, calls: u64) -> bool {
        let _ = calls;
        false
    }

    /// Repairs the disk of a node that refuses to start after bit flips. The disk keeps the intact data and
    /// fences the node with [`HardState::fenced`](raft_actor::types::HardState::fenced). Returns false if the
    /// disk does not support repairs, or if no data can be saved. Then the simulation replaces the node. The
    /// default implementation returns false.
    fn repair(&self) -> bool {
        false
    }

    /// Returns a copy of the current content, like a backup of the node's data directory. Returns `None` if
    /// this disk cannot be copied.
    fn copy(&self) -> Option<Arc<dyn Disk>> {
        None
    }

    /// Ends all faults. Data that they have damaged stays damaged.
    fn end_faults(&self);

    // The other methods serve the mixed simulation.

    /// Selects a stored bit. The result flips it, or returns false if the data is gone by then.
    #[doc(hidden)]
    fn select_bit(&self, _chance: u64) -> Option<Box<dyn FnOnce() -> bool>> {
        None
    }

    /// Hides the snapshots of a stopped node, or brings them back. Returns whether there are any.
    #[doc(hidden)]
    fn mount_snapshots(&self, _is_mounted: bool) -> bool {
        false
    }

    /// Returns the files, for a database on this disk.
    #[doc(hidden)]
    fn files(&self) -> Option<Arc<dyn Any + Send + Sync>> {
        None
    }

    /// Deletes that database.
    #[doc(hidden)]
    fn delete_database(&self) {}

    /// Flips some bits in the files of that database.
    #[doc(hidden)]
    fn damage_database(&self, _chance: u64) {}

    /// Runs the storage's repair at startup, and returns what it has done.
    #[doc(hidden)]
    fn self_repair(&self, _start: Startup) -> BoxFuture<'static, Result<Option<String>, StorageError>> {
        Box::pin(async { Ok(None) })
    }

    /// Waits for a leader that can replace the database on this disk.
    #[doc(hidden)]
    fn await_leader(&self, _: Startup, state: NeedsLeader) -> BoxFuture<'static, Result<(), StorageError>> {
        Box::pin(async { Err(StorageError::Waiting(state.problem)) })
    }
}

/// A node that is about to open its disk.
#[doc(hidden)]
#[derive(Clone)]
#[non_exhaustive]
pub struct Startup {
    pub node: NodeId,
    pub survey: Survey,
    pub files: RequiredFiles,
}

/// Faults of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DiskFault {
    /// Every write and flush fails.
    Failing,
    /// The disk is full. Even a flush may fail.
    Full,
    /// The next flush fails, and those after it seem to succeed.
    FlushFailsOnce,
    /// Some of the stored bits flip. No storage is open at that time.
    BitFlips,
    /// Little or no space is left. Flushes work, and the storage fails only with [`StorageError::no_space`].
    NoSpace,
}

/// A disk in memory, with a [`MemoryLog`] and [`MemorySnapshots`].
///
/// If a crash interrupts a write, a part of the write can survive: nothing, only the hard state, or the hard
/// state and the entries of the first writes in the group.
#[derive(Clone, Default)]
pub struct MemoryDisk(Arc<Mutex<Content>>);

#[derive(Default)]
struct Content {
    nodes: BTreeMap<NodeId, (MemoryLog, MemorySnapshots)>,
    failing: Option<io::ErrorKind>,
    fails_once: bool,
    is_full: bool,
    incarnation: u64,
}

impl MemoryDisk {
    /// Creates an empty disk.
    pub fn new() -> MemoryDisk {
        MemoryDisk::default()
    }

    /// Sets the incarnation of new logs on this disk. See [`MemoryLog::with_incarnation`].
    pub fn with_incarnation(self, incarnation: u64) -> MemoryDisk {
        self.0.lock().incarnation = incarnation;
        self
    }

    /// Returns an error if the disk has a fault.
    fn check(&self) -> Result<(), StorageError> {
        let mut content = self.0.lock();
        let once = std::mem::take(&mut content.fails_once).then_some(io::ErrorKind::Other);
        match content.failing.or(once) {
            None => Ok(()),
            Some(kind) => {
                let source = io::Error::new(kind, "simulated disk fault");
                Err(StorageError::Io { operation: "write", path: "memory".into(), source })
            }
        }
    }
}

impl Disk for MemoryDisk {
    fn open(&self, node: NodeId, runtime: &SharedRuntime) -> Result<Storages, StorageError> {
        let new = (MemoryLog::new().with_incarnation(self.0.lock().incarnation), MemorySnapshots::new());
        let (log, snapshots) = self.0.lock().nodes.entry(node).or_insert(new).clone();
        let log = GradualLog { log, disk: self.clone(), runtime: runtime.clone(), failed: None };
        Ok(Storages { log: Box::new(log), snapshots: Box::new(snapshots) })
    }

    fn copy(&self) -> Option<Arc<dyn Disk>> {
        let nodes = &self.0.lock().nodes;
        let nodes = nodes.iter().map(|(node, (log, snapshots))| (*node, (log.copy(), snapshots.copy())));
        let content = Content { nodes: nodes.collect(), ..Content::default() };
        Some(Arc::new(MemoryDisk(Arc::new(Mutex::new(content)))))
    }

    /// Does nothing: a write in progress ends when the crash drops its task.
    fn cut_power(&self, _chance: u64) {}

    fn inject(&self, fault: DiskFault, _chance: u64) -> bool {
        let mut content = self.0.lock();
        match fault {
            DiskFault::Failing => content.failing = Some(io::ErrorKind::Other),
            DiskFault::Full => content.failing = Some(io::ErrorKind::StorageFull),
            DiskFault::FlushFailsOnce => content.fails_once = true,
            DiskFault::NoSpace => content.is_full = true,
            DiskFault::BitFlips => return false,
        }
        true
    }

    fn end_faults(&self) {
        let mut content = self.0.lock();
        (content.failing, content.fails_once, content.is_full) = (None, false, false);
    }
}

/// A log that writes in several parts, with time for a crash between them.
struct GradualLog {
    log: MemoryLog,
    disk: MemoryDisk,
    runtime: SharedRuntime,
    failed: Option<String>,
}

impl GradualLog {
    fn check_disk(&mut self) -> Result<(), StorageError> {
        if let Some(first) = &self.failed {
            return Err(StorageError::Poisoned { first: first.clone() });
        }
        self.disk.check().inspect_err(|error| self.failed = Some(error.to_string()))
    }
}

#[async_trait]
impl LogStorage for GradualLog {
    async fn recover(&mut self) -> Result<LogState, StorageError> {
        let mut state = self.log.recover().await?;
        let kept = (self.runtime.random() % 8).min(state.tail.len() as u64) as usize;
        state.tail = state.tail.slice(state.tail.len() - kept, state.tail.len());
        Ok(state)
    }

    async fn write(&mut self, writes: &[LogWrite]) -> Result<(), StorageError> {
        // Write the hard state of the whole group first, like `raft-storage-file`.
        let hard_state = writes.iter().rev().find_map(|write| write.hard_state);
        let hard_state = hard_state.map(|_| LogWrite { hard_state, ..LogWrite::default() });
        let entries =
            writes.iter().filter(|write| !write.entries.is_empty() || write.truncate_from.is_some());
        let entries = entries.map(|write| LogWrite { hard_state: None, ..write.clone() });
        let parts: Vec<LogWrite> = hard_state.into_iter().chain(entries).collect();
        let is_full = self.disk.0.lock().is_full && writes.iter().any(|write| !write.entries.is_empty());
        for (number, part) in parts.iter().enumerate() {
            if is_full && part.hard_state.is_none() {
                return Err(StorageError::no_space("write", "memory", io::ErrorKind::StorageFull.into()));
            }
            if number > 0 {
                sleep(&*self.runtime, Duration::from_micros(self.runtime.random() % 2000)).await;
            }
            self.check_disk()?;
            self.log.write(std::slice::from_ref(part)).await?;
        }
        Ok(())
    }

    async fn read(
        &mut self,
        first: LogIndex,
        last: LogIndex,
        bytes_max: u64,
    ) -> Result<Entries, StorageError> {
        self.log.read(first, last, bytes_max).await
    }

    async fn record_handover(&mut self, bytes: Vec<u8>) {
        self.log.record_handover(bytes).await;
    }

    async fn last_handover(&mut self) -> Result<Vec<u8>, Unsupported> {
        self.log.last_handover().await
    }

    async fn record_applied(&mut self, last: LogId) {
        self.log.record_applied(last).await;
    }

    async fn last_applied(&mut self) -> Result<LogId, Unsupported> {
        self.log.last_applied().await
    }

    async fn purge(&mut self, through: LogId) -> Result<(), StorageError> {
        self.check_disk()?;
        self.log.purge(through).await
    }

    async fn erase(&mut self, _: Erasure) -> Result<bool, StorageError> {
        Err(StorageError::Unsupported)
    }
}

/// The speed of a machine's disk.
#[derive(Clone)]
pub(super) struct DiskSpeed(Arc<Mutex<Delays>>);

struct Delays {
    usual: Duration,
    extra: Duration,
    /// The disk does not respond before this time.
    stalled_until: Time,
}

impl DiskSpeed {
    /// Creates a disk speed. Most calls take up to `usual`, and a few take up to 20 times as long.
    pub(super) fn new(usual: Duration) -> DiskSpeed {
        DiskSpeed(Arc::new(Mutex::new(Delays { usual, extra: Duration::ZERO, stalled_until: Time(0) })))
    }

    fn with<T>(&self, act: impl FnOnce(&mut Delays) -> T) -> T {
        act(&mut self.0.lock())
    }

    pub(super) fn slow(&self, extra: Duration) {
        self.with(|delays| delays.extra = extra);
    }

    /// Stalls the disk. `until` is a time on the machine's own clock.
    pub(super) fn stall(&self, until: Time) {
        self.with(|delays| delays.stalled_until = until);
    }

    async fn delay(&self, runtime: &SharedRuntime) {
        let (max, stalled_until) = self.with(|delays| (delays.usual + delays.extra, delays.stalled_until));
        if stalled_until > runtime.now() {
            sleep_until(&**runtime, stalled_until).await;
        }
        let random = runtime.random();
        let max = if random.is_multiple_of(500) { max * 20 } else { max };
        let wait = Duration::from_nanos(random % (max.as_nanos() as u64).max(1));
        if wait > Duration::from_micros(1) {
            sleep(&**runtime, wait).await;
        }
    }
}

/// The node that a storage or state machine belongs to, and its environment.
#[derive(Clone)]
pub(super) struct NodeContext {
    pub(super) node: NodeId,
    pub(super) runtime: SharedRuntime,
    pub(super) speed: DiskSpeed,
    pub(super) monitor: Arc<Monitor>,
    /// A monitor knows one process per id. When another machine takes the id, only clients check this one.
    pub(super) is_superseded: Arc<AtomicBool>,
}

impl NodeContext {
    pub(super) fn report(&self, event: impl FnOnce(&Arc<Monitor>, NodeId)) {
        if !self.is_superseded.load(Ordering::Relaxed) {
            event(&self.monitor, self.node);
        }
    }

    pub(super) fn of_group(&self, group: GroupId) -> NodeContext {
        NodeContext { monitor: self.monitor.of_group(group), ..self.clone() }
    }

    /// Wraps the storages, so that their calls take time and the monitor sees them.
    pub(super) fn watch(&self, Storages { log, snapshots }: Storages) -> Storages {
        Storages {
            log: Box::new(MonitoredLog { context: self.clone(), log }),
            snapshots: Box::new(MonitoredSnapshots { context: self.clone(), snapshots }),
        }
    }

    async fn delay(&self) {
        self.speed.delay(&self.runtime).await;
    }

    fn note_space(&self, error: &StorageError) {
        if error.is_no_space() {
            self.monitor.note(coverage::NO_SPACE);
        }
    }
}

struct MonitoredLog {
    context: NodeContext,
    log: Box<dyn LogStorage>,
}

#[async_trait]
impl LogStorage for MonitoredLog {
    fn scrubber(&self) -> Option<Box<dyn Scrubber>> {
        self.log.scrubber()
    }

    async fn erase(&mut self, step: Erasure) -> Result<bool, StorageError> {
        self.context.delay().await;
        self.log.erase(step).await
    }

    async fn recover(&mut self) -> Result<LogState, StorageError> {
        self.context.delay().await;
        let state = self.log.recover().await?;
        self.context.report(|monitor, node| monitor.log_recovered(node, &state));
        Ok(state)
    }

    async fn write(&mut self, writes: &[LogWrite]) -> Result<(), StorageError> {
        self.context.delay().await;
        self.context.report(|monitor, node| monitor.write_began(node, writes));
        self.log.write(writes).await.inspect_err(|error| self.context.note_space(error))?;
        self.context.report(|monitor, node| monitor.write_acknowledged(node, writes));
        self.context.delay().await;
        Ok(())
    }

    async fn read(
        &mut self,
        first: LogIndex,
        last: LogIndex,
        bytes_max: u64,
    ) -> Result<Entries, StorageError> {
        self.context.delay().await;
        self.log.read(first, last, bytes_max).await
    }

    async fn record_handover(&mut self, bytes: Vec<u8>) {
        self.log.record_handover(bytes).await;
    }

    async fn last_handover(&mut self) -> Result<Vec<u8>, Unsupported> {
        self.log.last_handover().await
    }

    async fn record_applied(&mut self, last: LogId) {
        self.log.record_applied(last).await;
    }

    async fn last_applied(&mut self) -> Result<LogId, Unsupported> {
        self.log.last_applied().await
    }

    async fn purge(&mut self, through: LogId) -> Result<(), StorageError> {
        self.context.delay().await;
        self.context.report(|monitor, node| monitor.purge_began(node, through));
        self.log.purge(through).await?;
        self.context.report(|monitor, node| monitor.purge_acknowledged(node, through));
        Ok(())
    }
}

struct MonitoredSnapshots {
    context: NodeContext,
    snapshots: Box<dyn SnapshotStorage>,
}

#[async_trait]
impl SnapshotStorage for MonitoredSnapshots {
    fn scrubber(&self) -> Option<Box<dyn Scrubber>> {
        self.snapshots.scrubber()
    }

    async fn recover(&self) -> Result<Option<SnapshotMeta>, StorageError> {
        self.context.delay().await;
        let found = self.snapshots.recover().await?;
        let last = found.as_ref().map(|snapshot| snapshot.last);
        self.context.report(|monitor, node| monitor.snapshot_recovered(node, last));
        Ok(found)
    }

    async fn write(&self, snapshot: SnapshotMeta, view: SnapshotView) -> Result<SnapshotMeta, StorageError> {
        self.context.delay().await;
        let snapshot =
            self.snapshots.write(snapshot, view).await.inspect_err(|error| self.context.note_space(error))?;
        self.context.report(|monitor, node| monitor.snapshot_stored(node, snapshot.last));
        self.context.delay().await;
        Ok(snapshot)
    }

    async fn read_chunk(&self, id: u64, offset: u64, bytes_max: u64) -> Result<Option<Bytes>, StorageError> {
        self.context.delay().await;
        self.snapshots.read_chunk(id, offset, bytes_max).await
    }

    async fn receive_chunk(
        &self,
        snapshot: &SnapshotMeta,
        offset: u64,
        data: Bytes,
    ) -> Result<u64, StorageError> {
        self.context.delay().await;
        self.snapshots.receive_chunk(snapshot, offset, data).await
    }

    async fn finish_receive(&self, snapshot: &SnapshotMeta) -> Result<(), StorageError> {
        self.context.delay().await;
        self.snapshots.finish_receive(snapshot).await
    }

    async fn adopt_received(&self, snapshot: &SnapshotMeta) -> Result<(), StorageError> {
        self.context.delay().await;
        self.snapshots.adopt_received(snapshot).await?;
        self.context.report(|monitor, node| monitor.snapshot_stored(node, snapshot.last));
        Ok(())
    }

    async fn discard_received(&self, snapshot: &SnapshotMeta) -> Result<(), StorageError> {
        self.context.delay().await;
        self.snapshots.discard_received(snapshot).await
    }

    async fn open(&self, id: u64) -> Result<Box<dyn io::Read + Send>, StorageError> {
        self.context.delay().await;
        self.snapshots.open(id).await
    }

    async fn retain(&self, ids: &[u64]) -> Result<(), StorageError> {
        self.snapshots.retain(ids).await
    }

    async fn erase(&self) -> Result<(), StorageError> {
        Err(StorageError::Unsupported)
    }
}
