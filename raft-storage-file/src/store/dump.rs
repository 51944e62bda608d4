//! The store without a node: for exports, imports, replays and conversions. Its database is a temporary file.

mod import;
mod key_shape;
mod scratch;

use std::{
    collections::BTreeSet,
    env,
    fs::File,
    io::{self, Read, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use raft_actor::{
    Encoding, NodeId, SnapshotView, StateMachineError,
    entry::SnapshotMeta,
    internal::{
        Backend, DatabaseFailure,
        execution::ChangedRows,
        offline::{EventKey, Recode, Replayer, Tokens, replayer, waiting_events},
    },
    state_machine::Records,
};

pub use self::import::Importer;
use self::scratch::ScratchDisk;
use super::{
    Store, StoreMachine,
    capacities::{CAPACITIES_KEY, Capacities},
    database::Database,
    export::Export,
    key::{Shape, row_key, take_table_name},
    opening::Place,
    queue::Head,
    queue_readers::QueueReaders,
    rehearsal::Offline,
    snapshot::Reader,
    table::{
        AnyTable, Schema,
        catalog::{CATALOG, DUE_ORDER},
    },
    transaction::{Transaction, View},
    unlisted,
};
use crate::{
    disk::Disk,
    layout::{STORE_FILES, STORE_FOLDER},
};

const CACHE_BYTES: usize = 64 << 20;

type Result<T, E = StateMachineError> = std::result::Result<T, E>;

type Fill<'a> = Box<dyn FnOnce(&mut Transaction<'_>) -> Result<()> + 'a>;

/// A part of a snapshot. Keys and values are MessagePack.
pub enum Item<'a> {
    /// The key and the stored value of a row or an event.
    Row(&'a TableTypes, &'a [u8], &'a [u8]),
    /// The name of a queue, with the numbers of its last dropped and its last delivered event.
    Queue(&'a str, (u64, u64)),
    /// The capacities of all queues.
    Capacities(&'a [u8]),
    /// A row of this table, which `Store::TABLES` lacks.
    Unlisted(&'a str),
}

/// A row that an executed entry has changed. The key and the value are MessagePack.
pub struct RowChange<'a> {
    /// The name of its table or queue.
    pub table: String,
    /// If this build lacks the table or has another type of key, it is the stored bytes.
    pub key: Vec<u8>,
    /// The key in the database.
    pub stored_key: Vec<u8>,
    /// `None` if the entry has removed the row.
    pub value: Option<&'a [u8]>,
}

/// What this build knows about a table.
pub struct TableTypes {
    /// The name in the declaration.
    pub name: &'static str,
    /// Whether it is a feed or an outbox.
    pub is_queue: bool,
    /// Whether a sequence uses it.
    pub is_sequence: bool,
    /// Decodes a value, and encodes it again.
    pub recode: Recode,
    key: Shape,
    declared: &'static dyn AnyTable,
}

impl TableTypes {
    /// Returns the names of the key's columns in SQL, and the fields of the value if that is a struct.
    pub fn columns(&self) -> (Vec<String>, Option<&'static [&'static str]>) {
        let named: Vec<String> = self.declared.key_names().iter().map(|it| (*it).to_owned()).collect();
        (if named.is_empty() { self.key.column_names() } else { named }, self.declared.fields())
    }

    /// Converts a key for [`Importer::add_row`]. The error describes the expected type.
    pub fn stored_key(&self, key: &[u8]) -> Result<Vec<u8>, String> {
        let mut stored = row_key(self.name, &());
        self.key.import(&mut Tokens(key), &mut stored).map(|()| stored).ok_or_else(|| self.key.name())
    }

    /// Converts a key with one word for each part to that of an export. The error names the wrong part.
    pub fn parse_key(&self, words: &[String]) -> Result<Vec<u8>, String> {
        self.key.parse_key(words)
    }

    fn exported_key(&self, mut stored: &[u8]) -> Option<Vec<u8>> {
        let mut key: Vec<u8> = Vec::new();
        self.key.export(&mut stored, &mut key).filter(|()| stored.is_empty()).map(|()| key)
    }
}

/// Reads and writes the snapshots of one type of store. A temporary database goes into `folder`.
#[derive(Clone, Copy)]
pub struct Dump {
    schema: Schema,
    /// That of the build.
    version: u32,
    replayer: fn(&Place) -> Result<Replayer>,
}

impl Dump {
    /// Erases the type of the store.
    pub fn of<S: Store>() -> Dump {
        let replayer = |place: &Place| {
            let machine = StoreMachine::<S>::open(place, None)?;
            match machine.monitor().and_then(|it| it.failure()) {
                Some(DatabaseFailure::Damaged(reason) | DatabaseFailure::Broken(reason)) => {
                    Err(format!("cannot read the database ({reason}); copy it while the node is stopped")
                        .into())
                }
                _ => replayer(machine),
            }
        };
        Dump { schema: Schema(S::TABLES), version: S::VERSION, replayer }
    }

    /// Returns `None` unless `Store::TABLES` has the table. An import computes the indexes itself.
    pub fn table(self, name: &str) -> Option<TableTypes> {
        let is_own: bool = [CATALOG.name, DUE_ORDER.name].contains(&name);
        let table = self.schema.named(name).filter(|it| it.as_index().is_none() && !is_own)?;
        let ((name, kind), (key, recode)) = (table.identity(), table.types());
        let is_sequence: bool = self.schema.is_sequence(name);
        Some(TableTypes { name, is_queue: kind.is_queue(), is_sequence, recode, key, declared: table })
    }

    /// Returns the tables that an export has in this version, sorted by name.
    pub fn tables(self, version: u32) -> Vec<TableTypes> {
        let current = self.schema.0.iter().filter(|it| it.until().is_none_or(|until| version < until));
        BTreeSet::from_iter(current.map(|it| it.identity().0))
            .into_iter()
            .filter_map(|it| self.table(it))
            .collect()
    }

    /// Takes a stored key and value. Equal values have equal digests, and that of a sequence is its last id.
    pub fn row_digest(self, key: &[u8], value: &[u8]) -> u64 {
        self.schema.row_digest(key, value)
    }

    /// Checks that this build can decode all rows of a snapshot. With its `position`, also checks the
    /// declarations and the indexes, as a node does.
    pub fn check(self, snapshot: &mut dyn Read, position: Option<&SnapshotMeta>) -> Result<()> {
        let mut rows = Reader::new(snapshot, self.schema)?;
        let needs_copy: bool = position.is_some() && self.schema.indexes().next().is_some();
        let copy: Option<Arc<Database>> = needs_copy.then(|| copy_of(&mut rows)).transpose()?;
        while copy.is_none() && rows.next_decodable_row()?.is_some() {}
        position.map_or(Ok(()), |position| rows.check_declarations(self.version, position))?;
        copy.map_or(Ok(()), |database| self.offline(&database).check(false))
    }

    fn offline(self, database: &Arc<Database>) -> Offline<'_> {
        Offline { database, schema: self.schema, version: self.version }
    }

    /// Visits the items of a snapshot, in the order of their keys.
    pub fn read(self, snapshot: &mut dyn Read, visit: &mut dyn FnMut(Item<'_>) -> Result<()>) -> Result<()> {
        let (mut rows, mut table): (Reader<'_>, Option<TableTypes>) =
            (Reader::new(snapshot, self.schema)?, None);
        while let Some((stored, value)) = rows.next_decodable_row()? {
            let mut rest = &*stored;
            let name = take_table_name(&mut rest).unwrap_or_default();
            table = table.filter(|it| it.name == name).or_else(|| self.table(&name));
            match &table {
                _ if stored == CAPACITIES_KEY => {
                    let capacities = Capacities::decode(&value)?.without_shapes();
                    if capacities.names().next().is_some() {
                        visit(Item::Capacities(&capacities.encode()?))?;
                    }
                }
                None if self.schema.named(&name).is_some() => {}
                None => visit(Item::Unlisted(&name))?,
                Some(table) if table.is_queue && rest.is_empty() => {
                    let Head { dropped, delivered, .. } = Encoding::decode_row_value(&value)?;
                    visit(Item::Queue(&name, (dropped, delivered)))?;
                }
                Some(table) => {
                    let mut key = Vec::new();
                    let exported = table.key.export(&mut rest, &mut key);
                    exported.ok_or_else(|| format!("a key of the table `{name}` has another type"))?;
                    visit(Item::Row(table, &key, &value))?;
                }
            }
        }
        Ok(())
    }

    /// Returns the application's rows among those of an executed entry. It decodes no value.
    pub fn changes(self, rows: &[u8]) -> Result<Vec<RowChange<'_>>> {
        let (mut rows, mut changes): (ChangedRows<'_>, Vec<RowChange<'_>>) =
            (ChangedRows::new(rows), Vec::new());
        while let Some((stored, value)) = rows.next_row()? {
            let mut key: &[u8] = stored;
            let name: String = take_table_name(&mut key).unwrap_or_default().into_owned();
            let table: Option<TableTypes> = self.table(&name);
            let is_own: bool = match &table {
                Some(table) => table.is_queue && key.is_empty(),
                // Only the entry of an index has no value, so this also finds an unknown index.
                None => {
                    stored == CAPACITIES_KEY
                        || self.schema.named(&name).is_some()
                        || value.is_some_and(<[u8]>::is_empty)
                }
            };
            if !is_own {
                let key: Vec<u8> = match table.and_then(|it| it.exported_key(key)) {
                    Some(exported) => exported,
                    None => Encoding::encode_row_value(&Bytes::copy_from_slice(key))?,
                };
                changes.push(RowChange { table: name, key, stored_key: stored.to_vec(), value });
            }
        }
        Ok(changes)
    }

    /// Begins with an empty database, or with a copy of the one in the data directory `data`.
    pub fn replayer(self, folder: &Path, data: Option<&Path>) -> Result<Replayer> {
        let place = scratch(folder);
        for name in STORE_FILES.map(|name| Path::new(STORE_FOLDER).join(name)) {
            if let Some(file) = data.map(|data| data.join(&name)).filter(|it| it.exists()) {
                let copied = copy(&file, &*place.disk, &place.data.join(&name));
                copied.map_err(|error| {
                    format!("cannot copy {} to {}: {error}", file.display(), folder.display())
                })?;
            }
        }
        (self.replayer)(&place)
    }

    /// Returns the tables of a snapshot, and its waiting events.
    pub fn load(self, snapshot: &mut dyn Read) -> Result<(View<'static>, BTreeSet<EventKey>)> {
        self.schema.check(self.version)?;
        let database: Arc<Database> = copy_of(&mut Reader::new(snapshot, self.schema)?)?;
        for (name, waiting) in unlisted::find(&View::current(&database, self.schema))? {
            if waiting > 0 {
                let advice = "list it, and move it as a whole, or let it drain before the backup";
                return Err(format!(
                    "{waiting} events wait in `{name}`, which is not in `Store::TABLES`; {advice}"
                )
                .into());
            }
            let _ = writeln!(
                io::stderr(),
                "warning: {name:?} is not in `Store::TABLES`, so its rows are dropped"
            );
        }
        Ok((View::current(&database, self.schema), self.waiting(&database)?))
    }

    /// Returns the snapshot of the tables that `fill` creates, and its waiting events.
    pub fn fill(
        self,
        folder: &Path,
        version: u32,
        fill: Fill<'_>,
    ) -> Result<(SnapshotView, BTreeSet<EventKey>)> {
        let database = self.create(folder)?;
        self.write(
            &database,
            Box::new(|tables| {
                tables.enter_version(version);
                tables.begin_version(version)?;
                fill(tables)
            }),
        )?;
        Ok((self.snapshot(&database)?, self.waiting(&database)?))
    }

    fn create(self, folder: &Path) -> Result<Arc<Database>> {
        self.schema.check(self.version)?;
        scratch(folder).directory(CACHE_BYTES, 0).create()
    }

    fn write(self, database: &Arc<Database>, fill: Fill<'_>) -> Result<()> {
        let mut fill = Some(fill);
        self.offline(database).write(&mut |tables| fill.take().map_or(Ok(()), |fill| fill(tables)))?;
        Ok(database.sync()?)
    }

    fn snapshot(self, database: &Arc<Database>) -> Result<SnapshotView> {
        let export = Export::new(database, View::frozen(database, self.schema)?);
        Ok(Box::new(move |writer| export.write_to(writer)))
    }

    fn waiting(self, database: &Arc<Database>) -> Result<BTreeSet<EventKey>> {
        Ok(waiting_events(QueueReaders::of(&View::frozen(database, self.schema)?, database)?.outboxes())?)
    }
}

/// Returns a temporary database with these rows.
fn copy_of(rows: &mut Reader<'_>) -> Result<Arc<Database>> {
    let directory = scratch(&env::temp_dir()).directory(CACHE_BYTES, 0);
    let database =
        Arc::new(directory.replace(&Records::new(), (0, true), &mut || rows.next_decodable_row())?);
    database.load_capacities(true)?;
    Ok(database)
}

fn scratch(folder: &Path) -> Place {
    let (disk, data): (_, PathBuf) = (Arc::new(ScratchDisk::new(folder)), folder.join("(temporary)"));
    Place {
        disk,
        is_exposed: false,
        data,
        node: NodeId(1),
        self_repair: false,
        sees_all_entries: true,
        is_offline: true,
    }
}

fn copy(from: &Path, disk: &dyn Disk, to: &Path) -> io::Result<()> {
    let (mut from, to, mut buffer, mut offset) = (File::open(from)?, disk.create(to)?, vec![0; 1 << 20], 0);
    loop {
        match from.read(&mut buffer)? {
            0 => return Ok(()),
            count => to.write_at(offset, &buffer[..count]).map(|()| offset += count as u64)?,
        }
    }
}
