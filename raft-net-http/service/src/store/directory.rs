//! The directory `store`: opens its database, replaces it, and puts a damaged one aside.

use std::{
    fs::{self, File},
    io,
    ops::Bound,
    path::{Path, PathBuf},
    process,
    sync::Arc,
    thread,
    time::{Duration, Instant, SystemTime},
};

use raft_actor::{
    Encoding, StateMachineError, entry::SnapshotMeta, node::ReplicaContents, state_machine::Records,
    storage::StorageError, types::HardState,
};
use raft_net_http::Settings;
use raft_storage_file::{
    disk::{Disk, Lock, RealDisk},
    inspect::inspect,
    layout::{Layout, is_foreign},
};

use super::{
    database::{DAMAGE_NOTE, Database, Health, ROWS, Row, is_damage, store_records, with_checksum},
    error::StoreError,
};
use crate::{
    into_send_sync,
    storage::{self, NeedsLeader},
};

const CURRENT: &str = "state.redb";
const UNFINISHED: &str = "state.part";

/// A stopped node in the same process may still be closing the file.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// Damage that repeats sooner suggests a failing disk.
const REPAIR_INTERVAL_MIN: Duration = Duration::from_secs(24 * 60 * 60);

pub(super) struct Directory {
    pub(super) path: PathBuf,
    pub(super) cache_bytes: usize,
}

impl Directory {
    /// Opens or creates the database, and passes it to `load`. With `self_repair`, replaces an unusable one
    /// with an empty one, which the log or the leader fills. Without `repairs`, it fails with
    /// [`NeedsLeader`] instead.
    pub(super) fn open<T>(
        &self,
        settings: &Settings,
        repairs: Option<&mut Vec<String>>,
        load: impl Fn(Database) -> Result<T, StoreError>,
    ) -> Result<T, StateMachineError> {
        storage::check_log(settings).map_err(into_send_sync)?;
        // The node locks its log only later. A second process must fail before it touches the database.
        let lock = Layout::of(&settings.data.join("raft")).lock();
        if matches!(RealDisk.lock_read_only(&lock), Ok(Lock::InUse { by }) if by != process::id().to_string())
        {
            storage::open_log(settings).map_err(into_send_sync)?;
        }
        if settings.raft.self_repair {
            self.check_volume(settings)?;
        }
        let (current, note) = (self.path.join(CURRENT), self.path.join(DAMAGE_NOTE));
        if current.try_exists().map_err(failed("find", &current))? {
            let damaged = |detail: String| NeedsLeader {
                problem: format!("the database is damaged{detail}"),
                contents: ReplicaContents::History,
            };
            let unusable = if note.exists() {
                let cause = fs::read_to_string(&note).unwrap_or_else(|error| error.to_string());
                damaged(format!(", according to {} ({cause})", note.display()))
            } else {
                // The next start finds this damage again, so it needs no note.
                let health = Health::new(&self.path, false);
                let opened = self.open_current(health.clone());
                match opened.and_then(|it| Ok((mismatch(&it.records()?, settings), load(it)?))) {
                    Ok((Some(mismatch), _)) => mismatch,
                    Ok((None, loaded)) => {
                        health.note_damage();
                        RealDisk.set_mark(&self.path, 1);
                        return Ok(loaded);
                    }
                    Err(error) if is_damage(error.io_kind) => damaged(format!(" ({error})")),
                    // An unreadable file may be intact.
                    Err(error) if error.io_kind.is_some() && settings.raft.self_repair => {
                        return Err(StorageError::Waiting(error.to_string()).into());
                    }
                    Err(error) => return Err(error.into()),
                }
            };
            if settings.raft.self_repair && repairs.is_none() {
                return Err(unusable.into());
            }
            self.put_aside(&unusable, settings)?;
            if let Some(repairs) = repairs {
                repairs.push(format!("starts with an empty database, because {unusable}"));
            }
        }
        RealDisk.create_folder(&self.path).map_err(failed("create", &self.path))?;
        RealDisk.set_mark(&self.path, 1);
        // After a crash, a remaining note would apply to the new database.
        remove(&note).and_then(|()| RealDisk.sync_folder(&self.path)).map_err(failed("remove", &note))?;
        Ok(load(self.replace(&Records::new(), &mut || Ok(None))?)?)
    }

