//! A disk in memory for tests. It can lose power after any call, fill up, fail, hang, and damage data.
//!
//! It keeps two versions of everything: what programs see, and what is durable. A crash creates a new disk
//! from the durable version. It can also include some of the unflushed sectors and renames.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    fmt,
    future::poll_fn,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
};

use parking_lot::{Mutex, MutexGuard};
use raft_actor::runtime::BoxFuture;

use crate::disk::{Disk, DiskFile, Lock};

const SECTOR_BYTES: usize = 512;

/// The effect of a crash on data that was not flushed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unflushed {
    /// It reaches the disk completely, as after a crash of the process.
    Kept,
    /// It is lost completely.
    Dropped,
    /// Each sector and each rename reaches the disk or is lost, depending on this seed.
    Torn(u64),
}

/// The number of calls that reached the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Calls {
    /// Writes to files.
    pub writes: u64,
    /// Flushes of files.
    pub syncs: u64,
    /// Flushes of directories.
    pub folder_syncs: u64,
    /// Files that were created, renamed, deleted or resized.
    pub changes: u64,
}

impl Calls {
    /// Returns the sum of all calls.
    pub fn total(&self) -> u64 {
        self.writes + self.syncs + self.folder_syncs + self.changes
    }
}

/// A disk in memory. Clones refer to the same disk.
#[derive(Clone, Default)]
pub struct SimulatedDisk {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    image: Image,
    /// The disk before the oldest flush in progress. A power failure restores this state, because no later
    /// call has taken effect yet.
    before_flush: Option<Image>,
    flushes: Flushes,
    locked: BTreeSet<PathBuf>,
    calls: Calls,
    fail_after: Option<(u64, io::ErrorKind)>,
    fail_once: Option<(u64, io::ErrorKind)>,
    sync_fails_once: bool,
    /// The number of writes until one is damaged.
    damages_after: Option<u64>,
    bytes_max: Option<u64>,
    marks: BTreeMap<PathBuf, u64>,
}

impl SimulatedDisk {
    /// Creates an empty disk.
    pub fn new() -> SimulatedDisk {
        SimulatedDisk::default()
    }

    /// Returns the number of calls so far.
    pub fn calls(&self) -> Calls {
        self.state.lock().calls
    }

    /// After `calls` more calls, all calls fail. Calls that change nothing neither count nor fail.
    pub fn fail_after(&self, calls: u64, kind: io::ErrorKind) {
        let mut state = self.state.lock();
        state.fail_after = Some((state.calls.total() + calls, kind));
    }

    /// After `calls` more calls, one call fails. Later calls succeed again. If the failed call is a flush,
    /// programs can still read the data, but it never reaches the disk, as on real systems.
    pub fn fail_once(&self, calls: u64, kind: io::ErrorKind) {
        let mut state = self.state.lock();
        state.fail_once = Some((state.calls.total() + calls, kind));
    }

    /// Makes the next flush of a file fail. Later flushes succeed, but do not write the data of the failed
    /// one, as on real systems.
    pub fn fail_next_sync(&self) {
        self.state.lock().sync_fails_once = true;
    }

    /// After `writes` more writes, damages one write: a bit is flipped, but the write returns success.
    pub fn damage_write(&self, writes: u64) {
        self.state.lock().damages_after = Some(writes);
    }

    /// Limits the total size of all files. Calls that would exceed this limit fail with
    /// [`io::ErrorKind::StorageFull`], but existing data can be overwritten. Default: `None`, which means no
    /// limit.
    pub fn set_bytes_max(&self, bytes_max: Option<u64>) {
        self.state.lock().bytes_max = bytes_max;
    }

    /// Simulates slow flushes: each flush completes when the future returned by `takes` is ready. The future
    /// can be ready immediately, use a timer, or never complete. It must not access this disk. Clones share
    /// this setting, but [`SimulatedDisk::crash`] returns a disk without it.
    ///
    /// Calls still return immediately, and [`Disk::settled`] waits for the flushes. After a crash during a
    /// flush, the disk is in the state before the first flush that was in progress. So this works only with
    /// storage that was opened with `open_simulated`, which waits before it acknowledges anything.
    pub fn set_flush_time(&self, takes: impl Fn() -> BoxFuture<'static, ()> + Send + Sync + 'static) {
        self.state.lock().flushes.takes = Some(Arc::new(takes));
    }

