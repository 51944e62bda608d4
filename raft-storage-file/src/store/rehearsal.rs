//! Checks a build on a temporary copy of the data, and compares its results with the logged ones.
//!
//! A rehearsal writes the logged rows, so one difference causes no others. But it has the catalog of this
//! build, and computes all index entries itself, so that new indexes work.

use std::{collections::BTreeMap, sync::Arc, time::SystemTime};

use raft_actor::{
    StateMachineError,
    internal::execution::{ChangedRows, Done, Rehearsed, Undone, encode_rows},
};

use super::{
    capacities::{CAPACITIES_KEY, Capacities},
    catalog::CATALOG,
    database::Database,
    entries::{Entry, guarded_entries},
    error::StoreError,
    key::{after, row_key, take_table_name},
    schedule::millis_of,
    table::{AnyIndex, AnyTable, IndexInfo, Schema},
    transaction::{Transaction, View},
};

/// How many rows one batch indexes or removes.
const BATCH_ROWS: usize = 10_000;

type Result<T, E = StateMachineError> = std::result::Result<T, E>;

/// The new value of each changed key.
type Changes<'a> = BTreeMap<Vec<u8>, Option<&'a [u8]>>;

/// A database without a node. `version` is that of the build.
pub(super) struct Offline<'a> {
    pub(super) database: &'a Arc<Database>,
    pub(super) schema: Schema,
    pub(super) version: u32,
}

