//! A key-value store with the rules of etcd. It knows nothing about HTTP, and only `machine.rs` connects it
//! with Raft.
//!
//! The store has a revision, which starts at 1. Each command that changes something increases it by 1. Old
//! versions of a key stay readable until a compaction deletes them.

mod alarms;
mod changes;
mod command;
mod compaction;
mod hash;
pub mod json;
mod leases;
pub mod limits;
mod machine;
mod old_data;
mod put;
mod range;
#[cfg(test)]
mod tests;
mod txn;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
use raft_actor::ClusterTime;

pub use self::{
    alarms::{AlarmAction, AlarmKind, AlarmRequest},
    changes::{Event, Filter, Page, read_page},
    command::{
        Command, Compact, Compare, CompareTarget, Comparison, DeleteRange, DeleteRangeReply, KeyValue,
        Operation, Put, PutReply, Range, RangeReply, Reply, Response, SortOrder, SortTarget, StoreError, Txn,
        TxnReply,
    },
    leases::{LeaseAction, LeaseReply, LeaseRequest},
    range::Scan,
};
use self::{
    leases::Leases,
    limits::{Budget, LEASE_BYTES, VERSION_BYTES},
};

/// The versions of a key, oldest first. If the key was deleted, the last version has the number 0.
type Versions = VecDeque<Arc<KeyValue>>;

/// The key-value store. All data is in memory.
#[derive(Clone, Debug)]
pub struct Store {
    revision: i64,
    /// The revision of the last compaction, or 0. Earlier revisions are no longer readable.
    compacted: i64,
    /// The memory for all versions.
    bytes: u64,
    /// The memory for the current versions of all keys that exist.
    live_bytes: u64,
    /// The versions are shared with snapshots, which another thread writes.
    keys: BTreeMap<Bytes, Arc<Versions>>,
    /// Every change since the last compaction, oldest first.
    history: VecDeque<Arc<KeyValue>>,
    leases: Leases,
    /// The active alarms, with the nodes that they are about.
    alarms: BTreeSet<(i64, AlarmKind)>,
    /// The first release accepted revision 0 for its first compaction.
    has_first_layout_compaction: bool,
}

/// The revision and the size of a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The current revision.
    pub revision: i64,
    /// The revision of the last compaction, or 0.
    pub compacted: i64,
    /// The approximate memory for all versions, in bytes.
    pub bytes: u64,
    /// The part of `bytes` that a compaction could not free.
    pub live_bytes: u64,
    /// The most serious active alarm.
    pub alarm: Option<AlarmKind>,
}

impl Default for Store {
    fn default() -> Store {
        Store {
            revision: 1,
            compacted: 0,
            bytes: 0,
            live_bytes: 0,
            keys: BTreeMap::new(),
            history: VecDeque::new(),
            leases: Leases::default(),
            alarms: BTreeSet::new(),
            has_first_layout_compaction: false,
        }
    }
}

impl Store {
    /// Applies a command at a time of the cluster. A command that fails changes nothing.
    pub fn apply(&mut self, now: ClusterTime, command: Command) -> Response {
        let result = self.execute(now, command);
        if result.is_err() {
            self.undo();
        }
        self.revision = self.latest_revision();
        Response { revision: self.revision, result }
    }

    fn execute(&mut self, now: ClusterTime, command: Command) -> Result<Reply, StoreError> {
        command.check()?;
        self.check_alarms(&command)?;
        self.execute_within(now, command, Budget::for_command())
    }

    #[inline]
    fn execute_within(
        &mut self,
        now: ClusterTime,
        command: Command,
        mut budget: Budget,
    ) -> Result<Reply, StoreError> {
        match command {
            Command::Put(put) => self.put(put, &mut budget).map(Reply::Put),
            Command::DeleteRange(delete) => self.delete_range(&delete, &mut budget).map(Reply::DeleteRange),
            Command::Txn(txn) => self.txn(txn, &mut budget).map(Reply::Txn),
            Command::Compact(compact) => self.compact(compact.revision).map(|()| Reply::Compact),
            Command::Lease(action, request) => self.lease(now, action, request).map(Reply::Lease),
            Command::Alarm(request) => Ok(Reply::Alarms(self.alarm(request))),
        }
    }