    /// Returns the disk as it would be after a crash at this moment. The original does not change.
    pub fn crash(&self, unflushed: Unflushed) -> SimulatedDisk {
        let state = self.state.lock();
        let mut random = fastrand::Rng::with_seed(match unflushed {
            Unflushed::Torn(seed) => seed,
            Unflushed::Kept | Unflushed::Dropped => 0,
        });
        let image = state.before_flush.as_ref().unwrap_or(&state.image).after_crash(|| match unflushed {
            Unflushed::Kept => true,
            Unflushed::Dropped => false,
            Unflushed::Torn(_) => random.bool(),
        });
        let after =
            State { image, bytes_max: state.bytes_max, marks: state.marks.clone(), ..State::default() };
        SimulatedDisk { state: Arc::new(Mutex::new(after)) }
    }

    /// Returns the content of a file, as programs see it.
    pub fn bytes(&self, path: &Path) -> Option<Vec<u8>> {
        let state = self.state.lock();
        state.image.names.get(path).map(|file| state.image.file(*file).seen.clone())
    }

    /// Lists all files.
    pub fn paths(&self) -> Vec<PathBuf> {
        self.state.lock().image.names.keys().cloned().collect()
    }

    /// Damages a file: changes its visible and its durable content.
    pub fn damage(&self, path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
        let Some(mut bytes) = self.bytes(path) else { return };
        change(&mut bytes);
        self.with_file(path, |file| {
            file.seen.clone_from(&bytes);
            file.durable.clone_from(&bytes);
        });
    }

    /// Flips one bit of a file. Unflushed data stays unflushed. Does nothing if the file is missing or too
    /// short.
    pub fn flip_bit(&self, path: &Path, offset: u64, bit: u32) {
        self.with_file(path, |file| file.flip(offset as usize, bit));
    }

    /// Makes the sector at `offset` unreadable until it is written again.
    pub fn lose_sector(&self, path: &Path, offset: u64) {
        self.with_file(path, |file| _ = file.unreadable.insert(offset as usize / SECTOR_BYTES));
    }

    /// Changes a file on the medium itself, even while flushes are in progress.
    fn with_file(&self, path: &Path, change: impl Fn(&mut Content)) {
        let mut state = self.state.lock();
        let State { image, before_flush, .. } = &mut *state;
        for image in before_flush.iter_mut().chain([image]) {
            if let Ok(file) = image.find(path) {
                change(image.file_mut(file));
            }
        }
    }

    /// Counts a call. Returns an error if the call should fail.
    fn call(&self, count: impl FnOnce(&mut Calls)) -> io::Result<MutexGuard<'_, State>> {
        let mut state = self.state.lock();
        let before = state.calls;
        if let Some((at, kind)) = state.fail_after
            && state.calls.total() >= at
        {
            return Err(io::Error::new(kind, "the simulated disk fails, as requested"));
        }
        let at = state.calls.total();
        if let Some((_, kind)) = state.fail_once.take_if(|(call, _)| *call <= at) {
            count(&mut state.calls);
            if state.calls.syncs > before.syncs {
                state.sync_fails_once = true;
                return Ok(state);
            }
            return Err(io::Error::new(kind, "the simulated disk fails once, as requested"));
        }
        count(&mut state.calls);
        Ok(state)
    }
}

impl fmt::Debug for SimulatedDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimulatedDisk").field("calls", &self.calls()).finish_non_exhaustive()
    }
}

fn not_found(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{} does not exist", path.display()))
}

