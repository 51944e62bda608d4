//! Opens the data of older releases, and marks in META what they would misread.
//!
//! The fixtures are in `example-app/tests/stored_data/fixtures`, and that of the store in
//! `raft-net-http/service/tests/store`.
//!
//! | Format | Release | Fixture | Code |
//! |---|---|---|---|
//! | Log and snapshots in the first layout | 0.1.0 | `first-*.txt` | The decoders of `raft-actor` |
//! | Such a log, continued (2.0) | 0.1.2 | `third-continued-store.txt` | `exclude_older_releases` |
//! | A separate log for each group | 0.1.1 | `second-shards.txt` | `SharedGroupStorage`, `convert` |
//! | A log without the file APPLIED | Before 0.1.3 | `third-store.txt` | `AppliedFile` |
//! | One fence for a whole shared log | 0.1.2 | None | `pass_fence_to_groups` |
//! | Queues without stored capacities | 0.1.3 | `format-1.redb` | `Capacities::inherited` |
//! | Tables without the shapes of their keys | 0.1.6 | `capacities-1.redb` | `Capacities::with_shapes` |

use std::collections::BTreeMap;

use raft_actor::{entry::LogWrite, storage::StorageError, types::HardState};

use crate::{
    error::if_space,
    identity::Meta,
    log::store::Store,
    shared::{
        index::Replica,
        member::{Member, groups_in},
        record::{Key, Record, State},
        store::{RETIRED, SharedStore},
    },
};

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
