//! Applies the commands and restores the snapshots of the first release.
//!
//! The fixtures are in `tests/stored_data/fixtures`.
//!
//! | Format | Release | Fixture |
//! |---|---|---|
//! | Commands, outputs and snapshots in the first layout | 0.1.0 | `first-store.txt` |
//! | Such commands, followed by today's | 0.1.2 | `third-continued-store.txt` |
//!
//! One node may replay a command that another one finds in its snapshot, and both must end up with the same
//! store. So the replay drops what those snapshots lack: the order of the changes within a revision, and the
//! deletions at the revision of a compaction.

pub(super) mod encoding;

use std::{
    collections::BTreeMap,
    io::{self, BufReader, Read},
    sync::Arc,
};

use bytes::Bytes;
use raft_actor::ClusterTime;
use serde::Deserialize;

use super::{
    Command, Compact, KeyValue, Reply, Response, Store, StoreError, bytes,
    limits::Budget,
    machine::{Header, decode_record, expect_end, read_bytes, restore_versions},
};

impl Store {
    /// The first release checked each command before it entered the log, and did not limit its work. Today's
    /// checks and limits would undo acknowledged writes.
    #[cold]
    pub(super) fn apply_first_layout(&mut self, command: Command) -> Response {
        let result = match command {
            Command::Compact(Compact { revision }) => self.compact_first_layout(revision),
            command => self.execute_within(ClusterTime(0), command, Budget::unlimited()),
        };
        // Nested transactions could set a key and then delete it. Only the deletion was ever readable.
        let first = self.history.partition_point(|change| change.mod_revision <= self.revision);
        let changes: BTreeMap<_, _> =
            self.history.range(first..).map(|kv| (kv.key.clone(), kv.clone())).collect();
        self.undo();
        if result.is_ok() {
            changes
                .into_values()
                .for_each(|kv| self.insert(KeyValue { order: 0, ..Arc::unwrap_or_clone(kv) }));
        }
        self.revision = self.latest_revision();
        Response { revision: self.revision, result }
    }

    fn compact_first_layout(&mut self, revision: i64) -> Result<Reply, StoreError> {
        if revision != 0 || self.has_first_layout_compaction {
            self.compact(revision)?;
        }
        self.has_first_layout_compaction = true;
        let count = self.history.partition_point(|change| change.mod_revision <= revision);
        for change in self.history.drain(..count).rev().collect::<Vec<_>>() {
            if change.version > 0 {
                self.history.push_front(change);
            } else if let Some(versions) = self.keys.get_mut(&change.key) {
                Arc::make_mut(versions).pop_front();
                self.bytes -= bytes(&change);
                if versions.is_empty() {
                    self.keys.remove(&change.key);
                }
            }
        }
        Ok(Reply::Compact)
    }
}

/// The first record of a snapshot. If there was a compaction, its revision follows in the same record.
#[derive(Deserialize)]
struct Numbers {
    revision: i64,
    _term: u64,
    _size_bytes: u64,
    _live_bytes: u64,
    keys: u64,
}

/// The other records, ordered by key.
#[derive(Deserialize)]
struct History {
    key: Bytes,
    newest: Version,
    older: Vec<Version>,
}

/// The revision of a change. Unless it is a deletion, `create_revision`, `version` and `value` follow.
type Version = (i64, Option<(i64, i64, Bytes)>);

pub(super) fn read_snapshot(reader: &mut dyn Read) -> io::Result<Store> {
    let mut reader = BufReader::with_capacity(64 << 10, reader);
    let record = read_bytes(&mut reader)?;
    let (numbers, rest) = postcard::take_from_bytes::<Numbers>(&record).map_err(io::Error::other)?;
    let compacted = if rest.is_empty() { 0 } else { decode_record(rest)? };
    let mut all = Vec::new();
    for _ in 0..numbers.keys {
        let History { key, newest, older } = decode_record(&read_bytes(&mut reader)?)?;
        // Of two changes in one revision, the later one remains.
        for (mod_revision, live) in older.into_iter().chain([newest]).collect::<BTreeMap<_, _>>() {
            let (key, (create_revision, version, value)) = (key.clone(), live.unwrap_or_default());
            all.push(KeyValue { key, create_revision, mod_revision, version, value, lease: 0, order: 0 });
        }
    }
    let header = Header { revision: numbers.revision, compacted, ..Header::default() };
    let store = restore_versions(header, all.into_iter().map(Ok))?;
    expect_end(&mut reader)?;
    Ok(Store { has_first_layout_compaction: !rest.is_empty(), ..store })
}
