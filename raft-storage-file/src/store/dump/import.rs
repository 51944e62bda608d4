//! Collects the rows of an export. A temporary database sorts them, so they need not fit in memory.

use std::{mem, path::Path, sync::Arc};

use raft_actor::{
    ClusterTime, Encoding, SnapshotView,
    internal::offline::{Fault, decode_edited},
};

use super::{Dump, Result};
use crate::{
    store::{
        browse::{Selected, Selection},
        capacities::Capacities,
        database::Database,
        key::{after, row_key},
        transaction::{Transaction, View},
    },
    store_format::Row,
};

/// The size of the rows in one transaction.
const BATCH_BYTES: usize = 16 << 20;
/// The size of the rows whose entries one step sorts and adds to an index.
const STEP_BYTES: usize = 128 << 20;
/// A transaction ends once its steps have read this many rows.
const BATCH_ROWS: usize = 200_000;

/// Gets the name of a queue and the number of its first event. Returns the numbers of the last dropped and
/// the last delivered event, if the export has them.
type QueueNumbers<'a> = &'a dyn Fn(&str, Option<u64>) -> Result<Option<(u64, u64)>>;

/// Makes a snapshot from rows in any order.
pub struct Importer {
    dump: Dump,
    database: Arc<Database>,
    /// The number, the key and the value of each row that is not in the database yet.
    rows: Vec<(u64, Vec<u8>, Vec<u8>)>,
    bytes: usize,
    row_bytes_max: usize,
    repeated: Option<u64>,
    capacities: Option<Capacities>,
}

impl Importer {
    /// Creates the temporary database in `folder`.
    pub fn new(dump: Dump, folder: &Path) -> Result<Importer> {
        let (rows, bytes, repeated, capacities) = Default::default();
        Ok(Importer {
            dump,
            database: dump.create(folder)?,
            rows,
            bytes,
            row_bytes_max: 1,
            repeated,
            capacities,
        })
    }

    /// Returns whether this replaces earlier capacities.
    pub fn set_capacities(&mut self, capacities: &[u8]) -> Result<bool, Fault> {
        Ok(self.capacities.replace(decode_edited(capacities)?).is_some())
    }

    /// Adds a row in its stored form. `number` identifies it for [`Importer::first_repeated`].
    pub fn add_row(&mut self, number: u64, key: Vec<u8>, value: Vec<u8>) -> Result<()> {
        self.dump.schema.check_row(&key, &value)?;
        let bytes: usize = key.len() + value.len() + size_of::<(u64, Vec<u8>, Vec<u8>)>();
        (self.bytes, self.row_bytes_max) = (self.bytes + bytes, self.row_bytes_max.max(bytes));
        self.rows.push((number, key, value));
        if self.bytes >= BATCH_BYTES { self.store() } else { Ok(()) }
    }

    /// Returns the number of the first row whose key was already there.
    pub fn first_repeated(&mut self) -> Result<Option<u64>> {
        self.store().map(|()| self.repeated)
    }

    fn store(&mut self) -> Result<()> {
        let (rows, repeated) = (mem::take(&mut self.rows), &mut self.repeated);
        self.bytes = 0;
        self.dump.write(
            &self.database,
            Box::new(|tables| {
                let appended: usize =
                    tables.append(rows.iter().map(|(_, key, value)| (&key[..], &value[..])))?;
                for (number, key, value) in rows.into_iter().skip(appended) {
                    if tables.set(&key, Some(value))? {
                        repeated.get_or_insert(number);
                    }
                }
                Ok(())
            }),
        )
    }

    /// Writes the heads of the queues and the indexes of this version, and returns the snapshot. `show`
    /// formats the key of a row for an error.
    pub fn finish(
        mut self,
        version: u32,
        numbers_of: QueueNumbers<'_>,
        show: fn(&[u8]) -> String,
    ) -> Result<SnapshotView> {
        if !self.rows.is_empty() {
            self.store()?;
        }
        let schema = self.dump.schema;
        self.dump.write(
            &self.database,
            Box::new(|tables| {
                tables.view.capacities =
                    Arc::new(self.capacities.unwrap_or_else(|| Capacities::default().inherited()));
                for (name, kind) in
                    schema.0.iter().map(|it| it.identity()).filter(|(_, kind)| kind.is_queue())
                {
                    let first: Option<u64> = tables.numbers(name, 0)?.next().transpose()?;
                    if let Some(numbers) = numbers_of(name, first)? {
                        tables.count_events(name, kind, numbers)?;
                    }
                }
                Ok(tables.begin_version(version)?)
            }),
        )?;
        schema.schedules().try_for_each(|name| order_keys(self.dump, &self.database, name))?;
        while take_steps(self.dump, &self.database, STEP_BYTES.div_ceil(self.row_bytes_max))? {}
        refuse_duplicates(&View::frozen(&self.database, schema)?, show)?;
        self.dump.snapshot(&self.database)
    }
}

/// With a duplicate, a unique index would serve no read after the restore.
fn refuse_duplicates(tables: &View<'_>, show: fn(&[u8]) -> String) -> Result<()> {
    let Some((name, head)) = tables.catalog()?.indexes.iter().find(|(_, head)| head.duplicates > 0) else {
        return Ok(());
    };
    let mut selection = Selection {
        name: name.clone(),
        prefix: Vec::new(),
        only_duplicates: true,
        only_faulty: false,
        entry_bytes_max: usize::MAX,
        after: None,
        limit: 1,
    };
    let mut keys: Vec<String> = Vec::new();
    while let Ok(Selected { rows, next, .. }) = tables.select(&selection) {
        keys.extend(rows.iter().map(|(key, _)| show(key)));
        selection.after = next;
        if keys.len() == 2 || selection.after.is_none() {
            break;
        }
    }
    Err(format!(
        "the rows {} of the table `{}` have the same key in the unique index `{name}`; change or remove one \
         of them (duplicates in this index: {})",
        keys.join(" and "),
        head.table,
        head.duplicates
    )
    .into())
}

/// Sorts the keys of a schedule by their dates.
fn order_keys(dump: Dump, database: &Arc<Database>, schedule: &str) -> Result<()> {
    let first: Vec<u8> = row_key(schedule, &());
    let (end, mut next): (Vec<u8>, Option<Vec<u8>>) = (after(first.clone()), Some(first.clone()));
    while let Some(start) = next.take() {
        let order = |tables: &mut Transaction<'_>| {
            let rows: Vec<Row> =
                tables.raw_scan(&start, Some(&end))?.take(BATCH_ROWS).collect::<Result<_, _>>()?;
            next = rows.last().map(|(key, _)| [&key[..], &[0]].concat());
            rows.iter().try_for_each(|(key, value)| {
                Ok(tables.set_order(
                    schedule,
                    &key[first.len()..],
                    &Encoding::decode_row_value(value)?,
                    true,
                )?)
            })
        };
        dump.write(database, Box::new(order))?;
    }
    Ok(())
}

/// Fills indexes and empties dropped tables for one transaction. Returns whether steps remain.
fn take_steps(dump: Dump, database: &Arc<Database>, step_rows: usize) -> Result<bool> {
    let mut has_more: bool = false;
    let steps = |tables: &mut Transaction<'_>| {
        (0..BATCH_ROWS.div_ceil(step_rows))
            .try_for_each(|_| tables.step(ClusterTime(0), step_rows, usize::MAX))?;
        has_more = tables.catalog()?.next_step().is_some();
        Ok(())
    };
    dump.write(database, Box::new(steps)).map(|()| has_more)
}
