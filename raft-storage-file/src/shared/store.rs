//! The recovered shared log: appends the records of all groups, and keeps their index.
//!
//! The term in its HARDSTATE is the highest term of all groups. If a repair removes damaged records, their
//! votes are lost, but none was in a later term. So a fence at this term protects every group.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use parking_lot::Mutex;
use raft_actor::{
    entry::{Entry, LogState, LogWrite, Payload},
    storage::StorageError,
    types::{GroupId, HardState, LogId, LogIndex, NodeId, Term},
};

use super::{
    index::Index,
    member::Member,
    record::{Key, Record},
};
use crate::{
    Identity, Options,
    disk::Disk,
    error::{ADVICE, corrupt, unknown_format},
    identity::Contents,
    layout::GroupLayout,
    log::{
        recovery::LockedLog,
        store::{Store, WriteGroup},
    },
};

/// How much to read at once when the log is opened.
const SCAN_BYTES: u64 = 1 << 20;

/// The vote of a node that has retired. See [`HardState::is_retired`].
pub(crate) const RETIRED: NodeId = NodeId(u64::MAX);

#[derive(Debug)]
pub(crate) struct SharedStore {
    pub(crate) store: Store,
    pub(crate) index: Index,
    pub(crate) layout: GroupLayout,
    /// The replicas that a node is using.
    pub(super) open: BTreeSet<Key>,
    /// The replicas whose directories disappeared while they were open.
    pub(super) awaited: BTreeSet<Key>,
    pub(super) protected: Protected,
    /// The configured size of a segment.
    pub(super) segment_bytes: u64,
    /// The records up to this one are in damaged segments, or in those that a purge erases. So everything
    /// that is needed must leave them.
    pub(super) damaged_through: LogIndex,
    /// Whether a group has begun an erasure, and the segments for it are not chosen yet.
    pub(super) must_erase: bool,
    /// The needed records that could not be read, with the reason.
    pub(super) unreadable: BTreeMap<LogIndex, String>,
    /// The next record to copy.
    pub(super) cursor: LogIndex,
    /// The free space at the last check.
    pub(super) free_bytes: u64,
}

/// The groups whose records stay although their directories are missing. By default, there are none.
#[derive(Clone, Debug, Default)]
pub(super) struct Protected(Arc<Mutex<Option<Vec<GroupId>>>>);

impl Protected {
    pub(super) fn set_all_but(&self, unused: &[GroupId]) {
        *self.0.lock() = Some(unused.to_vec());
    }

    pub(super) fn contains(&self, group: GroupId) -> bool {
        self.0.lock().as_ref().is_some_and(|it| !it.contains(&group))
    }
}

impl SharedStore {
    /// Opens and reads the shared log of a data directory, or creates it.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        layout: GroupLayout,
        identity: Identity,
        options: Options,
    ) -> Result<SharedStore, StorageError> {
        let segment_bytes: u64 = options.segment_bytes;
        let locked: LockedLog =
            LockedLog::open(disk, &layout.shared(), identity, options.with_tail_bytes(0), Contents::Records)?;
        let (store, _) = locked.recover()?;
        let mut shared: SharedStore = SharedStore {
            index: read_index(&store)?,
            store,
            layout,
            open: BTreeSet::new(),
            awaited: BTreeSet::new(),
            protected: Protected::default(),
            segment_bytes,
            damaged_through: LogIndex(0),
            must_erase: false,
            unreadable: BTreeMap::new(),
            cursor: LogIndex(0),
            free_bytes: u64::MAX,
        };
        shared.fit_segment_size();
        shared.pass_fence_to_groups()?;
        Ok(shared)
    }

    pub(crate) fn disk(&self) -> &dyn Disk {
        &*self.store.folder.disk
    }

    /// Writes the records in one frame, and flushes it.
    pub(crate) fn append(&mut self, records: &[Record]) -> Result<(), StorageError> {
        self.append_as(records, true)
    }

    /// `is_urgent` says whether the frame may use the reserve of the segment.
    pub(super) fn append_as(&mut self, records: &[Record], is_urgent: bool) -> Result<(), StorageError> {
        let known: HardState = self.store.hard_state.newest.hard_state;
        let term: Term = records.iter().map(|it| it.state.hard_state.term).max().unwrap_or_default();
        let entry = |(record, number): (&Record, u64)| {
            Entry::new(LogId::new(Term(0), LogIndex(number)), Payload::Command(record.bytes.clone()))
        };
        let entries: Vec<Entry> =
            records.iter().zip(self.store.index.last().index.0 + 1..).map(entry).collect();
        let hard_state: Option<HardState> = (term > known.term).then_some(HardState { term, ..known });
        let write: LogWrite = LogWrite { hard_state, entries: entries.into(), ..LogWrite::default() };
        let mut group: WriteGroup = WriteGroup::new(&self.store.index, known, &[write])?;
        group.is_urgent = is_urgent;
        self.store.write_group(group)?;
        records.iter().for_each(|record| self.index.push(record));
        Ok(())
    }

    /// Returns the content of a group's log. Fails if this log lacks the group, or some of its entries.
    pub(crate) fn log_state(&self, member: &Member) -> Result<LogState, StorageError> {
        match self.index.replicas.get(&member.key) {
            Some(replica) if replica.last_without_gap() == replica.state.last => {
                Ok(replica.log_state(member.key))
            }
            _ => Err(lacks(&self.layout, member)),
        }
    }
}

/// Reports that the shared log lacks a group, or does not exist.
pub(crate) fn lacks(layout: &GroupLayout, member: &Member) -> StorageError {
    let detail: String = format!(
        "the entries and the vote of group {} belong in {}, but are missing there; the two directories must \
         stay together, so move the original back, or delete {} and replace the node in this group",
        member.key.group,
        layout.shared().display(),
        layout.group(member.key.group).display()
    );
    corrupt(&member.layout.meta(), 16, detail)
}

fn read_index(store: &Store) -> Result<Index, StorageError> {
    let (mut next, last): (LogIndex, LogIndex) = (store.index.purged.index.next(), store.index.last().index);
    let mut index: Index = Index::starting_at(next);
    while next <= last {
        for entry in store.read(next, last, SCAN_BYTES)?.iter() {
            let record: Record = decode(store, entry)?;
            if record.state.hard_state.term > store.hard_state.newest.hard_state.term {
                let detail: String = format!("group {} has a higher term; {ADVICE}", record.key.group);
                return Err(corrupt(&store.hard_state.path, 16, detail));
            }
            index.push(&record);
            next = next.next();
        }
    }
    Ok(index)
}

pub(super) fn decode(store: &Store, entry: &Entry) -> Result<Record, StorageError> {
    let unknown = || unknown_format(&store.folder.layout.log(), unknown_record(entry));
    Record::decode(entry).ok_or_else(unknown)
}

pub(crate) fn unknown_record(entry: &Entry) -> String {
    format!("record {} has an unknown layout", entry.id.index)
}
