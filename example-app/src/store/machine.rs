//! Makes the store a state machine: applies the commands from the log, writes snapshots, and restores them.

use std::{
    collections::BTreeSet,
    io::{self, BufReader, BufWriter, Read, Write},
    sync::Arc,
};

use bytes::Bytes;
use raft_actor::{ClusterTime, Digest, Position, SnapshotView, StateMachine, StateMachineError};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{AlarmKind, Command, KeyValue, Response, Store, Versions, old_data};

/// How many revisions a cluster skips when it starts from a backup without help from the clock.
const REVISIONS_SKIPPED: i64 = 1_000_000_000;

impl StateMachine for Store {
    type Command = Command;
    type Output = Response;

    fn apply(&mut self, at: Position, command: Command) -> Response {
        #[allow(deprecated, reason = "the store opens the data of release 0.1.0")]
        if at.is_first_layout() {
            return self.apply_first_layout(command);
        }
        Store::apply(self, at.time, command)
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        self.leases.next_deadline()
    }

    fn fire(&mut self, at: Position) {
        self.expire(at.time);
    }

    /// Copies only one pointer per key. Another thread writes the snapshot.
    fn snapshot(&self) -> Option<SnapshotView> {
        let mut header = Header {
            revision: self.revision,
            compacted: self.compacted,
            versions: 0,
            leases: self.leases.list(),
            alarms: self.alarms.clone(),
        };
        let keys: Vec<_> = self.keys.values().cloned().collect();
        Some(Box::new(move |writer| {
            header.versions = keys.iter().map(|versions| versions.len() as u64).sum();
            write_snapshot(writer, &header, &keys)
        }))
    }

    fn restore(&mut self, reader: &mut dyn Read) -> Result<(), StateMachineError> {
        *self = read_snapshot(reader)?;
        Ok(())
    }

    /// Keeps no version, because a second store could exhaust the memory.
    fn check_snapshot(reader: &mut dyn Read) -> Result<(), StateMachineError> {
        let mut reader = BufReader::with_capacity(64 << 10, reader);
        let header: Header = decode_record(&read_bytes(&mut reader)?)?;
        let versions = (0..header.versions).map(|_| decode_record(&read_bytes(&mut reader)?));
        check_versions(&header, versions, drop)?;
        Ok(expect_end(&mut reader)?)
    }

    /// Equal stores have equal snapshots. Raise the schema if their format changes.
    fn digest(&self) -> Option<Digest> {
        Some(Digest::of_bytes(self.snapshot()?).with_schema(1))
    }

    /// Clients may have seen later revisions than the backup has, and they rely on revisions that only grow
    /// (etcd#16028). The compaction cancels their watches, so they read the keys again.
    fn raise_counters(&mut self, floor: u64) {
        let floor = i64::try_from(floor).ok().filter(|floor| *floor > self.revision);
        self.revision = floor.unwrap_or(self.revision.saturating_add(REVISIONS_SKIPPED));
        // This cannot fail, because the revision is new.
        let _ = self.compact(self.revision);
    }

    const REPLACES_START_FROM_BACKUP: bool = true;

    fn start_from_backup(&mut self) {
        self.raise_counters(0);
    }

    fn decode_first_layout(bytes: &Bytes) -> Result<Command, StateMachineError> {
        Ok(old_data::encoding::decode_command(bytes)?)
    }

    fn restore_first_layout(&mut self, reader: &mut dyn Read) -> Result<(), StateMachineError> {
        *self = old_data::read_snapshot(reader)?;
        Ok(())
    }

    fn encode_first_layout_output(at: Position, output: &Response) -> Option<Bytes> {
        old_data::encoding::encode_output(at.id.term.0, output)
    }

    fn convert_first_layout_output(output: &Bytes) -> Option<Bytes> {
        old_data::encoding::convert_output(output)
    }
}

/// The first record of a snapshot. The other records are the versions, ordered by key and revision.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) revision: i64,
    pub(super) compacted: i64,
    pub(super) versions: u64,
    /// The id, the TTL and the deadline of each lease.
    pub(super) leases: Vec<(i64, i64, ClusterTime)>,
    pub(super) alarms: BTreeSet<(i64, AlarmKind)>,
}

