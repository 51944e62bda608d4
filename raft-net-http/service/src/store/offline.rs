//! The store without a node: for `export`, `replay` and conversions. Its database is a temporary file.

use std::{
    collections::BTreeSet,
    env,
    fs::File,
    io::{self, Read, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

use raft_actor::{
    Encoding, NodeId, SnapshotView,
    internal::{
        Backend, DatabaseFailure,
        offline::{EventKey, Origin, Replayer, replayer, waiting_events},
    },
    state_machine::Records,
};
use raft_storage_file::disk::Disk;

use super::{
    Store, StoreMachine,
    capacities::CAPACITIES_KEY,
    database::Database,
    export::Export,
    key::Encode,
    opening::Place,
    queue::Head,
    queue_readers::QueueReaders,
    scratch::ScratchDisk,
    snapshot::Reader,
    table::{Kind, Schema},
    transaction::{Transaction, View},
    unlisted,
};
use crate::offline::{
    Result,
    lines::{Lines, inexact, pack, shown},
    program::{ReadRows, Stored},
};

const CACHE_BYTES: usize = 64 << 20;

pub(super) type Fill<'a> = Box<dyn FnOnce(&mut Transaction<'_>) -> Result<()> + 'a>;

/// The types of a store.
#[derive(Clone, Copy)]
pub(crate) struct Tables {
    pub(super) schema: Schema,
    replayer: fn(&Place) -> Result<Replayer>,
}

impl Tables {
    pub(crate) fn of<S: Store>() -> Tables {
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
        Tables { schema: Schema(S::TABLES), replayer }
    }

    fn export_row(self, mut stored: &[u8], value: &[u8], lines: &mut Lines<'_>) -> Result<()> {
        let name = String::take_from(&mut stored).unwrap_or_default();
        let Some(table) = self.schema.named(&name) else {
            let unlisted = || inexact(format_args!("the table `{name}` is not in `Store::TABLES`"));
            *lines.omitted.entry(name.clone()).or_default() += 1;
            return if lines.is_exact { Err(unlisted()) } else { Ok(()) };
        };
        if table.identity().1 != Kind::Map && stored.is_empty() {
            let Head { dropped, delivered, .. } = Encoding::decode_row_value(value)?;
            return lines.write(&[
                ("queue", &pack(&name)),
                ("dropped", &pack(&dropped)),
                ("delivered", &pack(&delivered)),
            ]);
        }
        let ((shape, recode), mut key) = (table.types(), Vec::new());
        shape
            .export(&mut stored, &mut key)
            .ok_or_else(|| format!("a key of the table `{name}` has another type"))?;
        let in_row = |error| format!("the row {} of the table `{name}`: {error}", shown(&key));
        let value = recode(value, Origin::Row).map_err(|fault| in_row(fault.into()))?;
        lines.check(&value, |imported| recode(imported, Origin::Text)).map_err(in_row)?;
        lines.write(&[("table", &pack(&name)), ("key", &key), ("value", &value)])
    }

    /// Returns the tables of a snapshot, and its waiting events.
    pub(crate) fn load(self, snapshot: &mut dyn Read) -> Result<(View<'static>, BTreeSet<EventKey>)> {
        self.schema.check()?;
        let (mut rows, directory) =
            (Reader::new(snapshot, self.schema)?, scratch(&env::temp_dir()).directory(CACHE_BYTES, 0));
        let database = Arc::new(directory.replace(&Records::new(), (0, true), &mut || rows.next_row())?);
        database.load_capacities(true)?;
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
    pub(crate) fn fill(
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
                fill(tables)
            }),
        )?;
        Ok((self.snapshot(&database)?, self.waiting(&database)?))
    }

    pub(super) fn create(self, folder: &Path) -> Result<Arc<Database>> {
        self.schema.check()?;
        scratch(folder).directory(CACHE_BYTES, 0).create()
    }

    pub(super) fn write(self, database: &Database, fill: Fill<'_>) -> Result<()> {
        let mut fill = Some(fill);
        database.write(&mut |write| {
            let mut tables = Transaction::new(write, database, self.schema)?;
            fill.take().map_or(Ok(()), |fill| fill(&mut tables))?;
            tables.confirm(Ok(()))?;
            database.end_batch(write, tables.change, &tables.capacities)?;
            Ok(Vec::new())
        })?;
        Ok(database.sync()?)
    }

    pub(super) fn snapshot(self, database: &Arc<Database>) -> Result<SnapshotView> {
        let export = Export::new(database, View::frozen(database, self.schema)?);
        Ok(Box::new(move |writer| export.write_to(writer)))
    }

    fn waiting(self, database: &Arc<Database>) -> Result<BTreeSet<EventKey>> {
        Ok(waiting_events(QueueReaders::of(&View::frozen(database, self.schema)?, database)?.outboxes())?)
    }
}

impl Stored for Tables {
    fn check(&self, snapshot: &mut dyn Read) -> Result<()> {
        let mut rows = Reader::new(snapshot, self.schema)?;
        while rows.next_row()?.is_some() {}
        Ok(())
    }

    fn export(&self, snapshot: &mut dyn Read, lines: &mut Lines<'_>) -> Result<()> {
        let mut rows = Reader::new(snapshot, self.schema)?;
        while let Some((key, value)) = rows.next_row()? {
            match key == CAPACITIES_KEY {
                true => lines.write(&[("capacities", &value)])?,
                false => self.export_row(&key, &value, lines)?,
            }
        }
        Ok(())
    }

    fn import(&self, folder: &Path, read: ReadRows<'_>) -> Result<SnapshotView> {
        let mut rows = self.importer(folder)?;
        read(&mut |line| rows.add(line))?;
        rows.finish()
    }

    fn replayer(&self, folder: &Path, data: Option<&Path>) -> Result<Replayer> {
        let place = scratch(folder);
        for name in ["store/state.redb", "store/checksums"] {
            if let Some(file) = data.map(|data| data.join(name)).filter(|it| it.exists()) {
                let copied = copy(&file, &*place.disk, &place.data.join(name));
                copied.map_err(|error| {
                    format!("cannot copy {} to {}: {error}", file.display(), folder.display())
                })?;
            }
        }
        (self.replayer)(&place)
    }
}

fn scratch(folder: &Path) -> Place {
    let (disk, data): (_, PathBuf) = (Arc::new(ScratchDisk::new(folder)), folder.join("(temporary)"));
    Place { disk, is_exposed: false, data, node: NodeId(1), self_repair: false }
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
