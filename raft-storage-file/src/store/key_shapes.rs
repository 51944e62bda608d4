//! Remembers the shape of each table's key, because stored bytes can decode as other keys of another type.
//!
//! Each shape is the name of an entry among the capacities. Release 0.1.6 would refuse a new field or format,
//! and would count a new row in its digest. No release hashes these entries.

use super::{capacities::Capacities, error::StoreError, key::Shape, table::Schema};

/// Precedes the table and the shape in the name of an entry.
const MARK: char = '\u{10FFFF}';

fn table_and_shape(entry: &str) -> Option<(&str, &str)> {
    entry.strip_prefix(MARK)?.rsplit_once(MARK)
}

/// Nesting does not change the bytes of a key. The text is stored, so it must never change.
fn flattened(shape: &Shape) -> String {
    fn parts(shape: &Shape) -> Vec<String> {
        match shape {
            Shape::Integer { bytes, is_signed: true } => vec![format!("i{}", bytes * 8)],
            Shape::Integer { bytes, is_signed: false } => vec![format!("u{}", bytes * 8)],
            Shape::Text => vec!["String".to_owned()],
            Shape::Bytes { .. } | Shape::Uuid => vec!["Vec<u8>".to_owned()],
            Shape::Bool => vec!["bool".to_owned()],
            Shape::Option(inner) => vec![format!("Option{}", flattened(inner))],
            Shape::Tuple(shapes) => shapes.iter().flat_map(parts).collect(),
        }
    }
    format!("({})", parts(shape).join(", "))
}

/// Returns whether the table with this name has rows.
pub(super) type HasRows<'a> = &'a dyn Fn(&str) -> Result<bool, StoreError>;

/// Declarations that do not fit the stored ones, each with its message.
type Mismatches = Vec<(&'static str, String)>;

fn refuse_first(mismatches: Mismatches) -> Result<(), StoreError> {
    mismatches.into_iter().next().map_or(Ok(()), |(_, message)| Err(StoreError::new(message)))
}

impl Capacities {
    pub(super) fn check_shapes(&self, schema: Schema, has_rows: HasRows<'_>) -> Result<(), StoreError> {
        refuse_first(self.other_shapes(schema, has_rows)?)
    }

    pub(super) fn check_names(&self, schema: Schema, has_rows: HasRows<'_>) -> Result<(), StoreError> {
        refuse_first(self.renamed(schema, has_rows)?)
    }

    /// Returns the tables that have rows, and for which this build declares another shape.
    pub(super) fn other_shapes(
        &self,
        schema: Schema,
        has_rows: HasRows<'_>,
    ) -> Result<Mismatches, StoreError> {
        let mut found: Mismatches = Vec::new();
        for (name, stored) in self.names().filter_map(table_and_shape) {
            let Some(table) = schema.named(name) else { continue };
            let declared: String = flattened(&table.types().0);
            if declared != stored && has_rows(name)? {
                let message = format!(
                    "the table `{name}` has rows with the key `{stored}`, but this build declares \
                     `{declared}`; keep the stored key, add a table, and move the rows with commands"
                );
                found.push((table.identity().0, message));
            }
        }
        Ok(found)
    }

    /// Returns the new tables, if this build also lacks one that has rows. An earlier build only lacks
    /// tables.
    pub(super) fn renamed(&self, schema: Schema, has_rows: HasRows<'_>) -> Result<Mismatches, StoreError> {
        let stored = || self.names().filter_map(table_and_shape).map(|(name, _)| name);
        let listed = schema.0.iter().filter(|it| it.as_index().is_none()).map(|it| it.identity().0);
        let new: Vec<&'static str> = listed.filter(|name| stored().all(|it| it != *name)).collect();
        for old in stored().filter(|name| !new.is_empty() && schema.named(name).is_none()) {
            if has_rows(old)? {
                let message = format!(
                    "`Store::TABLES` lacks `{old}`, which has rows, and adds `{}`; a table can't be renamed, \
                     so list the old name, or drop that table with `until` in a new version",
                    new.join("`, `")
                );
                return Ok(new.into_iter().map(|name| (name, message.clone())).collect());
            }
        }
        Ok(Vec::new())
    }

    /// Sets the shapes that this build declares. Unlisted tables keep theirs.
    pub(super) fn with_shapes(&self, schema: Schema) -> Capacities {
        let is_replaced = |entry: &str| table_and_shape(entry).is_some_and(|it| schema.named(it.0).is_some());
        let declared = schema.0.iter().map(|table| (table.identity().0, flattened(&table.types().0)));
        let entries = declared.map(|(name, shape)| format!("{MARK}{name}{MARK}{shape}"));
        self.with_names(|entry| !is_replaced(entry), entries)
    }

    /// An export has no shapes, so that a build with other keys can import it.
    pub(super) fn without_shapes(&self) -> Capacities {
        self.with_names(|entry| table_and_shape(entry).is_none(), []).written_by(0)
    }
}
