//! The files in the directory `store`: opens the database, replaces it, and measures its space.

use std::{
    any::Any,
    io,
    ops::Bound,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
    thread,
    time::{Duration, Instant},
};

use raft_actor::{
    StateMachineError,
    internal::{CHUNK_PREFIX, DatabaseFailure},
    state_machine::Records,
    storage::StorageError,
};

use super::{
    capacities::CAPACITIES_KEY,
    database::{Database, Handles, store_capacities, store_records},
    error::{StoreError, is_no_space},
    file::{Backend, FileLock, StoreFile},
    health::Health,
    size::Size,
};
use crate::{
    disk::{self, Disk, DiskFile},
    layout::{LOCK_FILE, STORE_FILES},
    store_format::{ROWS, Row, verify_table, with_checksum},
};

/// The [`STORE_FILES`] while they are being written.
const UNFINISHED: [&str; 2] = ["state.part", "checksums.part"];

/// Tells the next start about damage.
const DAMAGE_NOTE: &str = "DAMAGED";
const TEMPORARY: &str = "temporary";

/// A stopped node in the same process may still be closing the file.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) type Lock = Box<dyn Any + Send>;

#[derive(Clone)]
pub(super) struct Directory {
    pub(super) disk: Arc<dyn Disk>,
    /// Whether other programs can open the files of `disk` by their paths.
    pub(super) is_exposed: bool,
    pub(super) path: PathBuf,
    pub(super) cache_bytes: usize,
    /// Identifies the executable and the type of the store.
    pub(super) build: u64,
}

impl Directory {
    pub(super) fn database_path(&self) -> PathBuf {
        self.path.join(STORE_FILES[0])
    }

    /// Creates the directory, and locks it.
    pub(super) fn lock(&self) -> Result<Lock, StorageError> {
        self.disk.create_folder(&self.path).map_err(failed("create", &self.path))?;
        let (path, began) = (self.path.join(LOCK_FILE), Instant::now());
        loop {
            match self.disk.lock(&path).map_err(failed("lock", &path))? {
                disk::Lock::Held(lock) => return Ok(lock),
                disk::Lock::InUse { by } if began.elapsed() >= LOCK_TIMEOUT => {
                    return Err(StorageError::Refused(format!(
                        "{} is in use by process {by}; stop that process, or use another data directory",
                        self.path.display()
                    )));
                }
                disk::Lock::InUse { .. } => thread::sleep(Duration::from_millis(10)),
            }
        }
    }

    fn lock_database(&self, path: &Path) -> io::Result<Option<FileLock>> {
        if !self.is_exposed {
            return Ok(None);
        }
        let began = Instant::now();
        loop {
            match FileLock::try_new(path)? {
                None if began.elapsed() >= LOCK_TIMEOUT => {
                    let message = "another program has it open; close that program, and start the node again";
                    return Err(io::Error::new(io::ErrorKind::ResourceBusy, message));
                }
                None => thread::sleep(Duration::from_millis(10)),
                lock => return Ok(lock),
            }
        }
    }

    /// Converts a failure of the disk to a [`StorageError`], from which the process derives its exit code.
    pub(super) fn storage_error(
        &self,
        operation: &'static str,
        error: StateMachineError,
    ) -> StateMachineError {
        match error.downcast_ref::<StoreError>().and_then(|it| it.io_kind) {
            Some(kind) => failed(operation, &self.database_path())(io::Error::new(kind, error)).into(),
            None => error,
        }
    }

