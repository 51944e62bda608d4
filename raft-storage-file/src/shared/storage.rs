//! The files of several Raft groups that share one log.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::{
        Arc, Weak,
        mpsc::{Receiver, channel},
    },
    time::Duration,
};

use parking_lot::Mutex;
use raft_actor::{
    entry::LogState,
    runtime::SharedRuntime,
    storage::{GroupDamage, GroupStorage, LogStorage, StorageError, Storages},
    types::{GroupId, HardState, Unsupported},
};

use super::{
    group_log::GroupLog,
    lost_snapshot::{LostSnapshot, snapshots_in},
    member::Member,
    record::{Record, State},
    scrub::Scrub,
    store::{Protected, SharedStore, lacks},
    threads::SharedLog,
};
use crate::{
    FileLog, FileSnapshots, Identity, Options,
    disk::{Disk, RealDisk},
    error::{io_error, space_error},
    identity::{Contents, Meta, check_set_aside},
    layout::{GroupLayout, Layout, is_foreign},
    log::aside::put_aside,
    removal::remove_folder,
    repair_limit,
    snapshots::has_covered,
};

/// Stores the logs of all groups of a node in one shared log, in the directory `wal`. One flush covers the
/// writes of all groups, and the number of threads does not grow with the groups.
///
/// Group 7 has its snapshots in `group7/snapshots`, and a file that identifies it in `group7/raft`. Group 0
/// refuses to start empty in the data directory of a program with one group. If a write fails, all groups
/// fail.
///
/// A data directory with a separate log for each group opens unchanged, and keeps this layout, also for new
/// groups. `raft-storage convert` changes the layout in both directions.
///
/// Create one `SharedGroupStorage` for a directory, and clone it if necessary. The directory is locked while
/// the log of any group is open.
#[derive(Clone)]
pub struct SharedGroupStorage {
    layout: GroupLayout,
    identity: Identity,
    options: Options,
    /// `None` for the real disk.
    disk: Option<Arc<dyn Disk>>,
    /// With a simulator, the storage starts no thread.
    simulator: Option<SharedRuntime>,
    opened: Arc<Mutex<Option<Opened>>>,
    protected: Protected,
}

struct Opened {
    log: Weak<SharedLog>,
    scrub: Arc<Scrub>,
    /// Disconnects when the log has closed its files.
    closed: Receiver<()>,
}

impl SharedGroupStorage {
    /// Uses `folder` for all groups of one node. The first group creates the folder if it is missing.
    pub fn new(folder: impl Into<PathBuf>, identity: Identity) -> SharedGroupStorage {
        let layout: GroupLayout = GroupLayout::of(&folder.into());
        SharedGroupStorage {
            layout,
            identity,
            options: Options::default(),
            disk: None,
            simulator: None,
            opened: Arc::default(),
            protected: Protected::default(),
        }
    }

    /// Sets the options of the log. [`Options::tail_bytes`] has no effect on the shared log.
    pub fn with_options(self, options: Options) -> SharedGroupStorage {
        SharedGroupStorage { options, ..self }
    }

    /// Uses your own implementation of [`Disk`]. `remove` then leaves empty directories behind.
    pub fn with_disk(self, disk: Arc<dyn Disk>) -> SharedGroupStorage {
        SharedGroupStorage { disk: Some(disk), ..self }
    }

    /// See [`FileLog::open_simulated`]. The directory must be new, or have a shared log. This method is
    /// public only for the tests of this crate.
    #[cfg(feature = "testkit")]
    #[doc(hidden)]
    pub fn simulated(self, runtime: SharedRuntime) -> SharedGroupStorage {
        let options = self.options.clone().for_simulator(&*runtime);
        SharedGroupStorage { options, simulator: Some(runtime), ..self }
    }

    fn disk(&self) -> Arc<dyn Disk> {
        self.disk.clone().unwrap_or_else(|| Arc::new(RealDisk))
    }

    /// Returns the shared log, and opens it if no group is using it.
    fn shared_log(&self) -> Result<(Arc<SharedLog>, Arc<Scrub>), StorageError> {
        let mut opened = self.opened.lock();
        if let Some(Opened { log, scrub, closed }) = &*opened {
            if let Some(log) = log.upgrade() {
                return Ok((log, scrub.clone()));
            }
            let _ = closed.recv();
        }
        let mut store: SharedStore =
            SharedStore::open(self.disk(), self.layout.clone(), self.identity, self.options.clone())?;
        store.store.delete_leftovers()?;
        store.protected = self.protected.clone();
        let (closing, closed) = channel();
        let log: Arc<SharedLog> = Arc::new(SharedLog::start(store, self.simulator.clone(), closing)?);
        let scrub: Arc<Scrub> = Arc::new(Scrub::new(log.link()));
        *opened = Some(Opened { log: Arc::downgrade(&log), scrub: scrub.clone(), closed });
        Ok((log, scrub))
    }

