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
            Shape::Bytes => vec!["Vec<u8>".to_owned()],
            Shape::Tuple(shapes) => shapes.iter().flat_map(parts).collect(),
        }
    }
    format!("({})", parts(shape).join(", "))
}

impl Capacities {
    /// Fails if this build declares another shape for a table that has rows.
    pub(super) fn check_shapes(
        &self,
        schema: Schema,
        has_rows: &dyn Fn(&str) -> Result<bool, StoreError>,
    ) -> Result<(), StoreError> {
        for (name, stored) in self.names().filter_map(table_and_shape) {
            if let Some(declared) = schema.named(name).map(|table| flattened(&table.types().0))
                && declared != stored
                && has_rows(name)?
            {
                return Err(StoreError::new(format!(
                    "the table `{name}` has rows with the key `{stored}`, but this build declares \
                     `{declared}`; keep the stored key, add a table, and move the rows with commands"
                )));
            }
        }
        Ok(())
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
        self.with_names(|entry| table_and_shape(entry).is_none(), [])
    }
}