    /// Opens the database. redb verifies all of it unless the checksums fit, and `trusts` is set.
    pub(super) fn open(&self, trusts: bool) -> Result<Database, StoreError> {
        // A crash leaves these files, which only waste space.
        let _ = self.remove(&[UNFINISHED[0], UNFINISHED[1], TEMPORARY]);
        let (health, [path, checksums]) = (Health::new(&self.path), STORE_FILES.map(|it| self.path.join(it)));
        let (redb, handles) = health.guard(|| {
            let (database, lock) = (self.disk.open(&path)?, self.lock_database(&path)?);
            if database.size()? == 0 {
                return Err(redb::Error::Corrupted("the file is empty".to_owned()));
            }
            let checksums = match self.disk.open(&checksums) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => self.disk.create(&checksums)?,
                opened => opened?,
            };
            let file = StoreFile::open([database, checksums], trusts, health.clone())?;
            // From now on, the rows may change in ways that the recorded build can't read.
            if file.facts.build.load(Ordering::Relaxed) != self.build {
                file.facts.build.store(0, Ordering::Relaxed);
            }
            self.attach(file, lock, &path)
        })?;
        Ok(Database::new(redb, health, handles))
    }

    fn attach(
        &self,
        file: Arc<StoreFile>,
        lock: Option<FileLock>,
        path: &Path,
    ) -> Result<(redb::Database, Handles), redb::Error> {
        let (mut builder, verifies) = (redb::Builder::new(), file.needs_verification());
        builder.set_cache_size(self.cache_bytes).set_check_integrity_on_open(verifies);
        if verifies {
            tracing::info!(?path, "reading the whole database, because it has no current checksums");
        }
        let redb = builder.create_with_backend(Backend(file.clone(), lock))?;
        if verifies {
            verify_table(&redb, ROWS)?;
            file.save()?;
        }
        Ok((redb, Handles { file, id: self.disk.file_id(path)? }))
    }

    /// Writes a new database with these ascending rows of at least `bytes`, and renames it over the current
    /// one. After an error, such as a full disk, the current one is unchanged. Chunks of idempotency keys
    /// can precede the rows, and join the records.
    pub(super) fn replace(
        &self,
        records: &Records,
        (bytes, is_checked): (u64, bool),
        next_row: &mut dyn FnMut() -> Result<Option<Row>, StateMachineError>,
    ) -> Result<Database, StateMachineError> {
        self.prepare(bytes)?;
        let renamed = self.fill(records, is_checked, next_row).and_then(|database| {
            // The rename of the database decides. Checksums that don't fit it only cost a verification.
            for (from, to) in UNFINISHED.into_iter().zip(STORE_FILES).rev() {
                let from = self.path.join(from);
                self.disk.rename(&from, &self.path.join(to)).map_err(failed("rename", &from))?;
            }
            Ok(database)
        });
        let database = renamed.inspect_err(|_| drop(self.remove(&UNFINISHED)))?;
        // The old file is gone, so an error belongs to the new database, whose next access returns it.
        let _ = database.health.guard(|| {
            self.remove(&[DAMAGE_NOTE])?;
            Ok(self.disk.sync_folder(&self.path).map_err(io::Error::other)?)
        });
        Ok(database)
    }

    pub(super) fn create(&self) -> Result<Arc<Database>, StateMachineError> {
        self.replace(&Records::new(), (0, true), &mut || Ok(None)).map(Arc::new)
    }

    fn prepare(&self, bytes: u64) -> Result<(), StateMachineError> {
        if self.disk.list(&self.path).is_err() {
            self.disk.create_folder(&self.path).map_err(failed("create", &self.path))?;
            self.disk.set_mark(&self.path, 1);
        }
        match self.free_bytes().filter(|free| *free < bytes) {
            // The attempt would fill the disk, which the log may share.
            Some(free) => Err(StoreError::no_space(Some(format!("{free} of {bytes} bytes are free"))).into()),
            None => Ok(()),
        }
    }

    fn fill(
        &self,
        records: &Records,
        is_checked: bool,
        next_row: &mut dyn FnMut() -> Result<Option<Row>, StateMachineError>,
    ) -> Result<Database, StateMachineError> {
        let (health, [path, checksums]) = (Health::new(&self.path), UNFINISHED.map(|it| self.path.join(it)));
        let (redb, handles) = health.guard(|| {
            self.remove(&UNFINISHED)?;
            let files = [self.disk.create(&path)?, self.disk.create(&checksums)?];
            self.attach(StoreFile::open(files, false, health.clone())?, self.lock_database(&path)?, &path)
        })?;
        let facts = &handles.file.facts;
        facts.build.store(if is_checked { self.build } else { 0 }, Ordering::Relaxed);
        let (mut next, mut size) = (next_row()?, Size::default());
        loop {
            let mut write = health.guard(|| Ok(redb.begin_write()?))?;
            write.set_quick_repair(true);
            let mut rows = health.guard(|| Ok(write.open_table(ROWS)?))?;
            let mut end = health.guard(|| Ok(rows.upper_bound_mut(Bound::<&[u8]>::Unbounded)?))?;
            let mut bytes = 0;
            // redb tracks the pages of a transaction in memory, so a large snapshot needs several.
            while let Some((key, value)) = next.take_if(|_| bytes <= self.cache_bytes as u64 / 4) {
                bytes += (key.len() + value.len()) as u64;
                let is_chunk: bool = key.starts_with(CHUNK_PREFIX);
                size += if is_chunk { Size::default() } else { Size::of_row(&key, value.len()) };
                health.guard(|| match key == CAPACITIES_KEY {
                    _ if is_chunk => store_records(&write, [(key, Some(value))]),
                    true => store_capacities(&write, value),
                    false => Ok(end.insert_before(&*key, &*with_checksum(&key, value))?),
                })?;
                next = next_row()?;
            }
            health.guard(|| Ok(end.close()?))?;
            drop(rows);
            if next.is_none() {
                let records = records.iter().map(|(key, value)| (key.clone(), Some(value.clone())));
                health.guard(|| store_records(&write, records))?;
            }
            facts.set_size(size);
            health.guard(|| Ok(write.commit()?))?;
            if let Some(error) = handles.file.lack_of_space() {
                return Err(StoreError::no_space(Some(error)).into());
            }
            if next.is_none() {
                return Ok(Database::new(redb, health, handles));
            }
        }
    }

    /// Deletes a damaged database if its replacement has failed for lack of space.
    pub(super) fn make_room(&self, database: &Database, error: &StateMachineError) {
        if is_no_space_error(error) && matches!(database.health.failure(), Some(DatabaseFailure::Damaged(_)))
        {
            database.close();
            // An open file keeps its space. After an error, the next attempt comes here again.
            let _ = self.disk.open(&self.database_path()).and_then(|file| file.set_size(0));
        }
    }

    /// Returns false if the file of this database was deleted or replaced.
    pub(super) fn contains(&self, database: &Database) -> bool {
        match self.disk.file_id(&self.database_path()) {
            Ok(id) => id == database.file_id(),
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        }
    }

    /// Returns whether the directory exists, but has never had a database. It may be a mount point.
    pub(super) fn is_unmarked(&self) -> bool {
        self.disk.list(&self.path).is_ok() && self.disk.mark(&self.path) == Some(0)
    }

    pub(super) fn has_note(&self) -> bool {
        self.disk.open_read_only(&self.path.join(DAMAGE_NOTE)).is_ok()
    }

    pub(super) fn write_note(&self, reason: &str) {
        // Without the note, the scrub finds the damage again.
        let _ =
            self.disk.create(&self.path.join(DAMAGE_NOTE)).and_then(|it| it.write_at(0, reason.as_bytes()));
    }

    pub(super) fn remove_note(&self) {
        // A remaining note costs only another check.
        let _ = self.remove(&[DAMAGE_NOTE]);
    }

    /// Returns a file without a name.
    pub(super) fn temporary_file(&self) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.disk.create(&self.path.join(TEMPORARY))?;
        self.remove(&[TEMPORARY]).map(|()| file)
    }

    pub(super) fn free_bytes(&self) -> Option<u64> {
        self.disk.free_bytes(&self.path)
    }

    /// Returns a warning if the node could not send or install a snapshot of this size.
    pub(super) fn space_warning(&self, size: Size) -> Option<String> {
        let (snapshots, snapshot_bytes) = (self.path.with_file_name("snapshots"), size.in_snapshot);
        // The upper half of an id is the device.
        let device = |folder: &Path| self.disk.file_id(folder).ok().flatten().map(|id| id >> 64);
        let is_shared = device(&self.path) == device(&snapshots);
        let database_bytes = size.of_database() + if is_shared { snapshot_bytes } else { 0 };
        [(&self.path, database_bytes), (&snapshots, snapshot_bytes)].into_iter().find_map(
            |(folder, needed)| {
                (self.disk.free_bytes(folder)? < needed).then(|| {
                    format!(
                        "The disk of the directory `{}` has less than the {} MiB free that a copy of the \
                     database needs, so the node could not send or install a snapshot. Free space or \
                     enlarge the volume.",
                        folder.file_name().unwrap_or_default().display(),
                        needed.div_ceil(1 << 20)
                    )
                })
            },
        )
    }

    fn remove(&self, names: &[&str]) -> io::Result<()> {
        names.iter().try_for_each(|name| match self.disk.remove(&self.path.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        })
    }
}

pub(super) fn is_no_space_error(error: &StateMachineError) -> bool {
    error.downcast_ref().is_some_and(StorageError::is_no_space)
}

pub(super) fn failed(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StorageError {
    move |source| match is_no_space(source.kind()) {
        true => StorageError::no_space(operation, path, source),
        false => StorageError::Io { operation, path: path.to_owned(), source },
    }
}
