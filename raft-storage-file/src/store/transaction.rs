//! Reads and changes the rows of typed tables.

use std::{
    borrow::Borrow,
    fmt,
    ops::{Bound, Deref, RangeBounds},
    sync::{Arc, OnceLock},
};

use raft_actor::{
    Encoding,
    internal::{add_changed_row, check_unchanged},
};
use redb::{ReadOnlyTable, ReadableTable, WriteTransaction};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    capacities::Capacities,
    cursor::{Cursor, bounds},
    database::{Database, lease::Lease},
    error::StoreError,
    health::Health,
    index::Duplicate,
    key::{Key, Prefix, after, row_key},
    size::{Change, Size},
    table::{
        IndexInfo, Schema, Table,
        catalog::{CATALOG, Catalog},
        decode_row,
    },
};
use crate::store_format::{ROWS, Raw, Row, verified_value, with_checksum};

/// Reads the tables at one position in the log.
///
/// ```
/// # use {raft_actor::*, raft_storage_file::store::{self, *}};
/// # store::tables! { const STOCK: Table<String, u64> = Table::new("stock"); }
/// fn stock_of(tables: &View, item: &str) -> StoreResult<u64> {
///     Ok(tables.get(STOCK, item)?.unwrap_or(0))
/// }
/// ```
///
/// For several rows, use a [`Scan`](super::Scan).
pub struct View<'a> {
    source: Source<'a>,
    health: Arc<Health>,
    pub(super) schema: Schema,
    pub(super) capacities: Arc<Capacities>,
    /// Read on demand.
    pub(super) catalog: OnceLock<Arc<Catalog>>,
    /// The first error that the application has received.
    error: OnceLock<StoreError>,
}

enum Source<'a> {
    Read(ReadOnlyTable<Raw, Raw>),
    Current(Arc<Database>),
    Leased(Arc<Lease>),
    Write(redb::Table<'a, Raw, Raw>),
}

impl<'a> View<'a> {
    /// Returns the value of a key.
    pub fn get<K: Key + Borrow<Q>, V: Serialize + DeserializeOwned, Q: Key + ?Sized>(
        &self,
        table: Table<K, V>,
        key: &Q,
    ) -> Result<Option<V>, StoreError> {
        let value = self.get_raw(&self.key_in(table.name, key)?)?;
        let decoded = value.map(|value| Encoding::decode_row_value(&value)).transpose();
        self.noted(decoded.map_err(|cause| StoreError::undecodable(table.name, cause)))
    }