    /// Keeps the node from creating a database in a mount point. It would look healthy, so a rolling restart
    /// would do the same to all nodes, and the volumes would then hide every current copy.
    fn check_volume(&self, settings: &Settings) -> Result<(), StorageError> {
        let has_log = Layout::of(&settings.data.join("raft")).meta().exists();
        let is_new = has_log && RealDisk.mark(&self.path) == Some(0);
        let problem = match RealDisk.list(&self.path) {
            Ok(names) if is_new && names.iter().all(|it| is_foreign(it)) => "has no database".to_owned(),
            Err(error) if self.path.symlink_metadata().is_ok() => format!("is unreadable: {error}"),
            _ => return Ok(()),
        };
        Err(StorageError::Waiting(format!(
            "{} {problem}; this node changes nothing, and waits for its files; check the volume and the \
             permissions; if the database is lost, start once without `self_repair`",
            self.path.display()
        )))
    }

    /// Converts a failure of the disk to a [`StorageError`], from which the process derives its exit code.
    pub(super) fn storage_error(
        &self,
        operation: &'static str,
        error: StateMachineError,
    ) -> StateMachineError {
        match error.downcast_ref::<StoreError>().and_then(|it| it.io_kind) {
            Some(kind) => failed(operation, &self.path.join(CURRENT))(io::Error::new(kind, error)).into(),
            None => error,
        }
    }

    fn open_current(&self, health: Arc<Health>) -> Result<Database, StoreError> {
        let (path, began) = (self.path.join(CURRENT), Instant::now());
        let (redb, file) = health.guard(|| {
            loop {
                match redb::Builder::new().set_cache_size(self.cache_bytes).open(&path) {
                    Err(redb::DatabaseError::DatabaseAlreadyOpen) if began.elapsed() < LOCK_TIMEOUT => {
                        thread::sleep(Duration::from_millis(10));
                    }
                    opened => return Ok((opened?, File::options().write(true).open(&path)?)),
                }
            }
        })?;
        // A crash during an install leaves this file, which only wastes space.
        let _ = remove(&self.path.join(UNFINISHED));
        Ok(Database::new(redb, health, file))
    }

    fn put_aside(&self, problem: &NeedsLeader, settings: &Settings) -> Result<(), StateMachineError> {
        // An unused backup says nothing about the health of the disk.
        let counts = problem.contents != ReplicaContents::Backup;
        let (current, note) = (self.path.join(CURRENT), self.path.join(DAMAGE_NOTE));
        let refuse = |reason: &str| {
            let mut message = format!(
                "{problem}{reason}; if another node has the state, move the database away, and otherwise \
                 restore a backup"
            );
            if note.exists() {
                message += &format!("; if you have put an intact copy back, delete {}", note.display());
            }
            Err(failed("open", &current)(io::Error::new(io::ErrorKind::InvalidData, message)).into())
        };
        if !settings.raft.self_repair {
            return refuse("");
        }
        let aside = |number: u32| current.with_added_extension(format!("damaged-{number}"));
        let mut number = 1;
        while let Ok(time) = fs::metadata(aside(number)).and_then(|file| file.modified()) {
            if counts && time.elapsed().unwrap_or_else(|ahead| ahead.duration()) < REPAIR_INTERVAL_MIN {
                return refuse(", less than a day after a self-repair; check the disk");
            }
            number += 1;
        }
        let time = if counts { SystemTime::now() } else { SystemTime::UNIX_EPOCH };
        let dated = File::options().write(true).open(&current).and_then(|it| it.set_modified(time));
        dated.and_then(|()| fs::rename(&current, aside(number))).map_err(failed("rename", &current))?;
        let (node, put_aside) = (settings.node_id, aside(number));
        tracing::warn!(%node, ?put_aside, "self-repair: starts with an empty database, because {problem}");
        Ok(())
    }

    /// Writes a new database with these ascending rows, and renames it over the current one. After an error,
    /// such as a full disk, the current one is unchanged and usable.
    pub(super) fn replace(
        &self,
        records: &Records,
        next_row: &mut dyn FnMut() -> Result<Option<Row>, StateMachineError>,
    ) -> Result<Database, StateMachineError> {
        let unfinished = self.path.join(UNFINISHED);
        let renamed = self.fill(&unfinished, records, next_row).and_then(|database| {
            fs::rename(&unfinished, self.path.join(CURRENT)).map_err(failed("rename", &unfinished))?;
            Ok(database)
        });
        let mut database = renamed.inspect_err(|_| drop(remove(&unfinished)))?;
        database.health = Health::new(&self.path, true);
        // The old file is gone, so an error belongs to the new database, whose next access returns it.
        let _ = database.health.guard(|| {
            remove(&self.path.join(DAMAGE_NOTE))?;
            Ok(RealDisk.sync_folder(&self.path)?)
        });
        Ok(database)
    }