impl Disk for SimulatedDisk {
    fn create_folder(&self, folder: &Path) -> io::Result<()> {
        Arc::make_mut(&mut self.state.lock().image.folders).extend(folder.ancestors().map(Path::to_owned));
        Ok(())
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<String>> {
        let state = self.state.lock();
        let Image { folders, names, .. } = &state.image;
        if !folders.contains(folder) {
            return Err(not_found(folder));
        }
        let everything = names.keys().chain(folders.iter());
        let inside = everything.filter(|path| path.parent() == Some(folder));
        let names = inside.filter_map(|path| path.file_name());
        Ok(names
            .map(|name| name.to_string_lossy().into_owned())
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect())
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.state.lock().image.find(path)?;
        Ok(Arc::new(SimulatedFile { disk: self.clone(), file, is_direct: false }))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.call(|calls| calls.changes += 1)?.image.create(path);
        Ok(Arc::new(SimulatedFile { disk: self.clone(), file, is_direct: false }))
    }

    fn open_direct(&self, path: &Path) -> io::Result<Option<Arc<dyn DiskFile>>> {
        let file = self.state.lock().image.find(path)?;
        Ok(Some(Arc::new(SimulatedFile { disk: self.clone(), file, is_direct: true })))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.call(|calls| calls.changes += 1)?;
        state.image.find(from)?;
        state.image.change(Change::Rename(from.to_owned(), to.to_owned()));
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.call(|calls| calls.changes += 1)?;
        state.image.find(path)?;
        state.image.change(Change::Remove(path.to_owned()));
        Ok(())
    }

    fn sync_folder(&self, folder: &Path) -> io::Result<()> {
        let mut state = self.call(|calls| calls.folder_syncs += 1)?;
        state.begin_flush();
        state.image.sync_folder(folder);
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<Lock> {
        let mut state = self.state.lock();
        if !state.locked.insert(path.to_owned()) {
            return Ok(Lock::InUse { by: "simulated".to_owned() });
        }
        Ok(Lock::Held(Box::new(Held { disk: self.clone(), path: path.to_owned() })))
    }

    fn file_id(&self, path: &Path) -> io::Result<Option<u128>> {
        let image = &self.state.lock().image;
        if image.folders.contains(path) { Ok(None) } else { Ok(Some(image.find(path)? as u128)) }
    }

    fn free_bytes(&self, _: &Path) -> Option<u64> {
        let state = self.state.lock();
        Some(state.bytes_max?.saturating_sub(state.image.bytes()))
    }

    fn mark(&self, folder: &Path) -> Option<u64> {
        Some(self.state.lock().marks.get(folder).copied().unwrap_or(0))
    }

    fn set_mark(&self, folder: &Path, mark: u64) {
        self.state.lock().marks.insert(folder.to_owned(), mark);
    }

    fn settled(&self) -> Option<BoxFuture<'static, ()>> {
        let is_flushing = self.state.lock().before_flush.is_some();
        let disk = is_flushing.then(|| self.clone())?;
        Some(Box::pin(poll_fn(move |task| {
            let mut state = disk.state.lock();
            state.flushes.poll(task).map(|()| state.before_flush = None)
        })))
    }
}

impl State {
    fn begin_flush(&mut self) {
        let Some(takes) = &self.flushes.takes else { return };
        self.flushes.in_progress.push(takes());
        self.before_flush.get_or_insert_with(|| self.image.clone());
    }

    /// Returns an error if there is no space for this file size.
    fn check_room(&self, file: usize, bytes: u64) -> io::Result<()> {
        let more = bytes.saturating_sub(self.image.file(file).seen.len() as u64);
        match self.bytes_max {
            Some(bytes_max) if more > 0 && self.image.bytes() + more > bytes_max => {
                Err(io::Error::new(io::ErrorKind::StorageFull, "the simulated disk is full"))
            }
            _ => Ok(()),
        }
    }
}

#[derive(Debug)]
struct Held {
    disk: SimulatedDisk,
    path: PathBuf,
}

impl Drop for Held {
    fn drop(&mut self) {
        self.disk.state.lock().locked.remove(&self.path);
    }
}

#[derive(Debug)]
struct SimulatedFile {
    disk: SimulatedDisk,
    file: usize,
    /// Whether the file was opened for direct I/O. The blocks of this disk are too large for that, so every
    /// write fails.
    is_direct: bool,
}

impl DiskFile for SimulatedFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.disk.state.lock().image.file(self.file).seen.len() as u64)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.disk.state.lock().image.file(self.file).read(offset as usize, buffer)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if self.is_direct {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let mut state = self.disk.call(|calls| calls.writes += 1)?;
        state.check_room(self.file, offset + bytes.len() as u64)?;
        let mut written = Cow::Borrowed(bytes);
        if state.damages_after == Some(0) && !bytes.is_empty() {
            written.to_mut()[bytes.len() / 2] ^= 1;
        }
        state.damages_after = state.damages_after.and_then(|writes| writes.checked_sub(1));
        state.image.file_mut(self.file).write(offset as usize, &written);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.disk.call(|calls| calls.syncs += 1)?;
        if std::mem::take(&mut state.sync_fails_once) {
            state.image.file_mut(self.file).dirty.clear();
            return Err(io::Error::other("the simulated disk cannot flush"));
        }
        state.begin_flush();
        state.image.file_mut(self.file).sync();
        Ok(())
    }

    fn set_size(&self, bytes: u64) -> io::Result<()> {
        let mut state = self.disk.call(|calls| calls.changes += 1)?;
        state.check_room(self.file, bytes)?;
        set_length(&mut state.image.file_mut(self.file).seen, bytes as usize);
        Ok(())
    }
}

