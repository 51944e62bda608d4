//! Describes the tables, and reads their rows without their types, for operators.

use raft_actor::{
    Encoding,
    internal::{TableInfo, TableState},
};

use super::{
    catalog::Catalog,
    error::StoreError,
    key::{Shape, after, row_key},
    page::Cursor,
    queue::Head,
    schedule::date_and_key,
    table::{AnyIndex, AnyTable, Kind, Schema, catalog::due_prefix},
    transaction::View,
};
use crate::store_format::Row;

/// A page ends with the row that reaches this size.
const PAGE_BYTES: usize = 1 << 20;

/// A search for duplicates or faulty rows ends its page after this many entries, even if it has found none.
const SEARCHED_MAX: usize = 20_000;

/// Which rows a page has.
pub struct Selection {
    /// A table or an index.
    pub name: String,
    /// The first parts of its key, as an operator types them.
    pub prefix: Vec<String>,
    /// Keeps only the rows whose key in a unique index is also that of another row.
    pub only_duplicates: bool,
    /// Keeps only the rows that this build can't decode or index, or the failing keys of a schedule.
    pub only_faulty: bool,
    /// See `Config::entry_bytes_max`.
    pub entry_bytes_max: usize,
    /// Where the previous page has ended.
    pub after: Option<Cursor>,
    /// The maximum number of rows.
    pub limit: usize,
}

/// The result of [`View::select`].
pub struct Selected {
    /// The table that has the rows.
    pub table: &'static str,
    /// The key of each row, as in an export, and its stored value.
    pub rows: Vec<(Vec<u8>, Vec<u8>)>,
    /// `None` on the last page.
    pub next: Option<Cursor>,
    /// In an outbox, the events up to this number are delivered.
    pub delivered: Option<u64>,
}

/// Why there is no page.
pub enum SelectError {
    /// No table or index has the name.
    Unknown,
    /// The table or the index has this state, in which its rows are incomplete.
    Incomplete(TableState),
    /// The selection does not fit the table.
    Invalid(String),
    /// The database has failed.
    Store(StoreError),
}

impl From<StoreError> for SelectError {
    fn from(error: StoreError) -> SelectError {
        SelectError::Store(error)
    }
}

impl Catalog {
    /// Describes each name in the schema once.
    pub(super) fn describe(&self, schema: Schema) -> Vec<TableInfo> {
        let mut all: Vec<TableInfo> = Vec::new();
        for table in schema.0 {
            let ((name, kind), index) = (table.identity(), table.as_index().map(AnyIndex::info));
            let kind: &str = match kind {
                Kind::Map => "table",
                Kind::Feed => "feed",
                Kind::Outbox => "outbox",
                Kind::Index if index.is_some_and(|it| it.is_unique) => "unique index",
                Kind::Index => "index",
                Kind::Sequence => "sequence",
                Kind::Schedule => "schedule",
            };
            if all.iter().all(|it| it.name != name) {
                all.push(TableInfo {
                    name: name.to_owned(),
                    kind: kind.to_owned(),
                    table: index.map(|it| it.table.to_owned()),
                    key: table.types().0.part_names(),
                    key_names: table.key_names().iter().map(|it| (*it).to_owned()).collect(),
                    is_correctable: table.is_correctable(),
                    state: self.state_of(*table),
                });
            }
        }
        all
    }

    fn state_of(&self, table: &dyn AnyTable) -> TableState {
        let name: &str = table.identity().0;
        match (self.dropped.get(name), table.as_index(), self.indexes.get(name)) {
            (Some(dropped), ..) if dropped.has_rows => TableState::Dropping { rows: dropped.rows },
            (Some(_), ..) => TableState::Dropped,
            (_, Some(index), None) => TableState::Waiting { version: index.info().since },
            (.., Some(head)) if head.below.is_some() => TableState::Filling { rows: head.rows },
            (.., Some(head)) if !head.is_ready() => TableState::HasDuplicates { duplicates: head.duplicates },
            _ => TableState::Ready,
        }
    }
}