    /// Returns the revision and the size of the store.
    pub fn summary(&self) -> Summary {
        let lease_bytes = self.leases.len() as u64 * LEASE_BYTES;
        Summary {
            revision: self.revision,
            compacted: self.compacted,
            bytes: self.bytes + lease_bytes,
            live_bytes: self.live_bytes + lease_bytes,
            alarm: self.alarms.iter().map(|(_, kind)| *kind).max(),
        }
    }

    /// Returns the revision of the store, including the changes of the current command.
    fn latest_revision(&self) -> i64 {
        self.history.back().map_or(self.revision, |change| change.mod_revision.max(self.revision))
    }

    /// Returns the versions of all keys from `key` up to `range_end`. Includes deleted keys.
    fn versions_in<'a>(&'a self, key: &'a [u8], range_end: &'a [u8]) -> impl Iterator<Item = &'a Versions> {
        let span = range::span(key, range_end).into_iter();
        span.flat_map(|span| self.keys.range::<[u8], _>(span)).map(|(_, versions)| &**versions)
    }

    /// Adds a new version of a key, as a part of the current command.
    fn add(&mut self, mut version: KeyValue) {
        let previous = self.history.back().filter(|change| change.mod_revision == version.mod_revision);
        version.order = previous.map_or(0, |previous| previous.order + 1);
        self.insert(version);
    }

    fn insert(&mut self, version: KeyValue) {
        let version = Arc::new(version);
        let versions = Arc::make_mut(self.keys.entry(version.key.clone()).or_default());
        let previous_lease = versions.back().map_or(0, |previous| previous.lease);
        self.leases.move_key(&version.key, previous_lease, version.lease);
        self.live_bytes -= versions.back().map_or(0, |replaced| live_bytes(replaced));
        self.live_bytes += live_bytes(&version);
        self.bytes += bytes(&version);
        versions.push_back(version.clone());
        self.history.push_back(version);
    }

    /// Removes the changes of a command that has failed.
    fn undo(&mut self) {
        while let Some(version) = self.history.pop_back_if(|change| change.mod_revision > self.revision) {
            let Some(versions) = self.keys.get_mut(&version.key) else { continue };
            let versions = Arc::make_mut(versions);
            versions.pop_back();
            let previous_lease = versions.back().map_or(0, |previous| previous.lease);
            self.leases.move_key(&version.key, version.lease, previous_lease);
            self.bytes -= bytes(&version);
            self.live_bytes -= live_bytes(&version);
            self.live_bytes += versions.back().map_or(0, |previous| live_bytes(previous));
            if versions.is_empty() {
                self.keys.remove(&version.key);
            }
        }
    }
}

/// Returns the version that was current at `revision`, or `None` if the key did not exist then.
fn version_at(versions: &Versions, revision: i64) -> Option<&Arc<KeyValue>> {
    // Most callers want the newest version, and each step of a search is a cache miss.
    let count: usize = match versions.back()?.mod_revision <= revision {
        true => versions.len(),
        false => versions.partition_point(|version| version.mod_revision <= revision),
    };
    versions.get(count.checked_sub(1)?).filter(|version| version.version > 0)
}

/// Returns the approximate memory for a version.
fn bytes(version: &KeyValue) -> u64 {
    (version.key.len() + version.value.len()) as u64 + VERSION_BYTES
}

/// Returns the memory that a version needs even after a compaction, if it is the last version of its key.
fn live_bytes(version: &KeyValue) -> u64 {
    if version.version == 0 { 0 } else { bytes(version) }
}