/// Directories, files and names. Cloning is cheap, because unchanged parts are shared.
#[derive(Clone, Debug, Default)]
struct Image {
    folders: Arc<BTreeSet<PathBuf>>,
    files: Vec<Arc<Content>>,
    names: Arc<BTreeMap<PathBuf, usize>>,
    durable_names: Arc<BTreeMap<PathBuf, usize>>,
    /// Renames and similar changes since the last flush of their directory, in order.
    changes: Vec<Change>,
}

/// The content of a file.
#[derive(Clone, Debug, Default)]
struct Content {
    seen: Vec<u8>,
    durable: Vec<u8>,
    /// Sectors that may differ between the two versions.
    dirty: BTreeSet<usize>,
    /// Sectors that cannot be read.
    unreadable: BTreeSet<usize>,
}

/// A change in a directory.
#[derive(Clone, Debug)]
enum Change {
    Create(PathBuf, usize),
    Rename(PathBuf, PathBuf),
    Remove(PathBuf),
}

impl Change {
    fn apply(&self, names: &mut BTreeMap<PathBuf, usize>) {
        match self {
            Change::Create(path, file) => {
                names.insert(path.clone(), *file);
            }
            Change::Rename(from, to) => {
                if let Some(file) = names.remove(from) {
                    names.insert(to.clone(), file);
                }
            }
            Change::Remove(path) => {
                names.remove(path);
            }
        }
    }

    fn folder(&self) -> Option<&Path> {
        match self {
            Change::Create(path, _) | Change::Rename(_, path) | Change::Remove(path) => path.parent(),
        }
    }
}

impl Image {
    /// Returns what is left after a power failure. `survives` decides for each unflushed sector and rename
    /// whether it reached the disk. Files without a name are lost.
    fn after_crash(&self, mut survives: impl FnMut() -> bool) -> Image {
        let mut names = (*self.durable_names).clone();
        for change in &self.changes {
            if survives() {
                change.apply(&mut names);
            }
        }
        let mut files = Vec::new();
        for file in names.values_mut() {
            let content = &self.files[*file];
            files.push(match content.is_settled() {
                true => content.clone(),
                false => Arc::new(content.after_crash(&mut survives)),
            });
            *file = files.len() - 1;
        }
        let names = Arc::new(names);
        Image {
            folders: self.folders.clone(),
            files,
            durable_names: names.clone(),
            names,
            changes: Vec::new(),
        }
    }

    fn find(&self, path: &Path) -> io::Result<usize> {
        self.names.get(path).copied().ok_or_else(|| not_found(path))
    }

    fn file(&self, file: usize) -> &Content {
        &self.files[file]
    }

    fn file_mut(&mut self, file: usize) -> &mut Content {
        Arc::make_mut(&mut self.files[file])
    }

    fn create(&mut self, path: &Path) -> usize {
        self.files.push(Arc::default());
        let file = self.files.len() - 1;
        self.change(Change::Create(path.to_owned(), file));
        file
    }

    fn change(&mut self, change: Change) {
        change.apply(Arc::make_mut(&mut self.names));
        self.changes.push(change);
    }

    fn sync_folder(&mut self, folder: &Path) {
        let changes = std::mem::take(&mut self.changes);
        let (flushed, left): (Vec<_>, _) =
            changes.into_iter().partition(|change| change.folder() == Some(folder));
        flushed.iter().for_each(|change| change.apply(Arc::make_mut(&mut self.durable_names)));
        self.changes = left;
    }