    /// Returns the rows in a range of keys, in ascending order. `..` selects the whole table.
    pub fn range<K: Key, V>(
        &self,
        table: Table<K, V>,
        range: impl RangeBounds<K>,
    ) -> Result<Rows<'_, K, V>, StoreError> {
        let all = self.key_in(table.name, &())?;
        let start = match range.start_bound() {
            Bound::Included(key) => row_key(table.name, key),
            Bound::Excluded(key) => after(row_key(table.name, key)),
            Bound::Unbounded => all.clone(),
        };
        let end = match range.end_bound() {
            Bound::Included(key) => after(row_key(table.name, key)),
            Bound::Excluded(key) => row_key(table.name, key),
            Bound::Unbounded => after(all),
        };
        Ok(Rows::new(table, self.raw_scan(&start, Some(&end))?))
    }

    /// Returns the rows whose key is a pair that begins with `first`, in ascending order.
    pub fn with_prefix<A: Key + Borrow<Q>, B: Key, V, Q: Key + ?Sized>(
        &self,
        table: Table<(A, B), V>,
        first: &Q,
    ) -> Result<Rows<'_, (A, B), V>, StoreError> {
        let start = self.key_in(table.name, first)?;
        Ok(Rows::new(table, self.raw_scan(&start, Some(&after(start.clone())))?))
    }

    /// Returns the rows whose key is a tuple that begins with `prefix`, in ascending order. The prefix is the
    /// first part, or the first two parts of a triple. [`View::scan`] can select more.
    pub fn starting_with<K: Key, V, P: Prefix<K> + ?Sized>(
        &self,
        table: Table<K, V>,
        prefix: &P,
    ) -> Result<Rows<'_, K, V>, StoreError> {
        let start = self.key_in(table.name, prefix)?;
        Ok(Rows::new(table, self.raw_scan(&start, Some(&after(start.clone())))?))
    }

    fn new(source: Source<'a>, database: &Database, schema: Schema) -> View<'a> {
        View {
            source,
            health: database.health.clone(),
            schema,
            capacities: database.capacities(),
            catalog: OnceLock::new(),
            error: OnceLock::new(),
        }
    }

    /// Returns a view that later batches do not change.
    pub(super) fn frozen(database: &Database, schema: Schema) -> Result<View<'a>, StoreError> {
        Ok(View::new(Source::Read(database.read(ROWS)?), database, schema))
    }

    /// Returns a view without the batches of the pending transaction.
    pub(super) fn committed(database: &Database, schema: Schema) -> Result<View<'a>, StoreError> {
        Ok(View::new(Source::Read(database.read_committed()?), database, schema))
    }

    /// Returns a view that is valid until the next batch.
    pub(super) fn current(database: &Arc<Database>, schema: Schema) -> View<'a> {
        View::new(Source::Current(database.clone()), database, schema)
    }

    /// Returns a view of the same state as this one.
    pub(super) fn leased(&self, lease: Arc<Lease>, database: &Database) -> View<'static> {
        View { catalog: self.catalog.clone(), ..View::new(Source::Leased(lease), database, self.schema) }
    }

    /// Replaces a result of the application with any error that the application has ignored.
    pub(super) fn confirm<T>(&self, result: Result<T, StoreError>) -> Result<T, StoreError> {
        self.error.get().map_or(result, |error| Err(error.clone()))
    }

    pub(super) fn raw_scan(&self, start: &[u8], end: Option<&[u8]>) -> Result<RawScan<'_>, StoreError> {
        let end = end.map(|end| end.max(start));
        let cursor = self.noted(match &self.source {
            Source::Read(rows) => self.health.guard(|| Ok(Cursor::Open(rows.range(bounds(start, end))?))),
            Source::Write(rows) => self.health.guard(|| Ok(Cursor::Open(rows.range(bounds(start, end))?))),
            Source::Current(database) => Ok(Cursor::paged(&**database, start, end)),
            Source::Leased(lease) => Ok(Cursor::paged(&**lease, start, end)),
        })?;
        Ok(RawScan { cursor: Some(cursor), health: &self.health, error: &self.error })
    }

    pub(super) fn get_raw(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.noted(match &self.source {
            Source::Read(rows) => self.health.guard(|| verified_value(rows, key)),
            Source::Write(rows) => self.health.guard(|| verified_value(rows, key)),
            Source::Current(database) => database.get(key),
            Source::Leased(lease) => lease.get(key),
        })
    }

    pub(super) fn catalog(&self) -> Result<&Catalog, StoreError> {
        if let Some(catalog) = self.catalog.get() {
            return Ok(catalog);
        }
        let stored: Option<Catalog> = self.get(CATALOG, &())?;
        Ok(self.catalog.get_or_init(|| Arc::new(stored.unwrap_or_default())))
    }

    /// Fails unless the application may use the rows with this name.
    pub(super) fn check_table(&self, name: &str) -> Result<(), StoreError> {
        let problem: &str =
            match self.schema.named(name).filter(|it| it.as_index().is_none()).map(|it| it.until()) {
                None => "is unknown; add it to `Store::TABLES`",
                Some(until @ Some(_)) if self.catalog()?.has_dropped(name, until) => {
                    "was dropped; do not use it"
                }
                Some(_) => return Ok(()),
            };
        self.noted(Err(StoreError::new(format!("the table `{name}` {problem}"))))
    }

    fn key_in<K: Key + ?Sized>(&self, table: &str, key: &K) -> Result<Vec<u8>, StoreError> {
        self.check_table(table).map(|()| row_key(table, key))
    }

    pub(super) fn noted<T>(&self, result: Result<T, StoreError>) -> Result<T, StoreError> {
        result.inspect_err(|error| drop(self.error.set(error.clone())))
    }
}

