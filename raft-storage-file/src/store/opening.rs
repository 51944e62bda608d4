//! The start of a store: waits for its volume, opens or creates its database, and puts one aside that does
//! not belong to the log.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use raft_actor::{
    NodeId, StateMachineError,
    entry::SnapshotMeta,
    internal::host::NeedsLeader,
    internal::{ReplicaContents, position_in},
    state_machine::Records,
    storage::StorageError,
    types::HardState,
};

use super::{
    database::Database,
    directory::{Directory, Lock, failed},
    error::StoreError,
    health::Health,
};
use crate::{
    disk::{Disk, RealDisk},
    layout::{Layout, STORE_FOLDER, is_foreign},
    tools::inspect::{LogContent, inspect},
};

/// A log that loses entries again sooner suggests a failing disk.
const REPAIR_INTERVAL_MIN: Duration = Duration::from_secs(24 * 60 * 60);

/// The data directory of a node that starts.
pub struct Place {
    pub(super) disk: Arc<dyn Disk>,
    /// See [`Directory::is_exposed`].
    pub(super) is_exposed: bool,
    pub(super) data: PathBuf,
    pub(super) node: NodeId,
    pub(super) self_repair: bool,
    /// A `Standalone` misses the entries without a command, so its indexes can begin late.
    pub(super) sees_all_entries: bool,
    /// Whether this is a temporary database, which serves no request and needs no scrub.
    pub(super) is_offline: bool,
}

impl Place {
    /// The caller must have checked that `data` belongs to this node.
    pub fn on_real_disk(data: &Path, node: NodeId, self_repair: bool) -> Place {
        Place {
            disk: Arc::new(RealDisk),
            is_exposed: true,
            data: data.to_owned(),
            node,
            self_repair,
            sees_all_entries: true,
            is_offline: false,
        }
    }

    pub(super) fn directory(&self, cache_bytes: usize, build: u64) -> Directory {
        Directory {
            disk: self.disk.clone(),
            is_exposed: self.is_exposed,
            path: self.data.join(STORE_FOLDER),
            cache_bytes,
            build,
        }
    }

    /// Opens or creates the database, and passes it to `load`, even if it is damaged. With `self_repair`,
    /// replaces one that can't continue with the log. Without `repairs`, it fails with [`NeedsLeader`]
    /// instead.
    pub(super) fn open<T>(
        &self,
        directory: &Directory,
        repairs: Option<&mut Vec<String>>,
        load: impl Fn(Arc<Database>) -> Result<T, StoreError>,
    ) -> Result<(Lock, T), StateMachineError> {
        if self.self_repair {
            self.check_volume(directory)?;
        }
        let lock = directory.lock().map_err(|error| match error {
            // A wrong owner of the files can end, like a missing volume.
            StorageError::Io { .. } if self.self_repair => StorageError::Waiting(error.to_string()),
            error => error,
        })?;
        let path = directory.database_path();
        if !self.disk.file_id(&path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            let unusable = match self.open_existing(directory, &load)? {
                Ok(loaded) => {
                    self.disk.set_mark(&directory.path, 1);
                    return Ok((lock, loaded));
                }
                Err(unusable) => unusable,
            };
            if self.self_repair && repairs.is_none() {
                return Err(unusable.into());
            }
            self.put_aside(directory, &unusable)?;
            if let Some(repairs) = repairs {
                repairs.push(format!("starts with an empty database, because {unusable}"));
            }
        }
        self.disk.set_mark(&directory.path, 1);
        Ok((lock, load(directory.create()?)?))
    }

    fn open_existing<T>(
        &self,
        directory: &Directory,
        load: &impl Fn(Arc<Database>) -> Result<T, StoreError>,
    ) -> Result<Result<T, NeedsLeader>, StateMachineError> {
        let open = |trusts: bool| -> Result<Result<T, NeedsLeader>, StoreError> {
            let database = Arc::new(directory.open(trusts)?);
            // Reading all records finds their damage while the node can still repair it.
            let mut chunks = database.frozen_chunks()?;
            while chunks.next()?.is_some() {}
            drop(chunks);
            let mismatch = self.mismatch(&database.records_without_chunks()?);
            mismatch.map_or_else(|| load(database).map(Ok), |mismatch| Ok(Err(mismatch)))
        };
        // Only redb can tell whether a wrong checksum matters: a crash may have torn the page, or it is
        // unused.
        let trusts = !directory.has_note();
        match open(trusts).or_else(|error| if trusts && error.is_damage() { open(false) } else { Err(error) })
        {
            // Without its log, the node would pass for a new one.
            Err(error) if error.is_damage() && !self.has_log() => {
                let problem = format!("the database is damaged ({error})");
                Ok(Err(NeedsLeader { problem, contents: ReplicaContents::History }))
            }
            // The log lacks the capacities of the queues, so the first choice is a copy from the leader. The
            // note shows that the last run got none.
            Err(error) if error.is_damage() && !trusts && self.has_whole_log() => {
                tracing::warn!(
                    node = %self.node,
                    "rebuilds its database from the log: {error}"
                );
                let path = directory.database_path();
                self.disk.remove(&path).map_err(failed("remove", &path))?;
                Ok(Ok(load(directory.create()?)?))
            }
            Err(error) if error.is_damage() => {
                // The node may replace it from a snapshot of its own, and then has nothing more to report.
                tracing::warn!(
                    node = %self.node,
                    "starts with a damaged database: {error}"
                );
                Ok(Ok(load(Arc::new(Database::failed(Health::new(&directory.path), error)))?))
            }
            Err(error) if error.io_kind == Some(io::ErrorKind::ResourceBusy) => {
                Err(StorageError::Waiting(error.to_string()).into())
            }
            // A file that does not open may be intact. After a failed fsync, a restart would read data that
            // the disk may lack.
            Err(error) if error.io_kind.is_some() && !error.is_failed_fsync() && self.self_repair => {
                Err(StorageError::Waiting(error.to_string()).into())
            }
            opened => Ok(opened?),
        }
    }