    /// Returns the total size of all files that have a name.
    fn bytes(&self) -> u64 {
        self.names.values().map(|file| self.files[*file].seen.len() as u64).sum()
    }
}

fn sectors(start: usize, end: usize) -> std::ops::Range<usize> {
    start / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES)
}

/// Like `resize` with zeros, but also fast in debug builds.
fn set_length(bytes: &mut Vec<u8>, length: usize) {
    bytes.truncate(length);
    bytes.extend_from_slice(&vec![0; length - bytes.len()]);
}

impl Content {
    /// Returns whether a power failure would leave the file unchanged. Images share such files instead of
    /// copying them.
    fn is_settled(&self) -> bool {
        self.dirty.is_empty() && self.seen == self.durable
    }

    fn after_crash(&self, survives: &mut impl FnMut() -> bool) -> Content {
        let mut bytes = self.durable.clone();
        if self.seen.len() != bytes.len() && survives() {
            set_length(&mut bytes, self.seen.len());
        }
        for sector in &self.dirty {
            let start = sector * SECTOR_BYTES;
            let end = (start + SECTOR_BYTES).min(self.seen.len()).min(bytes.len());
            if start < end && survives() {
                bytes[start..end].copy_from_slice(&self.seen[start..end]);
            }
        }
        let unreadable = self.unreadable.clone();
        Content { seen: bytes.clone(), durable: bytes, dirty: BTreeSet::new(), unreadable }
    }

    fn read(&self, start: usize, buffer: &mut [u8]) -> io::Result<()> {
        let end = start + buffer.len();
        let bytes = self.seen.get(start..end).ok_or(io::ErrorKind::UnexpectedEof)?;
        if self.unreadable.range(sectors(start, end)).next().is_some() {
            return Err(io::Error::other("the simulated disk cannot read a sector"));
        }
        buffer.copy_from_slice(bytes);
        Ok(())
    }

    fn write(&mut self, start: usize, bytes: &[u8]) {
        let end = start + bytes.len();
        if self.seen.len() < end {
            set_length(&mut self.seen, end);
        }
        self.seen[start..end].copy_from_slice(bytes);
        self.dirty.extend(sectors(start, end));
        // When an unreadable sector is written, a real disk replaces it with a spare one.
        self.unreadable.retain(|sector| !sectors(start, end).contains(sector));
    }

    fn sync(&mut self) {
        let seen = self.seen.len();
        set_length(&mut self.durable, seen);
        for sector in std::mem::take(&mut self.dirty) {
            let start = sector * SECTOR_BYTES;
            let end = (start + SECTOR_BYTES).min(seen);
            if start < end {
                self.durable[start..end].copy_from_slice(&self.seen[start..end]);
            }
        }
    }

    /// Flips a bit in both versions.
    fn flip(&mut self, offset: usize, bit: u32) {
        for bytes in [&mut self.seen, &mut self.durable] {
            if let Some(byte) = bytes.get_mut(offset) {
                *byte ^= 1 << (bit % 8);
            }
        }
    }
}

/// Returns a future that determines how long a flush takes.
type Takes = Arc<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>;

/// The flushes in progress.
#[derive(Default)]
struct Flushes {
    takes: Option<Takes>,
    in_progress: Vec<BoxFuture<'static, ()>>,
    waiting: Arc<Waiting>,
}

/// Wakes all waiting tasks, regardless of which one has polled last.
#[derive(Default)]
struct Waiting(Mutex<Vec<Waker>>);

impl Wake for Waiting {
    fn wake(self: Arc<Self>) {
        let wakers = std::mem::take(&mut *self.0.lock());
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl Flushes {
    fn poll(&mut self, task: &Context<'_>) -> Poll<()> {
        self.waiting.0.lock().push(task.waker().clone());
        let waker = Waker::from(self.waiting.clone());
        let mut every = Context::from_waker(&waker);
        self.in_progress.retain_mut(|flush| flush.as_mut().poll(&mut every).is_pending());
        if self.in_progress.is_empty() {
            waker.wake();
            return Poll::Ready(());
        }
        Poll::Pending
    }
}