/// Changes the tables. It is also a [`View`] that includes these changes.
///
/// ```
/// # use {raft_actor::*, raft_storage_file::store::{self, *}};
/// # store::tables! { const STOCK: Table<String, u64> = Table::new("stock"); }
/// # struct SoldOut;
/// fn sell(tables: &mut Transaction, item: &str) -> StoreResult<Result<(), SoldOut>> {
///     // An error in the output rolls nothing back, so the check comes before the write.
///     let Some(left) = tables.get(STOCK, item)?.and_then(|count| count.checked_sub(1)) else {
///         return Ok(Err(SoldOut));
///     };
///     tables.insert(STOCK, item, &left).map(Ok)
/// }
/// ```
#[derive(Debug)]
pub struct Transaction<'a> {
    pub(super) view: View<'a>,
    pub(super) change: Change,
    /// Whether `insert` refuses a value that would change. Never set for a command that may be acknowledged.
    pub(super) compares_rows: bool,
    /// The version whose new indexes and drops have all begun, or 0.
    pub(super) started_version: u32,
}

impl<'a> Transaction<'a> {
    /// Sets the value of a key. Fails unless the encoded value decodes to an equal one. Wrap a cache in
    /// [`Transient`](raft_actor::Transient).
    ///
    /// It always fails for a table with a [unique](super::Index::unique) index.
    pub fn insert<K: Key + Borrow<Q>, V: PartialEq + Serialize + DeserializeOwned, Q: Key + ?Sized>(
        &mut self,
        table: Table<K, V>,
        key: &Q,
        value: &V,
    ) -> Result<(), StoreError> {
        let is_unique = |it: &IndexInfo| it.table == table.name && it.is_unique && it.until.is_none();
        if !self.schema.indexes().any(|index| is_unique(index.info()))
            && self.try_insert(table, key, value)?.is_ok()
        {
            return Ok(());
        }
        let message = format!("the table `{}` has a unique index; call `try_insert`", table.name);
        self.noted(Err(StoreError::new(message)))
    }

    /// Does the same as [`Transaction::insert`], unless another row has the same key in a unique index. A row
    /// that keeps its key always passes. While an index fills itself, this sees only the rows that it has.
    pub fn try_insert<K: Key + Borrow<Q>, V: PartialEq + Serialize + DeserializeOwned, Q: Key + ?Sized>(
        &mut self,
        table: Table<K, V>,
        key: &Q,
        value: &V,
    ) -> Result<Result<(), Duplicate>, StoreError> {
        let failed =
            |cause| StoreError::new(format!("cannot encode a value for the table `{}`: {cause}", table.name));
        let encoded = self.noted(Encoding::encode_row_value(value).map_err(failed))?;
        let refused = |cause: &dyn fmt::Display| {
            StoreError::new(format!("cannot read back a new value of the table `{}`: {cause}", table.name))
        };
        // An unreadable row would break every snapshot, and possibly every start. So every node decodes it:
        // the leader may have crashed before it applied the entry.
        let read = Encoding::decode_row_value::<V>(&encoded);
        let read =
            self.noted(read.map_err(|it| refused(&format_args!("{it}; correct its serde attributes"))))?;
        if self.compares_rows {
            self.noted(check_unchanged(value, &read).map_err(|cause| refused(&cause)))?;
        }
        Ok(self.set_row(table.name, &self.key_in(table.name, key)?, Some(encoded))?.map(drop))
    }

    /// Removes a key, and returns whether it was there.
    pub fn remove<K: Key + Borrow<Q>, V, Q: Key + ?Sized>(
        &mut self,
        table: Table<K, V>,
        key: &Q,
    ) -> Result<bool, StoreError> {
        Ok(self.set_row(table.name, &self.key_in(table.name, key)?, None)? == Ok(true))
    }