    fn fill(
        &self,
        path: &Path,
        records: &Records,
        next_row: &mut dyn FnMut() -> Result<Option<Row>, StateMachineError>,
    ) -> Result<Database, StateMachineError> {
        let health = Health::new(&self.path, false);
        let (redb, file) = health.guard(|| {
            remove(path)?;
            // redb would make the file readable for other users.
            RealDisk.create(path)?;
            let redb = redb::Builder::new().set_cache_size(self.cache_bytes).create(path)?;
            Ok((redb, File::options().write(true).open(path)?))
        })?;
        let mut next = next_row()?;
        loop {
            let mut write = health.guard(|| Ok(redb.begin_write()?))?;
            write.set_quick_repair(true);
            let mut rows = health.guard(|| Ok(write.open_table(ROWS)?))?;
            let mut end = health.guard(|| Ok(rows.upper_bound_mut(Bound::<&[u8]>::Unbounded)?))?;
            let mut bytes = 0;
            // redb tracks the pages of a transaction in memory, so a large snapshot needs several.
            while let Some((key, value)) = next.take_if(|_| bytes <= self.cache_bytes / 4) {
                bytes += key.len() + value.len();
                health.guard(|| Ok(end.insert_before(&*key, &*with_checksum(&key, value))?))?;
                next = next_row()?;
            }
            health.guard(|| Ok(end.close()?))?;
            drop(rows);
            if next.is_none() {
                let records = records.clone().into_iter().map(|(key, value)| (key, Some(value)));
                health.guard(|| store_records(&write, records.collect()))?;
            }
            health.guard(|| Ok(write.commit()?))?;
            if next.is_none() {
                return Ok(Database::new(redb, health, file));
            }
        }
    }
}

/// Returns why a database can't continue with the log, if `self_repair` handles that.
fn mismatch(records: &Records, settings: &Settings) -> Option<NeedsLeader> {
    let position = records.get(&b"position"[..]).filter(|_| settings.raft.self_repair)?;
    let position: SnapshotMeta = Encoding::Postcard.decode(position).ok()?;
    let is_backup = position.is_backup_before_skip();
    // Only a snapshot has an id. The node completes an interrupted install when it starts.
    let is_installed = position.id != 0 && !is_backup;
    let shorter_log = || log_before(&position, settings);
    let problem = if !Layout::of(&settings.data.join("raft")).meta().exists() {
        "contains entries"
    } else if is_installed && is_deleted(&position, settings) && shorter_log().is_some() {
        "comes from a snapshot that is missing"
    } else if !is_installed && shorter_log().is_some_and(|it| it.fence.is_some()) {
        "contains entries that the repaired log has lost"
    } else {
        return None;
    };
    let contents = if is_backup { ReplicaContents::Backup } else { ReplicaContents::History };
    Some(NeedsLeader { problem: format!("the database {problem}"), contents })
}

/// Returns whether the node has stored a snapshot, and has lost its file since.
fn is_deleted(snapshot: &SnapshotMeta, settings: &Settings) -> bool {
    let folder = settings.data.join("snapshots");
    let is_complete = |name: &String| name.ends_with(".snap") || name.starts_with("received-");
    RealDisk.mark(&folder).is_none_or(|mark| mark >= snapshot.last.index.0)
        && RealDisk.list(&folder).is_ok_and(|names| !names.iter().any(is_complete))
}

/// Returns the hard state of the log if it ends before the database. The node can't start with both.
fn log_before(position: &SnapshotMeta, settings: &Settings) -> Option<HardState> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let report = inspect(&disk, &settings.data.join("raft")).ok()?;
    let mut logs = report.logs.iter().filter_map(|log| log.content);
    logs.find(|log| log.last.index < position.last.index).map(|log| log.hard_state)
}

fn remove(file: &Path) -> io::Result<()> {
    match fs::remove_file(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn failed(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StorageError {
    move |source| match source.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            StorageError::no_space(operation, path, source)
        }
        _ => StorageError::Io { operation, path: path.to_owned(), source },
    }
}