    fn open_log(&self, group: GroupId) -> Result<Box<dyn LogStorage>, StorageError> {
        let (disk, folder): (Arc<dyn Disk>, PathBuf) = (self.disk(), self.layout.log(group));
        if self.disk.is_none() {
            self.identity.check_layout(&folder)?;
        }
        let meta_in = |folder: &Path| Meta::read_from(&*disk, &Layout::of(folder).meta());
        let meta: Option<Meta> = meta_in(&folder)?;
        if meta.is_none() && disk.open(&Layout::of(&self.layout.group(group)).meta()).is_ok() {
            return Err(StorageError::Refused(format!(
                "{} contains a log, but this program keeps that of group {group} in {}; move its files there",
                self.layout.group(group).display(),
                folder.display()
            )));
        }
        // A new group follows group 0, so that the release that has created the directory can still open it.
        let model: Option<Meta> = meta.or_else(|| meta_in(&self.layout.log(GroupId(0))).ok().flatten());
        if model.is_some_and(|model| model.contents == Contents::Own) {
            return Ok(Box::new(FileLog::open_on(disk, folder, self.identity, self.options.clone())?));
        }
        if let Some(meta) = meta {
            let member: Member = self.check(meta, group)?;
            // Never create a new log next to a group of the old one.
            if disk.list(&self.layout.shared()).map_or_else(
                |error| error.kind() == io::ErrorKind::NotFound,
                |names| names.iter().all(|name| is_foreign(name)),
            ) {
                return Err(lacks(&self.layout, &member));
            }
        }
        // Without this handle, the log would close between the next two steps.
        let _log = self.shared_log()?;
        if self.is_orphan(group)? {
            let problem =
                format!("the shared log has data of group {group}, but {} has no META", folder.display());
            return Err(StorageError::Waiting(problem));
        }
        Ok(Box::new(self.open_member(group, HardState::default())?))
    }

    /// Returns whether a protected replica has records, but no META.
    fn is_orphan(&self, group: GroupId) -> Result<bool, StorageError> {
        let has_meta =
            |log: PathBuf| Meta::read_from(&*self.disk(), &Layout::of(&log).meta()).map(|it| it.is_some());
        if !self.protected.contains(group)
            || has_meta(self.layout.log(group))?
            || !has_meta(self.layout.shared())?
        {
            return Ok(false);
        }
        self.shared_log()?.0.link().with(move |shared| Ok(shared.has_data(group)))
    }

    /// Returns an error if a META belongs to another node or group.
    fn check(&self, meta: Meta, group: GroupId) -> Result<Member, StorageError> {
        let folder: PathBuf = self.layout.log(group);
        meta.check(self.identity, &folder)?;
        meta.check_contents(Contents::Member(group), &folder)?;
        Ok(Member::new(group, meta, Layout::of(&folder)))
    }

    /// Returns an error if the directory of a group with entries exists, but has nothing of its log. A new
    /// replica would let the old one go.
    fn check_mounted(&self, log: &SharedLog, group: GroupId) -> Result<(), StorageError> {
        let (disk, folder): (Arc<dyn Disk>, PathBuf) = (self.disk(), self.layout.group(group));
        let has_data = move |shared: &mut SharedStore| Ok(shared.has_data(group));
        if disk.list(&self.layout.log(group)).is_ok() || !log.link().with(has_data)? {
            return Ok(());
        }
        if disk.list(self.layout.folder()).is_ok_and(|names| names.iter().any(|name| folder.ends_with(name)))
        {
            return Err(StorageError::Refused(format!(
                "the shared log has data of group {group}, but {} has no directory `raft`; mount its \
                 volume or move the files back; to give up this replica, empty the directory of the \
                 group, and create `raft` in it",
                folder.display()
            )));
        }
        // Both directories appear at once, so that a crash does not lead to the error above.
        let new: PathBuf = folder.with_extension("new");
        disk.create_folder(&new.join("raft")).map_err(space_error("create directory", &new))?;
        disk.rename(&new, &folder).map_err(io_error("rename", &new))?;
        disk.sync_folder(self.layout.folder()).map_err(io_error("flush directory", self.layout.folder()))
    }

