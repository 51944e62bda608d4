//! The storage of a simulated node: a [`FileLog`] and [`FileSnapshots`] on a [`SimulatedDisk`]. Pass it to a
//! [`Simulation`](raft_actor_testkit::simulation::Simulation) as its disks. A sharded node gets a
//! [`SharedGroupStorage`]. [`CustomStorage`] puts your own storage on the same disk.

use std::{
    any::Any,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use raft_actor::{
    internal::host::{NeedsLeader, RequiredFiles},
    runtime::{BoxFuture, SharedRuntime, sleep},
    storage::{GroupStorage, StorageError},
    types::{ClusterId, NodeId},
};
use raft_actor_testkit::simulation::{Disk, DiskFault, Storages, mixed::Startup};

use super::simulated_disk::{SimulatedDisk, Unflushed};
use crate::{
    FileLog, FileSnapshots, Identity, Options, SharedGroupStorage,
    disk::Disk as _,
    tools::repair::{SelfRepair, repair},
};

const NODE: &str = "/node";
const LOG: &str = "/node/raft";
const SNAPSHOTS: &str = "/node/snapshots";
const DATABASE: [&str; 2] = ["/node/store/state.redb", "/node/store/checksums"];
const UNMOUNTED: &str = "/unmounted";

/// Small enough that a simulation seals, deletes and recycles segments.
const SEGMENT_BYTES: u64 = 16 << 10;

/// More calls than any simulation makes.
const NEVER: u64 = u64::MAX / 2;

/// The disk of a simulated machine.
pub struct SimulatedStorage {
    /// The maximum duration of a flush. With zero, flushes take no time.
    flush_max: Duration,
    segment_bytes: u64,
    /// A power failure replaces this disk.
    disk: Mutex<SimulatedDisk>,
}

impl SimulatedStorage {
    /// Creates an empty disk. The seed determines how long flushes take.
    pub fn new(seed: u64) -> SimulatedStorage {
        let flush_max = Duration::from_micros([0, 0, 500, 8_000][seed as usize % 4]);
        let disk = SimulatedDisk::new();
        SimulatedStorage { flush_max, segment_bytes: SEGMENT_BYTES, disk: Mutex::new(disk) }
    }

    /// Uses a disk whose files the caller can damage, with flushes that take no time. This is public only for
    /// our tests.
    #[doc(hidden)]
    pub fn on(disk: SimulatedDisk, segment_bytes: u64) -> SimulatedStorage {
        SimulatedStorage { flush_max: Duration::ZERO, segment_bytes, disk: Mutex::new(disk) }
    }

    fn repair_of(&self, files: RequiredFiles, node_id: NodeId) -> SelfRepair {
        let identity = Identity { cluster_id: ClusterId(1), node_id };
        SelfRepair::of(files, Path::new(NODE), identity).with_disk(Arc::new(self.disk.lock().clone()))
    }

    /// Returns what a process needs to open its files.
    fn attach(&self, node_id: NodeId, runtime: &SharedRuntime) -> (Arc<SimulatedDisk>, Identity, Options) {
        let disk = self.disk.lock().clone();
        if !self.flush_max.is_zero() {
            let (runtime, most) = (runtime.clone(), self.flush_max.as_nanos() as u64);
            disk.set_flush_time(move || {
                let (runtime, takes) = (runtime.clone(), Duration::from_nanos(runtime.random() % most));
                Box::pin(async move { sleep(&*runtime, takes).await })
            });
        }
        let identity = Identity { cluster_id: ClusterId(1), node_id };
        (Arc::new(disk), identity, Options::default().with_segment_bytes(self.segment_bytes))
    }
}

impl Disk for SimulatedStorage {
    fn open_groups(&self, node_id: NodeId, runtime: &SharedRuntime) -> Option<Arc<dyn GroupStorage>> {
        let (files, identity, options) = self.attach(node_id, runtime);
        let storage = SharedGroupStorage::new(NODE, identity).with_options(options).with_disk(files);
        Some(Arc::new(storage.simulated(runtime.clone())))
    }

    fn open(&self, node_id: NodeId, runtime: &SharedRuntime) -> Result<Storages, StorageError> {
        let (files, identity, options) = self.attach(node_id, runtime);
        let log = FileLog::open_simulated(runtime.clone(), files.clone(), LOG, identity, options)?;
        let snapshots = FileSnapshots::open_simulated(files, SNAPSHOTS, identity)?;
        Ok(Storages { log: Box::new(log), snapshots: Box::new(snapshots) })
    }

    fn cut_power(&self, chance: u64) {
        let mut disk = self.disk.lock();
        // Handles to the old disk stay open, but what they write has no effect.
        *disk = disk.crash(match chance % 4 {
            0 => Unflushed::Kept,
            1 => Unflushed::Dropped,
            _ => Unflushed::Torn(chance),
        });
    }

    fn inject(&self, fault: DiskFault, chance: u64) -> bool {
        let disk = self.disk.lock();
        match fault {
            DiskFault::Failing if chance.is_multiple_of(2) => {
                disk.fail_once(chance % 7, io::ErrorKind::Other)
            }
            DiskFault::Failing => disk.fail_after(chance % 7, io::ErrorKind::Other),
            DiskFault::Full if chance.is_multiple_of(2) => disk.set_bytes_max(Some(0)),
            DiskFault::Full => disk.fail_after(chance % 7, io::ErrorKind::StorageFull),
            DiskFault::NoSpace => {
                let sizes = disk.paths().into_iter().filter_map(|path| Some(disk.bytes(&path)?.len() as u64));
                disk.set_bytes_max(Some(sizes.sum::<u64>() + chance % 4 * (chance % SEGMENT_BYTES)));
            }
            DiskFault::FlushFailsOnce => disk.fail_next_sync(),
            DiskFault::BitFlips => flip_bits(&disk, chance),
            _ => return false,
        }
        true
    }

    fn fail_after(&self, calls: u64) -> bool {
        self.disk.lock().fail_after(calls, io::ErrorKind::Other);
        true
    }

    fn repair(&self) -> bool {
        let files: Arc<dyn crate::disk::Disk> = Arc::new(self.disk.lock().clone());
        files.create_folder(Path::new(NODE)).is_ok() && repair(&files, Path::new(NODE), true).is_ok()
    }

    fn copy(&self) -> Option<Arc<dyn Disk>> {
        let disk = Mutex::new(self.disk.lock().crash(Unflushed::Dropped));
        Some(Arc::new(SimulatedStorage { disk, ..*self }))
    }

    fn select_bit(&self, chance: u64) -> Option<Box<dyn FnOnce() -> bool>> {
        let (disk, mut random) = (self.disk.lock().clone(), fastrand::Rng::with_seed(chance));
        let mut paths = disk.paths();
        paths.retain(|path| path.extension().is_some_and(|it| it == "seg" || it == "snap"));
        let path = random.choice(paths)?;
        let bytes = disk.bytes(&path)?;
        let offset = used_offset(&bytes, &mut random)?;
        Some(Box::new(move || {
            let is_there = disk.bytes(&path).is_some_and(|now| now.starts_with(&bytes[..=offset]));
            if is_there {
                disk.flip_bit(&path, offset as u64, random.u32(..8));
            }
            is_there
        }))
    }

    fn mount_snapshots(&self, is_mounted: bool) -> bool {
        let (from, to) = if is_mounted { (UNMOUNTED, NODE) } else { (NODE, UNMOUNTED) };
        let disk = self.disk.lock();
        let moved = disk.paths().into_iter().filter_map(|path| {
            let target = Path::new(to).join(path.strip_prefix(from).ok()?);
            let folder = target.parent().filter(|it| it.ends_with("snapshots"))?;
            disk.set_mark(path.parent()?, 0);
            disk.rename(&path, &target).and_then(|()| disk.sync_folder(folder)).ok()
        });
        moved.count() > 0
    }

    fn files(&self) -> Option<Arc<dyn Any + Send + Sync>> {
        Some(Arc::new(self.disk.lock().clone()))
    }

    fn delete_database(&self) {
        // A failing disk keeps it.
        let _ = self.disk.lock().remove(Path::new(DATABASE[0]));
    }

    fn damage_database(&self, chance: u64) {
        let (disk, mut random) = (self.disk.lock(), fastrand::Rng::with_seed(chance));
        for _ in 0..random.u32(1..=8) {
            let path = Path::new(DATABASE[usize::from(random.u8(..8) == 0)]);
            if let Some(offset) = used_offset(&disk.bytes(path).unwrap_or_default(), &mut random) {
                disk.flip_bit(path, offset as u64, random.u32(..8));
            }
        }
    }

    fn self_repair(&self, start: Startup) -> BoxFuture<'static, Result<Option<String>, StorageError>> {
        let repair = self.repair_of(start.files, start.node);
        Box::pin(async move { repair.run(&start.survey).await })
    }

    fn await_leader(
        &self,
        start: Startup,
        state: NeedsLeader,
    ) -> BoxFuture<'static, Result<(), StorageError>> {
        let repair = self.repair_of(RequiredFiles::Log, start.node);
        Box::pin(async move { repair.await_leader(&start.survey, state).await })
    }

    fn end_faults(&self) {
        let disk = self.disk.lock();
        disk.fail_after(NEVER, io::ErrorKind::Other);
        disk.fail_once(NEVER, io::ErrorKind::Other);
        disk.set_bytes_max(None);
    }
}

