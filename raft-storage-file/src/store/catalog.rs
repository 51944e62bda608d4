//! Compares the catalog with the declarations of a build, and changes it.

use std::sync::Arc;

use raft_actor::{Encoding, entry::SnapshotMeta};

pub(super) use super::table::catalog::{CATALOG, Catalog, Dropped, IndexHead, Rebuild};
use super::{
    error::StoreError,
    key::row_key,
    table::{AnyIndex, Schema},
    transaction::{Transaction, View},
};

/// What a declaration asks for once its version is in force.
pub(super) enum Start {
    Fill(&'static dyn AnyIndex),
    Drop(&'static str, u32),
}

impl Catalog {
    /// Returns the first thing that has not begun, although this version asks for it.
    pub(super) fn next_start(&self, schema: Schema, version: u32) -> Option<Start> {
        schema.0.iter().find_map(|table| {
            let (name, until): (&'static str, Option<u32>) = (table.identity().0, table.until());
            if self.has_dropped(name, until) {
                return None;
            }
            if let Some(until) = until.filter(|until| *until <= version) {
                return Some(Start::Drop(name, until));
            }
            let index = table.as_index().filter(|it| it.info().since <= version)?;
            (!self.indexes.contains_key(name)).then_some(Start::Fill(index))
        })
    }

    /// Fails if this build would treat the state at `position` differently than the other replicas have.
    pub(super) fn check(
        &self,
        (schema, own_version): (Schema, u32),
        position: &SnapshotMeta,
        has_rows: &dyn Fn(&str) -> Result<bool, StoreError>,
    ) -> Result<(), StoreError> {
        let version: u32 = position.membership.version();
        // The node refuses the state of a newer version with a better message.
        if version > own_version {
            return Ok(());
        }
        // After the switch, the catalog says which version has begun.
        if position.membership.logs_rows() {
            return self.compare(schema, (version, self.version), has_rows);
        }
        // The entry that raises the version still has the old one.
        let has_begun: bool = position.last > position.membership_log_id;
        self.compare(schema, (version, if has_begun { version } else { 0 }), has_rows)
    }

    /// `begun` is the version whose fills and drops must all have begun, or 0.
    fn compare(
        &self,
        schema: Schema,
        (version, begun): (u32, u32),
        has_rows: &dyn Fn(&str) -> Result<bool, StoreError>,
    ) -> Result<(), StoreError> {
        let (next, refuse) = (version + 1, |message: String| Err(StoreError::new(message)));
        for (name, head) in &self.indexes {
            let Some(info) = schema.named(name).and_then(|it| it.as_index()).map(AnyIndex::info) else {
                return refuse(format!(
                    "the data has the index `{name}`, but `Store::TABLES` lacks it; to drop it, declare it \
                     with `.until({next})`, and set `VERSION` to {next}"
                ));
            };
            if info.table != head.table || info.is_unique != head.is_unique || info.since > version {
                return refuse(format!(
                    "the data has the index `{name}` with another table, `unique` or `since`; keep its \
                     declaration, and add an index with a new name"
                ));
            }
        }
        for table in schema.0 {
            let name: &str = table.identity().0;
            let is_unknown: bool = !self.indexes.contains_key(name) && !self.has_dropped(name, table.until());
            let is_reused: bool = self.dropped.contains_key(name) && !self.has_dropped(name, table.until());
            if is_reused || (table.as_index().is_some() && is_unknown && has_rows(name)?) {
                return refuse(format!("an earlier table or index had the name `{name}`; choose a new one"));
            }
        }
        match self.next_start(schema, begun).filter(|_| begun > 0) {
            None => Ok(()),
            Some(Start::Fill(index)) => refuse(format!(
                "the data is at version {version}, and lacks the index `{}`; declare it with \
                 `.since({next})`, and set `VERSION` to {next}",
                index.info().name
            )),
            Some(Start::Drop(name, _)) => refuse(format!(
                "the data is at version {version}, which has not dropped `{name}`; declare it with \
                 `.until({next})`, and set `VERSION` to {next}"
            )),
        }
    }
}

impl View<'_> {
    /// Fails if this build declares other tables or indexes than a state after the switch has.
    pub(super) fn check_declarations(&self) -> Result<(), StoreError> {
        let (catalog, has_rows) = (self.catalog()?, &|name: &str| self.has_rows(name));
        catalog.compare(
            self.schema,
            (self.members_version.max(catalog.version), catalog.version),
            has_rows,
        )?;
        self.capacities.check_shapes(self.schema, has_rows)?;
        self.capacities.check_names(self.schema, has_rows)
    }
}

impl Transaction<'_> {
    pub(super) fn change_catalog(&mut self, change: impl FnOnce(&mut Catalog)) -> Result<(), StoreError> {
        let mut catalog: Catalog = self.catalog()?.clone();
        change(&mut catalog);
        let encoded = Encoding::encode_row_value(&catalog).map_err(|it| StoreError::new(it.to_string()));
        self.set_derived(&row_key(CATALOG.name, &()), Some(self.noted(encoded)?))?;
        self.view.catalog = Arc::new(catalog).into();
        Ok(())
    }
}