    /// Returns `None` for a group that runs, or has a log of its own.
    fn lost_snapshot(&self, group: GroupId) -> Result<Option<LostSnapshot>, StorageError> {
        let Some(member) = Member::read(&*self.disk(), &self.layout.log(group))? else { return Ok(None) };
        let checked = self.check(member.meta, group)?;
        let read =
            move |shared: &mut SharedStore| Ok((!shared.is_open(group)).then(|| shared.log_state(&checked)));
        let Some(state) = self.shared_log()?.0.link().with(read)? else { return Ok(None) };
        LostSnapshot::find(&*self.disk(), member, state?.purged().index)
    }

    /// A new replica starts with the hard state `first`.
    fn open_member(&self, group: GroupId, first: HardState) -> Result<GroupLog, StorageError> {
        // The lock of the shared log also covers the files of its groups.
        let (log, scrub): (Arc<SharedLog>, Arc<Scrub>) = self.shared_log()?;
        let (disk, layout): (Arc<dyn Disk>, Layout) = (self.disk(), Layout::of(&self.layout.log(group)));
        if Meta::peek(&*disk, &layout).is_none() {
            self.check_mounted(&log, group)?;
            // A log with a damaged META has other advice.
            let is_empty = disk.list(layout.folder()).unwrap_or_default().iter().all(|it| is_foreign(it));
            if is_empty
                && snapshots_in(&*disk, &self.layout.snapshots(group)).is_ok_and(|files| !files.is_empty())
            {
                return Err(StorageError::Refused(format!(
                    "group {group} has a snapshot, but {} has no log; mount its volume or move the files \
                     back; to give up this replica, also move its snapshots away",
                    layout.folder().display()
                )));
            }
        }
        disk.create_folder(layout.folder()).map_err(space_error("create directory", layout.folder()))?;
        let (member, is_new): (Member, bool) = match Meta::read(&*disk, &layout)? {
            Some(meta) => (self.check(meta, group)?, false),
            None => {
                check_set_aside(&*disk, &layout, self.identity)?;
                let seed: Option<u64> = self.options.seed.map(|seed| seed ^ !u64::from(group.0));
                let mut random = seed.map_or_else(fastrand::Rng::new, fastrand::Rng::with_seed);
                let meta: Meta = Meta::new(self.identity, random.u128(..), Contents::Member(group));
                (Member::new(group, Meta { is_complete: true, ..meta }, layout), true)
            }
        };
        let claimed: Member = member.clone();
        let state: LogState =
            log.link().with(move |shared| shared.claim(&claimed, is_new.then_some(first)))??;
        // `raft-storage recover` can have ended the retirement that META notes.
        let meta: Meta = Meta { is_mixed: state.hard_state.is_retired(), ..member.meta };
        let opened: GroupLog = GroupLog::new((log, scrub), disk.clone(), member.clone(), state);
        // The record comes first, so a META without a record shows damage. After a crash, an old META may not
        // be flushed yet, or lack its file SHARED.
        match is_new || meta != member.meta || disk.open(&member.layout.shared()).is_err() {
            true => Member { meta, ..member }.write(&*disk)?,
            false => {
                let folder: &Path = member.layout.folder();
                disk.sync_folder(folder).map_err(io_error("flush directory", folder))?;
            }
        }
        Ok(opened)
    }
}

impl SharedStore {
    /// Marks a replica as open. The outer error is that of the log, and the inner one that of the group.
    fn claim(
        &mut self,
        member: &Member,
        new: Option<HardState>,
    ) -> Result<Result<LogState, StorageError>, StorageError> {
        let group: GroupId = member.key.group;
        if self.is_open(group) {
            let folder = member.layout.folder().display();
            return Ok(Err(StorageError::Refused(format!(
                "the directory {folder} is in use by this process; stop group {group} first"
            ))));
        }
        if let Some(hard_state) = new {
            let state = State { hard_state, ..State::default() };
            self.append_as(&[Record::without_entries(member.key, state)], false)?;
        }
        Ok(self.log_state(member).inspect(|_| {
            self.open.insert(member.key);
            self.awaited.retain(|key| key.group != group);
        }))
    }
}