/// The disk of a simulated machine with your own storage, for
/// [`power_cuts::check`](raft_actor_testkit::suite::power_cuts::check) and simulations. It flips no bits.
///
/// ```no_run
/// # use std::{error::Error, sync::Arc};
/// # use raft_actor::{runtime::SharedRuntime, storage::{StorageError, Storages}};
/// # use raft_actor_testkit::suite::power_cuts;
/// # use raft_storage_file::{disk::*, simulated_disk::SimulatedDisk, simulation::CustomStorage};
/// # use redb::{BackendError, Database};
/// # fn my_storages(_: Database, _: &SharedRuntime) -> Result<Storages, StorageError> { unimplemented!() }
/// #[derive(Debug)]
/// struct File(Arc<dyn DiskFile>);
///
/// impl redb::StorageBackend for File {
///     fn len(&self) -> Result<u64, BackendError> { Ok(self.0.size()?) }
///     fn read(&self, at: u64, out: &mut [u8]) -> Result<(), BackendError> { Ok(self.0.read_at(at, out)?) }
///     fn write(&self, at: u64, data: &[u8]) -> Result<(), BackendError> { Ok(self.0.write_at(at, data)?) }
///     fn set_len(&self, bytes: u64) -> Result<(), BackendError> { Ok(self.0.set_size(bytes)?) }
///     fn sync_data(&self) -> Result<(), BackendError> { Ok(self.0.sync_data()?) }
/// }
///
/// fn database(disk: &SimulatedDisk) -> Result<Database, Box<dyn Error + Send + Sync>> {
///     let file = disk.open("/db".as_ref()).or_else(|_| disk.create("/db".as_ref()))?;
///     disk.sync_folder("/".as_ref())?;
///     Ok(Database::builder().create_with_backend(File(file))?)
/// }
///
/// power_cuts::check(|_| {
///     Arc::new(CustomStorage::new(|disk, runtime| {
///         my_storages(database(disk).map_err(StorageError::engine)?, runtime)
///     }))
/// });
/// ```
pub struct CustomStorage<F> {
    files: SimulatedStorage,
    open: F,
}