    fn has_log(&self) -> bool {
        self.disk.file_id(&Layout::of(&self.data.join("raft")).meta()).is_ok()
    }

    /// Returns whether the log has every entry that the database can have.
    fn has_whole_log(&self) -> bool {
        self.log().is_some_and(|log| log.purged.index.0 == 0 && log.hard_state.fence.is_none())
    }

    fn log(&self) -> Option<LogContent> {
        inspect(&self.disk, &self.data.join("raft")).ok()?.logs.first()?.content
    }

    /// Keeps the node from creating a database in a mount point whose volume is missing. The node would look
    /// healthy, so a rolling restart would go on. Mounting the volumes would then hide every current copy.
    fn check_volume(&self, directory: &Directory) -> Result<(), StorageError> {
        let is_new = self.has_log() && directory.is_unmarked();
        let is_listed =
            || self.disk.list(&self.data).is_ok_and(|names| names.iter().any(|it| it == STORE_FOLDER));
        let problem = match self.disk.list(&directory.path) {
            Ok(names) if is_new && names.iter().all(|it| is_foreign(it)) => "has no database".to_owned(),
            Err(error) if is_listed() => format!("is unreadable: {error}"),
            _ => return Ok(()),
        };
        Err(StorageError::Waiting(format!(
            "{} {problem}; this node changes nothing, and waits for its files; check the volume and the \
             permissions; if the database is lost, start once with `--self-repair=false --voters=0`",
            directory.path.display()
        )))
    }

    fn put_aside(&self, directory: &Directory, problem: &NeedsLeader) -> Result<(), StateMachineError> {
        // An unused backup says nothing about the health of the disk.
        let counts = problem.contents != ReplicaContents::Backup;
        let (current, now) = (directory.database_path(), UNIX_EPOCH.elapsed().unwrap_or_default());
        let refuse = |reason: &str| {
            let message = format!(
                "{problem}{reason}; if another node has the state, move the database away, and otherwise \
                 restore a backup"
            );
            Err(failed("open", &current)(io::Error::new(io::ErrorKind::InvalidData, message)).into())
        };
        if !self.self_repair {
            return refuse("");
        }
        let earlier = names_aside(directory).take_while(|path| self.disk.file_id(path).is_ok());
        let mut ages = earlier.filter_map(|path| Some(self.disk.modified(&path)?.abs_diff(now)));
        if counts && ages.any(|age| age < REPAIR_INTERVAL_MIN) {
            return refuse(", less than a day after a self-repair; check the disk");
        }
        let unused = names_aside(directory).find(|path| self.disk.file_id(path).is_err());
        let (node, put_aside) = (self.node, unused.unwrap_or_default());
        let dated = self.disk.set_modified(&current, if counts { now } else { Duration::ZERO });
        dated.and_then(|()| self.disk.rename(&current, &put_aside)).map_err(failed("rename", &current))?;
        tracing::warn!(
            %node, ?put_aside,
            "self-repair: starts with an empty database, because {problem}"
        );
        Ok(())
    }

    /// Returns why a database can't continue with the log, if `self_repair` handles that.
    fn mismatch(&self, records: &Records) -> Option<NeedsLeader> {
        let position = position_in(records).ok().filter(|it| self.self_repair && it.last.index.0 > 0)?;
        let is_backup = position.is_backup_before_skip();
        // Only a snapshot has an id. The node completes an interrupted install when it starts.
        let is_installed = position.id != 0 && !is_backup;
        let shorter_log = || self.log_before(&position);
        let problem = if !self.has_log() {
            "contains entries"
        } else if is_installed && self.is_deleted(&position) && shorter_log().is_some() {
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
    fn is_deleted(&self, snapshot: &SnapshotMeta) -> bool {
        let folder = self.data.join("snapshots");
        let is_complete = |name: &String| name.ends_with(".snap") || name.starts_with("received-");
        self.disk.mark(&folder).is_none_or(|mark| mark >= snapshot.last.index.0)
            && self.disk.list(&folder).is_ok_and(|names| !names.iter().any(is_complete))
    }

    /// Returns the hard state of the log if it ends before the database. The node can't start with both.
    fn log_before(&self, position: &SnapshotMeta) -> Option<HardState> {
        self.log().filter(|log| log.last.index < position.last.index).map(|log| log.hard_state)
    }
}

/// Returns the names for databases that are put aside.
fn names_aside(directory: &Directory) -> impl Iterator<Item = PathBuf> {
    (1..).map(|number: u32| directory.database_path().with_added_extension(format!("damaged-{number}")))
}
