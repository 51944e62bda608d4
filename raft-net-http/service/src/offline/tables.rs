//! The lines of an export that contain the tables of a store.

use std::{borrow::Cow, collections::BTreeMap, io::Read, path::Path};

use raft_actor::{SnapshotView, internal::offline::Origin};
use raft_storage_file::internal::{Dump, Importer, Item, TableTypes};

use super::{
    Result,
    lines::{Line, Lines, in_field, in_line, inexact, pack, shown},
};

/// Describes each table for `raftctl sql`.
pub(super) fn write_columns(tables: &[TableTypes], lines: &mut Lines<'_>) -> Result<()> {
    tables.iter().try_for_each(|table| {
        let (key, fields) = table.columns();
        lines.write(&[
            ("columns", &pack(&table.name)),
            ("key_names", &pack(&key)),
            ("fields", &fields.map_or_else(|| pack(&()), |it| pack(&it))),
        ])
    })
}

/// Writes a line for each table and each row of a snapshot. `version` is that of the data.
pub(super) fn export(dump: Dump, version: u32, snapshot: &mut dyn Read, lines: &mut Lines<'_>) -> Result<()> {
    write_columns(&dump.tables(version), lines)?;
    dump.read(snapshot, &mut |item| match item {
        Item::Row(table, key, value) => write_row(table, key, value, lines),
        Item::Queue(name, (dropped, delivered)) => lines.write(&[
            ("queue", &pack(&name)),
            ("dropped", &pack(&dropped)),
            ("delivered", &pack(&delivered)),
        ]),
        Item::Capacities(capacities) => lines.write(&[("capacities", capacities)]),
        Item::Unlisted(name) => {
            let unlisted = || inexact(format_args!("the table `{name}` is not in `Store::TABLES`"));
            *lines.omitted.entry(name.to_owned()).or_default() += 1;
            if lines.is_exact { Err(unlisted()) } else { Ok(()) }
        }
    })
}

pub(super) fn write_row(table: &TableTypes, key: &[u8], value: &[u8], lines: &mut Lines<'_>) -> Result<()> {
    let &TableTypes { name, recode, .. } = table;
    let in_row = |error| format!("the row {} of the table `{name}`: {error}", shown(key));
    let mut value: Cow<'_, [u8]> = value.into();
    if !lines.accepts_as_stored(&value, recode) {
        value = recode(&value, Origin::Row).map_err(|fault| in_row(fault.into()))?.into();
        lines.check(&value, |imported| recode(imported, Origin::Text)).map_err(in_row)?;
    }
    lines.write(&[("table", &pack(&name)), ("key", key), ("value", &value)])
}

/// Returns the stored form of the field `key`.
pub(super) fn read_key(table: &TableTypes, key: &[u8]) -> Result<Vec<u8>> {
    table.stored_key(key).map_err(|it| in_field("key")(format!("expected {it}")))
}

pub(super) struct TableImport {
    dump: Dump,
    importer: Importer,
    /// The last dropped and the last delivered event of each queue.
    queues: BTreeMap<&'static str, (u64, u64)>,
}

impl TableImport {
    pub(super) fn new(dump: Dump, folder: &Path) -> Result<TableImport> {
        Ok(TableImport { dump, importer: Importer::new(dump, folder)?, queues: BTreeMap::new() })
    }

    pub(super) fn add(&mut self, line: &Line<'_>) -> Result<()> {
        let is_repeated = if let Some(capacities) = line.find("capacities") {
            line.allow(&["capacities"])?;
            self.importer.set_capacities(capacities).map_err(in_field("capacities"))?
        } else if line.find("queue").is_some() {
            line.allow(&["queue", "dropped", "delivered"])?;
            let TableTypes { name, is_queue, .. } = self.table(line, "queue")?;
            if !is_queue {
                return Err(format!("the table `{name}` is not a feed or an outbox").into());
            }
            self.queues.insert(name, (line.get("dropped")?, line.get("delivered")?)).is_some()
        } else if line.find("columns").is_some() {
            return line.allow(&["columns", "key_names", "fields"]);
        } else {
            return self.add_row(line);
        };
        if is_repeated { Err("an earlier line has the same subject".into()) } else { Ok(()) }
    }

    fn table(&self, line: &Line<'_>, field: &str) -> Result<TableTypes> {
        let name: String = line.get(field)?;
        Ok(self.dump.table(&name).ok_or_else(|| format!("`{name:.80}` is not in `Store::TABLES`"))?)
    }

    fn add_row(&mut self, line: &Line<'_>) -> Result<()> {
        line.allow(&["table", "key", "value"])?;
        let table = self.table(line, "table")?;
        let key = read_key(&table, line.raw("key")?)?;
        let value = (table.recode)(line.raw("value")?, Origin::Text).map_err(in_field("value"))?;
        self.importer.add_row(line.number, key, value)
    }

    pub(super) fn finish(mut self, version: u32) -> Result<SnapshotView> {
        if let Some(line) = self.importer.first_repeated()? {
            return Err(in_line(line)("an earlier line has the same `table` and `key`"));
        }
        let numbers_of = |name: &str, first: Option<u64>| match (self.queues.get(name), first) {
            (Some((dropped, _)), Some(first)) if first <= *dropped => {
                Err(format!("each event of \"{name}\" needs a higher key than `dropped`").into())
            }
            // Without it, the outbox would deliver all its events again.
            (None, Some(_)) => Err(format!("the line with the `queue` \"{name}\" is missing").into()),
            (numbers, _) => Ok(numbers.copied()),
        };
        self.importer.finish(version, &numbers_of, shown)
    }
}
