//! Code that serves only the data and the programs of old releases. Its callers are `Store::write_group`,
//! which raises the version in META, `FileLog::exclude_older_releases` and `SharedStore::open`.

#![allow(deprecated, reason = "this module implements `FileGroupStorage`")]

use std::{collections::BTreeMap, path::PathBuf};

use raft_actor::{
    entry::LogWrite,
    storage::{GroupStorage, StorageError, Storages},
    types::{GroupId, HardState},
};

use crate::{
    FileLog, FileSnapshots, Identity, Options,
    error::if_space,
    identity::Meta,
    layout::GroupLayout,
    log::store::Store,
    removal::remove_folder,
    shared::{
        index::Replica,
        member::{Member, groups_in},
        record::{Key, Record, State},
        store::{RETIRED, SharedStore},
    },
};

/// Stores each group in a directory of its own. Group 7 has its log in `group7/raft`, and its snapshots in
/// `group7/snapshots`. Group 0 refuses to start empty in the data directory of a program with one group.
///
/// Each group has a thread, and flushes on its own.
#[deprecated(since = "0.1.3", note = "use `SharedGroupStorage`, which opens the same directories")]
#[derive(Clone, Debug)]
pub struct FileGroupStorage {
    layout: GroupLayout,
    identity: Identity,
    options: Options,
}

impl FileGroupStorage {
    /// Uses `folder` for all groups of one node. The first group creates the folder if it is missing.
    pub fn new(folder: impl Into<PathBuf>, identity: Identity) -> FileGroupStorage {
        FileGroupStorage { layout: GroupLayout::of(&folder.into()), identity, options: Options::default() }
    }

    /// Sets the options of each log.
    pub fn with_options(self, options: Options) -> FileGroupStorage {
        FileGroupStorage { options, ..self }
    }
}

impl GroupStorage for FileGroupStorage {
    fn open(&self, group: GroupId) -> Result<Storages, StorageError> {
        let log = FileLog::open_with(self.layout.log(group), self.identity, self.options.clone())?;
        let snapshots = FileSnapshots::open(self.layout.snapshots(group), self.identity)?;
        Ok(Storages { log: Box::new(log), snapshots: Box::new(snapshots) })
    }

    fn stored_groups(&self) -> Result<Vec<GroupId>, StorageError> {
        crate::SharedGroupStorage::new(self.layout.folder(), self.identity).stored_groups()
    }

    fn remove(&self, group: GroupId) -> Result<(), StorageError> {
        remove_folder(&self.layout.group(group))
    }
}

impl Store {
    /// Older releases ignore the minor version, so elections need not wait for it on a full disk.
    pub(crate) fn announce_minor(&mut self, minor: u16) -> Result<(), StorageError> {
        if_space(self.raise_version(|meta| Meta { minor: meta.minor.max(minor), ..meta })).map(drop)
    }

    pub(crate) fn exclude_older_releases(&mut self) -> Result<(), StorageError> {
        self.raise_version(|meta| Meta { is_mixed: true, ..meta })
    }

    /// Raises the version in META. After a crash, META has either the old version or the new one.
    fn raise_version(&mut self, raise: impl Fn(Meta) -> Meta) -> Result<(), StorageError> {
        let (disk, layout) = (&*self.folder.disk, &self.folder.layout);
        match Meta::read(disk, layout)? {
            Some(meta) if raise(meta) != meta => raise(meta).write(disk, layout),
            _ => Ok(()),
        }
    }
}

impl SharedStore {
    /// Completes an interrupted repair of release 0.1.2: fences every group, and ends its log at the first
    /// missing entry.
    pub(crate) fn pass_fence_to_groups(&mut self) -> Result<(), StorageError> {
        let fenced: HardState = self.store.hard_state.newest.hard_state;
        if fenced.fence.is_none() {
            return Ok(());
        }
        let rest = |it: &Replica| State { last: it.last_without_gap(), ..it.state };
        let mut states: BTreeMap<Key, State> =
            self.index.replicas.iter().map(|(key, replica)| (*key, rest(replica))).collect();
        let retired: HardState = HardState { voted_for: Some(RETIRED), ..fenced };
        for group in groups_in(self.disk(), &self.layout)? {
            // If META is unreadable, the group does not open.
            if let Ok(Some(member)) = Member::read(self.disk(), &self.layout.log(group)) {
                let state: &mut State = states.entry(member.key).or_default();
                state.hard_state = if member.meta.is_mixed { retired } else { state.hard_state };
            }
        }
        let record = |(key, state): (Key, State)| {
            let hard_state: HardState = if state.hard_state.is_retired() { retired } else { fenced };
            Record::without_entries(key, State { hard_state, ..state })
        };
        self.append(&states.into_iter().map(record).collect::<Vec<Record>>())?;
        let hard_state: Option<HardState> = Some(HardState { fence: None, ..fenced });
        self.store.write(&[LogWrite { hard_state, ..LogWrite::default() }])
    }
}