impl<F: Fn(&SimulatedDisk, &SharedRuntime) -> Result<Storages, StorageError>> CustomStorage<F> {
    /// Creates an empty disk. `open` runs at each start. The storages must access their files only through
    /// [`crate::disk::Disk`], and start no threads of their own.
    pub fn new(open: F) -> CustomStorage<F> {
        CustomStorage { files: SimulatedStorage::new(0), open }
    }
}

impl<F> Disk for CustomStorage<F>
where
    F: Fn(&SimulatedDisk, &SharedRuntime) -> Result<Storages, StorageError> + Send + Sync + 'static,
{
    fn open(&self, _: NodeId, runtime: &SharedRuntime) -> Result<Storages, StorageError> {
        let disk = self.files.disk.lock().clone();
        (self.open)(&disk, runtime)
    }

    fn cut_power(&self, chance: u64) {
        self.files.cut_power(chance);
    }

    fn inject(&self, fault: DiskFault, chance: u64) -> bool {
        !matches!(fault, DiskFault::BitFlips | DiskFault::NoSpace) && self.files.inject(fault, chance)
    }

    fn fail_after(&self, calls: u64) -> bool {
        self.files.fail_after(calls)
    }

    fn end_faults(&self) {
        self.files.end_faults();
    }
}

/// Selects a byte. Zeros are mostly padding and free space.
fn used_offset(bytes: &[u8], random: &mut fastrand::Rng) -> Option<usize> {
    let used = bytes.as_chunks::<32>().0.iter().enumerate().filter(|(_, chunk)| **chunk != [0; 32]);
    Some(random.choice(Vec::from_iter(used))?.0 * 32 + random.usize(..32))
}

/// Flips up to four random bits.
fn flip_bits(disk: &SimulatedDisk, chance: u64) {
    let mut random = fastrand::Rng::with_seed(chance);
    let paths: Vec<PathBuf> = disk.paths();
    for _ in 0..random.u64(1..=4) {
        let Some(path) = random.choice(&paths) else { return };
        let bytes = disk.bytes(path).map_or(0, |bytes| bytes.len() as u64);
        if bytes > 0 {
            disk.flip_bit(path, random.u64(..bytes), random.u32(..8));
        }
    }
}