impl Offline<'_> {
    pub(super) fn write(&self, change: &mut dyn FnMut(&mut Transaction<'_>) -> Result<()>) -> Result<()> {
        self.database.write(&mut |write| {
            let mut tables = Transaction::new(write, self.database, self.schema)?;
            tables.date = Some(millis_of(SystemTime::now()));
            change(&mut tables)?;
            tables.confirm(Ok(()))?;
            self.database.end_batch(write, tables.change, &tables.capacities)?;
            Ok(Vec::new())
        })
    }

    /// Fails if a node with this build would find a misfit, or if its version would wait for duplicates. It
    /// leaves entries behind, so the database serves no further purpose.
    pub(super) fn check(&self, is_switched: bool) -> Result<()> {
        let view = View::frozen(self.database, self.schema)?;
        if is_switched {
            view.check_declarations()?;
        }
        view.raw_scan(&[], None)?
            .try_for_each(|row| row.and_then(|(key, value)| view.check(&key, &value)))?;
        view.misfits().describe().map_or(Ok(()), Err)?;
        let heads = &view.catalog()?.indexes;
        for index in self.schema.indexes() {
            let IndexInfo { name, is_unique, since, until, .. } = *index.info();
            if is_unique && until.is_none() && !heads.contains_key(name) {
                let duplicates: u64 = self.derive(index)?;
                if duplicates > 0 {
                    return Err(format!(
                        "version {since} would wait, because the unique index `{name}` would have \
                         duplicates: {duplicates}; correct their rows before or after the upgrade"
                    )
                    .into());
                }
            }
        }
        Ok(())
    }

    /// Begins the version of this build. Later entries may mend a faulty row or a duplicate, so neither
    /// counts.
    pub(super) fn begin_rehearsal(&self) -> Result<()> {
        let mut indexes: Vec<&dyn AnyIndex> = Vec::new();
        self.write(&mut |tables| {
            tables.begin_version(self.version)?;
            tables.enter_version(self.version);
            indexes = tables.kept_indexes()?;
            Ok(tables.change_catalog(|catalog| {
                catalog
                    .indexes
                    .values_mut()
                    .for_each(|it| (it.below, it.duplicates, it.rebuild) = (None, 0, None));
            })?)
        })?;
        indexes.into_iter().try_for_each(|index| self.derive(index).map(drop))
    }

    /// Replaces all entries of an index. Returns the number of duplicates.
    fn derive(&self, index: &dyn AnyIndex) -> Result<u64> {
        let mut has_more: bool = true;
        while has_more {
            self.write(&mut |tables| {
                (_, has_more) =
                    tables.remove_rows(row_key(index.info().name, &()), BATCH_ROWS, usize::MAX)?;
                Ok(())
            })?;
        }
        let first: Vec<u8> = row_key(index.info().table, &());
        let (end, mut next, mut duplicates): (Vec<u8>, Option<Vec<u8>>, u64) =
            (after(first.clone()), Some(first), 0);
        while let Some(start) = next.take() {
            self.write(&mut |tables| {
                let mut entries: Vec<Entry> = Vec::new();
                for row in tables.raw_scan(&start, Some(&end))?.take(BATCH_ROWS) {
                    let (key, value) = row?;
                    entries.extend(guarded_entries(index, &key, &value).unwrap_or_default());
                    next = Some([&key[..], &[0]].concat());
                }
                duplicates += tables.fill_entries(index, entries)?;
                Ok(())
            })?;
        }
        Ok(duplicates)
    }

    /// Compares the rows of this build with the logged ones, before either are written.
    pub(super) fn compare(&self, own: Result<Done, Undone>, logged: &[u8]) -> Result<Rehearsed> {
        let view = View::current(self.database, self.schema);
        let own_rows: &[u8] = own.as_ref().map_or(&[], |done| &done.rows);
        let sides: [Changes<'_>; 2] = [view.compared(own_rows)?, view.compared(logged)?];
        let mut differing: [Changes<'_>; 2] = Default::default();
        for key in sides.iter().flat_map(Changes::keys) {
            let stored: Option<Vec<u8>> = view.get_raw(key)?;
            let [own, logged] =
                sides.each_ref().map(|side| side.get(key).copied().unwrap_or(stored.as_deref()));
            if !self.schema.are_equal(key, own, logged) {
                for (side, differing) in sides.iter().zip(&mut differing) {
                    differing.extend(side.get(key).map(|value| (key.clone(), *value)));
                }
            }
        }
        let [own_changes, logged_changes] = differing.map(|changes| {
            let mut encoded: Vec<u8> = Vec::new();
            encode_rows(changes.iter().map(|(key, value)| (&key[..], *value)), &mut encoded);
            encoded
        });
        Ok(Rehearsed { own: own.map(|done| (done.encoded, done.rows)), own_changes, logged_changes })
    }

    /// Writes the application's rows of a logged entry, with the entries of this build.
    pub(super) fn adopt(&self, logged: &[u8]) -> Result<()> {
        self.write(&mut |tables| {
            let (indexes, mut rows) = (tables.kept_indexes()?, ChangedRows::new(logged));
            while let Some((key, value)) = rows.next_row()? {
                if let (CAPACITIES_KEY, Some(capacities)) = (key, value) {
                    tables.view.capacities = Arc::new(Capacities::decode(capacities)?);
                    tables.enter_version(self.version);
                }
                let Some(table) = tables.table_of_rows(key)? else { continue };
                let stored: Option<Vec<u8>> = tables.get_raw(key)?;
                for index in indexes.iter().filter(|it| it.info().table == table.identity().0) {
                    for (value, change) in [(stored.as_deref(), None), (value, Some(Vec::new()))] {
                        for entry in
                            value.and_then(|it| guarded_entries(*index, key, it).ok()).unwrap_or_default()
                        {
                            tables.set_derived(entry.key(), change.clone())?;
                        }
                    }
                }
                tables.set_derived(key, value.map(<[u8]>::to_vec))?;
            }
            Ok(())
        })
    }
}

impl View<'_> {
    fn kept_indexes(&self) -> Result<Vec<&'static dyn AnyIndex>, StoreError> {
        let heads = &self.catalog()?.indexes;
        Ok(self.schema.indexes().filter(|it| heads.contains_key(it.info().name)).collect())
    }

    /// Returns the table of a row that the application can read.
    fn table_of_rows(&self, key: &[u8]) -> Result<Option<&'static dyn AnyTable>, StoreError> {
        Ok(self.table_in_use(key)?.filter(|it| it.as_index().is_none() && it.identity().0 != CATALOG.name))
    }

    /// Returns the changes that the rules have chosen. The capacity of a queue decides what it drops.
    fn compared<'r>(&self, rows: &'r [u8]) -> Result<Changes<'r>> {
        let (mut rows, mut changes): (ChangedRows<'_>, Changes<'_>) =
            (ChangedRows::new(rows), Changes::new());
        while let Some((key, value)) = rows.next_row()? {
            let mut own_key: &[u8] = key;
            let is_listed: bool =
                take_table_name(&mut own_key).is_some_and(|it| self.schema.named(&it).is_some());
            let counts: bool = match self.table_of_rows(key)? {
                Some(table) => !table.identity().1.is_queue() || (value.is_some() && !own_key.is_empty()),
                // Only the entry of an index has no value.
                None => !is_listed && key != CAPACITIES_KEY && value.is_some_and(|it| !it.is_empty()),
            };
            if counts {
                changes.insert(key.to_vec(), value);
            }
        }
        Ok(changes)
    }
}