impl GroupStorage for SharedGroupStorage {
    fn open(&self, group: GroupId) -> Result<Storages, StorageError> {
        let log: Box<dyn LogStorage> = self.open_log(group)?;
        let open =
            if self.simulator.is_some() { FileSnapshots::open_simulated } else { FileSnapshots::open_on };
        let snapshots: FileSnapshots = open(self.disk(), self.layout.snapshots(group), self.identity)?;
        Ok(Storages { log, snapshots: Box::new(snapshots) })
    }

    fn stored_groups(&self) -> Result<Vec<GroupId>, StorageError> {
        let names = self.disk().list(self.layout.folder()).map_err(io_error("list", self.layout.folder()))?;
        // A removed group can leave a mount point behind.
        let has_files = |folder: PathBuf| match self.disk().list(&folder) {
            Ok(names) => !names.iter().all(|name| is_foreign(name)),
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        };
        let groups = names.iter().filter_map(|name| GroupLayout::parse(name));
        Ok(groups
            .filter(|it| has_files(self.layout.log(*it)) || has_files(self.layout.snapshots(*it)))
            .collect())
    }

    fn remove(&self, group: GroupId) -> Result<(), StorageError> {
        match &self.disk {
            None => remove_folder(&self.layout.group(group))?,
            Some(disk) => {
                let log: Layout = Layout::of(&self.layout.log(group));
                let folders: [PathBuf; 3] =
                    [self.layout.snapshots(group), log.log(), log.folder().to_owned()];
                folders
                    .iter()
                    .try_for_each(|it| remove_files(&**disk, it).map_err(io_error("delete", it)))?;
            }
        }
        match Meta::peek(&*self.disk(), &Layout::of(&self.layout.shared())) {
            Some(meta) if meta.is_complete => {
                self.shared_log()?.0.link().with(move |shared| shared.remove_group(group))
            }
            _ => Ok(()),
        }
    }

    fn protect_replicas(&self, unused: &[GroupId]) -> Result<(), Unsupported> {
        self.protected.set_all_but(unused);
        Ok(())
    }

    fn damage(&self, group: GroupId) -> Result<Option<GroupDamage>, Unsupported> {
        let is_damaged = self
            .is_orphan(group)
            .is_ok_and(|is_orphan| is_orphan || matches!(self.lost_snapshot(group), Ok(Some(_))));
        if !is_damaged {
            return Ok(None);
        }
        let Ok(log) = self.shared_log() else { return Ok(None) };
        Ok(log.0.link().with(move |shared| Ok(shared.describe_damage(group))).ok())
    }

    fn repair(&self, group: GroupId, unix_time: Duration) -> Result<(), StorageError> {
        if self.is_orphan(group)? {
            // The new replica heals like a lost disk. Its fence keeps it from forming a cluster.
            let fenced = HardState::default().fenced().expect("term 0 has a successor");
            return self.open_member(group, fenced).map(drop);
        }
        let Some(LostSnapshot { member, damaged, gap }) = self.lost_snapshot(group)? else {
            return Ok(());
        };
        let folder = self.layout.snapshots(group);
        let is_unmounted = |purged| !has_covered(&*self.disk(), &folder, purged);
        if gap.is_some_and(is_unmounted) && snapshots_in(&*self.disk(), &folder)?.is_empty() {
            return Err(StorageError::Waiting(format!(
                "{} has no snapshot; mount its volume; if the files are lost and the other voters are a \
                 quorum, empty the data directory",
                folder.display()
            )));
        }
        {
            // Several groups start at once.
            let _one_at_a_time = self.opened.lock();
            repair_limit::record(&*self.disk(), self.layout.folder(), Some(group), unix_time)?;
        }
        if gap.is_some() {
            self.shared_log()?.0.link().with(move |shared| shared.empty_group(&member))?;
        }
        damaged.iter().try_for_each(|file| put_aside(&*self.disk(), file).map(drop))
    }
}

/// Deletes the files of a directory, but not its directory of segments.
fn remove_files(disk: &dyn Disk, folder: &Path) -> io::Result<()> {
    let names: Vec<String> = match disk.list(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        names => names?,
    };
    let mut files = names.iter().filter(|name| !is_foreign(name) && *name != "log");
    files.try_for_each(|name| disk.remove(&folder.join(name)))?;
    disk.sync_folder(folder)
}

impl fmt::Debug for SharedGroupStorage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("SharedGroupStorage");
        fields
            .field("folder", &self.layout.folder())
            .field("identity", &self.identity)
            .finish_non_exhaustive()
    }
}