impl View<'_> {
    /// Reads one page for an operator. This is public only for `raft-service`.
    #[doc(hidden)]
    pub fn select(&self, selection: &Selection) -> Result<Selected, SelectError> {
        let source =
            *self.schema.0.iter().find(|it| it.identity().0 == selection.name).ok_or(SelectError::Unknown)?;
        let state: TableState = self.catalog()?.state_of(source);
        if !matches!(state, TableState::Ready | TableState::HasDuplicates { .. }) {
            return Err(SelectError::Incomplete(state));
        }
        let (is_schedule, index) = (source.identity().1 == Kind::Schedule, source.as_index());
        let is_by_date: bool = is_schedule && selection.prefix.is_empty();
        let name: Vec<u8> =
            if is_by_date { due_prefix(&selection.name) } else { row_key(&selection.name, &()) };
        if selection.only_duplicates && !index.is_some_and(|it| it.info().is_unique) {
            return Err(SelectError::Invalid(format!("`{}` is no unique index", selection.name)));
        }
        if let Some(index) = index.filter(|_| selection.only_faulty) {
            return Err(SelectError::Invalid(format!(
                "name the table of the index, `{}`",
                index.info().table
            )));
        }
        self.refuse_misfit(&selection.name)?;
        let parts: Vec<u8> =
            source.types().0.parse_prefix(&selection.prefix).map_err(SelectError::Invalid)?;
        let prefix: Vec<u8> = [&name[..], &parts].concat();
        let position = selection.after.as_ref().map(|it| it.position_in(&prefix, true)).transpose();
        let position: Option<&[u8]> = position.map_err(|error| SelectError::Invalid(error.to_string()))?;
        let mut last: Vec<u8> = position.map_or_default(|it| [&name[..], it].concat());
        let start: Vec<u8> = prefix.clone().max([&last[..], &[0]].concat());
        let mut entries = self.raw_scan(&start, Some(&after(prefix.clone())))?.peekable();

        let table = index.and_then(|it| self.schema.named(it.info().table)).unwrap_or(source);
        let (mut rows, mut bytes, mut searched) = (Vec::new(), 0, 0);
        while rows.len() < selection.limit
            && bytes < PAGE_BYTES
            && searched < SEARCHED_MAX
            && let Some((key, value)) = entries.next().transpose()?
        {
            let next: &[u8] = entries.peek().and_then(|it| it.as_ref().ok()).map_or(&[], |it| &it.0);
            let row: Option<Row> = match index {
                // The head of a queue is no event.
                None if key == name && table.identity().1.is_queue() => None,
                None if is_by_date => self.due_row_for(selection, date_and_key(&key[name.len()..])?.1)?,
                None if is_schedule => self.due_row_for(selection, key[name.len()..].to_vec())?,
                None if selection.only_faulty
                    && !self.is_faulty(&selection.name, (&key, &value), selection.entry_bytes_max)? =>
                {
                    None
                }
                None => Some((key[name.len()..].to_vec(), value)),
                Some(index) => {
                    let own: &[u8] = index.key_of_row(&key[name.len()..]).unwrap_or_default();
                    let shared: &[u8] = &key[..key.len() - own.len()];
                    let is_duplicate: bool = last.starts_with(shared) || next.starts_with(shared);
                    (is_duplicate || !selection.only_duplicates)
                        .then(|| self.row_of(index, own))
                        .transpose()?
                }
            };
            bytes += row.as_ref().map_or(0, |(key, value)| key.len() + value.len());
            rows.extend(row);
            (last, searched) = (key, searched + 1);
        }
        let next: Option<Cursor> =
            entries.peek().map(|_| Cursor::new(&prefix, true, last.split_off(name.len())));
        let head: Option<Vec<u8>> =
            if source.identity().1 == Kind::Outbox { self.get_raw(&name)? } else { None };
        let delivered =
            head.and_then(|it| Encoding::decode_row_value::<Head>(&it).ok()).map(|it| it.delivered);
        Ok(Selected { table: table.identity().0, rows: exported(table, rows)?, next, delivered })
    }

    fn due_row_for(
        &self,
        Selection { name, only_faulty, .. }: &Selection,
        key: Vec<u8>,
    ) -> Result<Option<Row>, StoreError> {
        if *only_faulty && self.due_row(name, &key)?.is_none_or(|due| due.failed.is_none()) {
            return Ok(None);
        }
        Ok(self.get_raw(&[&row_key(name, &())[..], &key].concat())?.map(|value| (key, value)))
    }

    fn row_of(&self, index: &dyn AnyIndex, key: &[u8]) -> Result<Row, StoreError> {
        let value: Option<Vec<u8>> = self.get_raw(&[&row_key(index.info().table, &()), key].concat())?;
        let missing =
            || StoreError::new(format!("the function of the index `{}` has changed", index.info().name));
        Ok((key.to_vec(), value.ok_or_else(missing)?))
    }
}

/// Converts the keys to those of an export.
fn exported(table: &dyn AnyTable, rows: Vec<Row>) -> Result<Vec<Row>, StoreError> {
    let shape: Shape = table.types().0;
    let convert = |(stored, value): Row| {
        let mut key: Vec<u8> = Vec::new();
        let row: Option<Row> = shape.export(&mut &*stored, &mut key).map(|()| (key, value));
        row.ok_or_else(|| StoreError::undecodable(table.identity().0, "its key has another type"))
    };
    rows.into_iter().map(convert).collect()
}