    pub(super) fn new(
        write: &'a WriteTransaction,
        database: &Database,
        schema: Schema,
    ) -> Result<Transaction<'a>, StoreError> {
        let rows = database.health.guard(|| Ok(write.open_table(ROWS)?))?;
        Ok(Transaction {
            view: View::new(Source::Write(rows), database, schema),
            change: Change::default(),
            compares_rows: true,
            started_version: 0,
        })
    }

    /// Called before each entry. Returns whether the capacities have changed.
    pub(super) fn enter_version(&mut self, version: u32) -> bool {
        let changed = self.capacities.in_version(version, self.schema);
        changed.map(|changed| self.view.capacities = Arc::new(changed)).is_some()
    }

    /// Writes or removes a row without its entries in indexes, and returns whether it was there.
    pub(super) fn set(&mut self, key: &[u8], value: Option<Vec<u8>>) -> Result<bool, StoreError> {
        self.store(key, value, true)
    }

    /// Does the same for a change that is no part of a command's recorded result.
    pub(super) fn set_derived(&mut self, key: &[u8], value: Option<Vec<u8>>) -> Result<bool, StoreError> {
        self.store(key, value, false)
    }

    /// Adds rows for as long as their keys ascend within one gap between stored keys, and returns their
    /// number. This is several times as fast as [`Transaction::set_derived`].
    pub(super) fn append<'r>(
        &mut self,
        new: impl IntoIterator<Item = (&'r [u8], &'r [u8])>,
    ) -> Result<usize, StoreError> {
        let Source::Write(rows) = &mut self.view.source else {
            unreachable!("`new` opens the rows for writing")
        };
        let (mut new, mut count) = (new.into_iter().peekable(), 0);
        let Some(&(first, _)) = new.peek() else { return Ok(0) };
        let appended = self.view.health.guard(|| {
            let mut gap = rows.lower_bound_mut(Bound::Included(first))?;
            for (key, value) in new {
                match gap.insert_before(key, &*with_checksum(key, value.to_vec())) {
                    Err(redb::CursorError::UnorderedKey) => break,
                    inserted => inserted?,
                }
                self.change.add(Size::default(), Size::of_row(key, value.len()));
                count += 1;
            }
            Ok(gap.close()?)
        });
        self.noted(appended).map(|()| count)
    }

    fn store(&mut self, key: &[u8], value: Option<Vec<u8>>, is_result: bool) -> Result<bool, StoreError> {
        let Source::Write(rows) = &mut self.view.source else {
            unreachable!("`new` opens the rows for writing")
        };
        let stored = value.map(|value| with_checksum(key, value));
        let previous = self.view.health.guard(|| {
            let previous = match &stored {
                Some(stored) => rows.insert(key, &**stored)?,
                None => rows.remove(key)?,
            };
            if is_result {
                add_changed_row(key, previous.as_ref().map(|it| it.value()), stored.as_deref());
            }
            Ok(previous.map(|it| it.value().len()))
        });
        let previous = self.noted(previous)?;
        let size = |stored: Option<usize>| {
            stored.map(|it| Size::of_row(key, it.saturating_sub(4))).unwrap_or_default()
        };
        self.change.add(size(previous), size(stored.map(|it| it.len())));
        Ok(previous.is_some())
    }
}

impl<'a> Deref for Transaction<'a> {
    type Target = View<'a>;

    fn deref(&self) -> &View<'a> {
        &self.view
    }
}

/// Rows as bytes.
pub(super) struct RawScan<'a> {
    /// `None` after an error, so that a loop that ignores errors ends.
    cursor: Option<Cursor<'a>>,
    health: &'a Health,
    error: &'a OnceLock<StoreError>,
}

impl RawScan<'_> {
    fn step(&mut self, is_forward: bool) -> Option<Result<Row, StoreError>> {
        self.cursor.as_mut()?.step(self.health, is_forward).map_err(|error| self.end(error)).transpose()
    }

    fn end(&mut self, error: StoreError) -> StoreError {
        self.cursor = None;
        self.error.get_or_init(|| error.clone());
        error
    }
}

impl Iterator for RawScan<'_> {
    type Item = Result<Row, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step(true)
    }
}

impl DoubleEndedIterator for RawScan<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.step(false)
    }
}

/// Reads keys and values on demand, from either end of a range. It ends after an error.
pub struct Rows<'a, K, V> {
    table: Table<K, V>,
    name_bytes: usize,
    scan: RawScan<'a>,
}

impl<'a, K: Key, V> Rows<'a, K, V> {
    fn new(table: Table<K, V>, scan: RawScan<'a>) -> Rows<'a, K, V> {
        Rows { name_bytes: row_key(table.name, &()).len(), table, scan }
    }

    fn step(&mut self, is_forward: bool) -> Option<Result<(K, V), StoreError>>
    where
        V: Serialize + DeserializeOwned,
    {
        Some(self.scan.step(is_forward)?.and_then(|(key, value)| {
            let row = decode_row(&key[self.name_bytes..], &value);
            row.map_err(|cause| self.scan.end(StoreError::undecodable(self.table.name, cause)))
        }))
    }
}

impl<K: Key, V: Serialize + DeserializeOwned> Iterator for Rows<'_, K, V> {
    type Item = Result<(K, V), StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step(true)
    }
}

impl<K: Key, V: Serialize + DeserializeOwned> DoubleEndedIterator for Rows<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.step(false)
    }
}

impl fmt::Debug for View<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("View")
    }
}
