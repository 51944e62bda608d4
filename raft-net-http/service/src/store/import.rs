//! Collects the rows of an export. A temporary database sorts them, so they need not fit in memory.

use std::{collections::BTreeMap, mem, path::Path, sync::Arc};

use raft_actor::{
    SnapshotView,
    internal::offline::{Origin, Tokens},
};

use super::{
    capacities::Capacities,
    database::Database,
    key::row_key,
    offline::Tables,
    table::{AnyTable, Kind},
};
use crate::offline::{
    Result,
    lines::{Line, in_field, in_line},
};

/// The size of the rows in one transaction.
const BATCH_BYTES: usize = 16 << 20;

pub(crate) struct Importer {
    tables: Tables,
    database: Arc<Database>,
    /// The line, the key and the value of each row that is not in the database yet.
    rows: Vec<(u64, Vec<u8>, Vec<u8>)>,
    bytes: usize,
    /// The first row whose key was already there.
    repeated: Option<u64>,
    /// The last dropped and the last delivered event of each queue.
    queues: BTreeMap<&'static str, (u64, u64)>,
    capacities: Option<Capacities>,
}

impl Tables {
    pub(crate) fn importer(self, folder: &Path) -> Result<Importer> {
        let (rows, bytes, repeated, queues, capacities) = Default::default();
        Ok(Importer {
            tables: self,
            database: self.create(folder)?,
            rows,
            bytes,
            repeated,
            queues,
            capacities,
        })
    }
}

impl Importer {
    pub(crate) fn add(&mut self, line: &Line<'_>) -> Result<()> {
        let is_repeated = if line.find("capacities").is_some() {
            line.allow(&["capacities"])?;
            self.capacities.replace(line.get("capacities")?).is_some()
        } else if line.find("queue").is_some() {
            line.allow(&["queue", "dropped", "delivered"])?;
            let (name, kind) = self.table(line, "queue")?.identity();
            if kind == Kind::Map {
                return Err(format!("the table `{name}` is not a feed or an outbox").into());
            }
            self.queues.insert(name, (line.get("dropped")?, line.get("delivered")?)).is_some()
        } else {
            return self.add_row(line);
        };
        if is_repeated { Err("an earlier line has the same subject".into()) } else { Ok(()) }
    }

    fn table(&self, line: &Line<'_>, field: &str) -> Result<&'static dyn AnyTable> {
        let name: String = line.get(field)?;
        Ok(self
            .tables
            .schema
            .named(&name)
            .ok_or_else(|| format!("`{name:.80}` is not in `Store::TABLES`"))?)
    }

    fn add_row(&mut self, line: &Line<'_>) -> Result<()> {
        line.allow(&["table", "key", "value"])?;
        let table = self.table(line, "table")?;
        let ((shape, recode), mut key) = (table.types(), row_key(table.identity().0, &()));
        let imported = shape.import(&mut Tokens(line.raw("key")?), &mut key);
        imported.ok_or_else(|| in_field("key")(format!("expected {}", shape.name())))?;
        let value = recode(line.raw("value")?, Origin::Text).map_err(in_field("value"))?;
        self.tables.schema.check_row(&key, &value)?;
        self.bytes += key.len() + value.len() + size_of::<(u64, Vec<u8>, Vec<u8>)>();
        self.rows.push((line.number, key, value));
        if self.bytes >= BATCH_BYTES { self.store() } else { Ok(()) }
    }

    fn store(&mut self) -> Result<()> {
        let (rows, repeated) = (mem::take(&mut self.rows), &mut self.repeated);
        self.bytes = 0;
        self.tables.write(
            &self.database,
            Box::new(|tables| {
                for (line, key, value) in rows {
                    if tables.set(&key, Some(value))? {
                        repeated.get_or_insert(line);
                    }
                }
                Ok(())
            }),
        )
    }

    pub(crate) fn finish(mut self) -> Result<SnapshotView> {
        self.store()?;
        if let Some(line) = self.repeated {
            return Err(in_line(line)("an earlier line has the same `table` and `key`"));
        }
        let schema = self.tables.schema;
        self.tables.write(
            &self.database,
            Box::new(|tables| {
                tables.view.capacities =
                    Arc::new(self.capacities.unwrap_or_else(|| Capacities::default().inherited()));
                for (name, kind) in
                    schema.0.iter().map(|it| it.identity()).filter(|(_, kind)| *kind != Kind::Map)
                {
                    let first: Option<u64> = tables.numbers(name, 0)?.next().transpose()?;
                    match self.queues.get(name) {
                        Some((dropped, _)) if first.is_some_and(|first| first <= *dropped) => {
                            return Err(format!(
                                "each event of \"{name}\" needs a higher key than `dropped`"
                            )
                            .into());
                        }
                        Some(numbers) => tables.count_events(name, kind, *numbers)?,
                        None if first.is_none() => {}
                        // Without it, the outbox would deliver all its events again.
                        None => return Err(format!("the line with the `queue` \"{name}\" is missing").into()),
                    }
                }
                Ok(())
            }),
        )?;
        self.tables.snapshot(&self.database)
    }
}
