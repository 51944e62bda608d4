//! Lets the records of a group go after its directory was deleted.

use std::path::PathBuf;

use raft_actor::{
    storage::StorageError,
    types::{GroupId, HardState, Term},
};

use super::{
    member::{Member, groups_in},
    record::{Key, Record, State},
    store::{RETIRED, SharedStore},
};
use crate::{error::io_error, identity::Meta, layout::Layout, removal::unless_missing};

impl SharedStore {
    /// Returns whether a replica of a group has entries or a vote.
    pub(super) fn has_data(&self, group: GroupId) -> bool {
        self.index.replicas.iter().any(|(key, it)| key.group == group && it.state.has_data())
    }

    /// Returns whether a replica is certainly gone: its directory is, or has another META. An empty directory
    /// can be a volume that is not mounted.
    pub(crate) fn is_deleted(&self, key: Key) -> bool {
        if self.open.contains(&key) || self.awaited.contains(&key) {
            return false;
        }
        let layout: Layout = Layout::of(&self.layout.log(key.group));
        match Meta::peek(self.disk(), &layout) {
            Some(meta) => Member::of(meta, layout).is_none_or(|member| member.key != key),
            None if self.protected.contains(key.group) => false,
            None => groups_in(self.disk(), &self.layout).is_ok_and(|groups| !groups.contains(&key.group)),
        }
    }

    /// Forgets the replicas that an operator has deleted, if the log needs their space. Until then, a
    /// directory that was only moved can return.
    pub(super) fn forget_deleted(&mut self) -> Result<(), StorageError> {
        let mut keys: Vec<Key> = self.closed_replicas().collect();
        if keys.is_empty() {
            return Ok(());
        }
        // One listing is much cheaper than reading the META of every stopped group.
        let Ok(groups) = groups_in(self.disk(), &self.layout) else { return Ok(()) };
        keys.retain(|key| groups.binary_search(&key.group).is_err() || self.is_open(key.group));
        let runs = keys.iter().flat_map(|key| &self.index.replicas[key].runs);
        let needed: u64 = self.index.uses.bytes - runs.map(|run| u64::from(run.bytes)).sum::<u64>();
        if self.exceeds_limit(needed) {
            keys.retain(|key| self.is_deleted(*key));
            for key in keys {
                tracing::info!(group = %key.group, "the shared log drops the entries of a deleted directory");
                self.flush_deletion(key.group)?;
                self.index.forget(key);
            }
        }
        Ok(())
    }

    /// Forgets a group whose files the node has deleted.
    pub(super) fn remove_group(&mut self, group: GroupId) -> Result<(), StorageError> {
        let keys: Vec<Key> = self.closed_replicas().filter(|key| key.group == group).collect();
        if !keys.is_empty() {
            self.flush_deletion(group)?;
            // A restart reads the records again, so they must show that the replica has ended. Its directory
            // may remain as a mount point, or even return.
            let retire = |key: &Key| {
                let term: Term = self.index.replicas[key].state.hard_state.term;
                let hard_state: HardState = HardState { term, voted_for: Some(RETIRED), fence: Some(term) };
                Record::without_entries(*key, State { hard_state, ..State::default() })
            };
            self.append(&keys.iter().map(retire).collect::<Vec<Record>>())?;
        }
        keys.into_iter().for_each(|key| self.index.forget(key));
        self.delete_segments()
    }

    pub(super) fn is_open(&self, group: GroupId) -> bool {
        self.open.range(Key { group, incarnation: 0 }..).next().is_some_and(|key| key.group == group)
    }

    fn closed_replicas(&self) -> impl Iterator<Item = Key> {
        self.index.replicas.keys().copied().filter(|key| !self.open.contains(key))
    }

    /// After a power failure, META must not return without its records.
    fn flush_deletion(&self, group: GroupId) -> Result<(), StorageError> {
        let folders: [PathBuf; 3] =
            [self.layout.log(group), self.layout.group(group), self.layout.folder().to_owned()];
        folders.iter().try_for_each(|it| {
            unless_missing(self.disk().sync_folder(it)).map_err(io_error("flush directory", it))
        })
    }
}