fn write_snapshot(writer: &mut dyn Write, header: &Header, keys: &[Arc<Versions>]) -> io::Result<()> {
    let mut writer = BufWriter::with_capacity(64 << 10, writer);
    write_record(&mut writer, header)?;
    for version in keys.iter().flat_map(|versions| versions.iter()) {
        write_record(&mut writer, &**version)?;
    }
    writer.flush()
}

fn read_snapshot(reader: &mut dyn Read) -> io::Result<Store> {
    let mut reader = BufReader::with_capacity(64 << 10, reader);
    let header: Header = decode_record(&read_bytes(&mut reader)?)?;
    let versions = (0..header.versions).map(|_| decode_record(&read_bytes(&mut reader)?));
    let store = restore_versions(header, versions)?;
    expect_end(&mut reader)?;
    Ok(store)
}

/// Creates a store from versions that are ordered by key and revision.
pub(super) fn restore_versions(
    header: Header,
    versions: impl Iterator<Item = io::Result<KeyValue>>,
) -> io::Result<Store> {
    let Header { revision, compacted, .. } = header;
    let mut store = Store { revision, compacted, alarms: header.alarms.clone(), ..Store::default() };
    for &(id, ttl, expires) in &header.leases {
        store.leases.add(id, ttl, expires);
    }
    check_versions(&header, versions, |version| store.insert(version))?;
    store.history.retain(|change| change.mod_revision >= compacted);
    store.history.make_contiguous().sort_by_key(|change| (change.mod_revision, change.order));
    Ok(store)
}

/// Checks the header and the versions of a snapshot, and passes each version to `keep`.
fn check_versions(
    &Header { revision, compacted, .. }: &Header,
    versions: impl Iterator<Item = io::Result<KeyValue>>,
    mut keep: impl FnMut(KeyValue),
) -> io::Result<()> {
    if !(1..i64::MAX).contains(&revision) || !(0..=revision).contains(&compacted) {
        return Err(invalid("has an impossible revision"));
    }
    let mut previous = (Bytes::new(), 0);
    for version in versions {
        let mut version = version?;
        let is_in_order = (&previous.0, previous.1) < (&version.key, version.mod_revision);
        let numbers = [version.mod_revision, version.create_revision, version.version];
        if !is_in_order || !numbers.iter().all(|number| (0..=revision).contains(number)) {
            return Err(invalid("has a key with impossible versions"));
        }
        if version.key == previous.0 {
            // All versions share the memory of the key.
            version.key = previous.0;
        }
        previous = (version.key.clone(), version.mod_revision);
        keep(version);
    }
    Ok(())
}

pub(super) fn expect_end(reader: &mut impl Read) -> io::Result<()> {
    if reader.read(&mut [0])? > 0 { Err(unknown_format("continues after its last key")) } else { Ok(()) }
}

/// The storage has verified the checksums, so unexpected bytes are no damage.
fn unknown_format(what: &str) -> io::Error {
    invalid(&format!("{what}, so it has an unknown format; start the program version that wrote it"))
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the snapshot {what}"))
}

/// Writes a value after its length.
fn write_record(writer: &mut impl Write, value: &impl Serialize) -> io::Result<()> {
    let record = postcard::to_vec(value).map_err(io::Error::other)?;
    writer.write_all(&(record.len() as u64).to_le_bytes())?;
    writer.write_all(&record)
}

/// Reads a record without decoding it.
pub(super) fn read_bytes(reader: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut length = [0; 8];
    reader.read_exact(&mut length)?;
    let length = u64::from_le_bytes(length);
    let mut record = Vec::new();
    // This allocates memory only for bytes that exist, even if the length is wrong.
    if reader.take(length).read_to_end(&mut record)? as u64 != length {
        return Err(invalid("ends in the middle of a record"));
    }
    Ok(record)
}

pub(super) fn decode_record<T: DeserializeOwned>(record: &[u8]) -> io::Result<T> {
    postcard::from_bytes_exact(record)
        .map_err(|error| unknown_format(&format!("has a record that cannot be decoded ({error})")))
}
