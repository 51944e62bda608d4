//! Reads and changes the rows of typed tables.

use std::{
    borrow::Borrow,
    fmt,
    ops::{Bound, Deref, RangeBounds},
    sync::{Arc, OnceLock},
};

use raft_actor::{
    Encoding, LogIndex,
    internal::{add_changed_row, check_unchanged},
};
use redb::{ReadOnlyTable, ReadableTable, WriteTransaction};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    capacities::Capacities,
    cursor::{Cursor, bounds},
    database::{Database, lease::Lease},
    error::{Cause, StoreError},
    health::Health,
    key::{Key, Prefix, after, row_key},
    misfits::Misfits,
    overlay::{Merged, Overlay},
    size::{Change, Size},
    table::{
        Schema, Table,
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
    /// The version in the membership. It counts until the catalog has one.
    pub(super) members_version: u32,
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
    /// Writes go to the overlay, and never to the table.
    Run(redb::Table<'a, Raw, Raw>, Box<Overlay>),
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

    /// Returns the [version](super::Store::VERSION) that has begun. All its indexes are ready.
    pub fn version(&self) -> Result<u32, StoreError> {
        Ok(Some(self.catalog()?.version).filter(|stored| *stored > 0).unwrap_or(self.members_version))
    }

    /// Returns whether this transaction applies commands from before the switch. Their rules never change.
    pub(super) fn is_plain(&self) -> bool {
        matches!(self.source, Source::Write(_))
    }

    /// Returns whether a read or a run has this view. No misfit stops a plain entry or the store's own reads.
    pub(super) fn serves_requests(&self) -> bool {
        !matches!(self.source, Source::Write(_) | Source::Read(_))
    }

    pub(super) fn misfits(&self) -> &Misfits {
        &self.health.misfits
    }

    fn new(source: Source<'a>, database: &Database, schema: Schema) -> View<'a> {
        View {
            source,
            health: database.health.clone(),
            schema,
            capacities: database.capacities(),
            members_version: database.members_version(),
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
            Source::Run(rows, overlay) => Ok(Cursor::Merged(Merged::new(rows, overlay, start, end))),
            Source::Current(database) => Ok(Cursor::paged(&**database, start, end)),
            Source::Leased(lease) => Ok(Cursor::paged(&**lease, start, end)),
        })?;
        Ok(RawScan { cursor: Some(cursor), health: &self.health, error: &self.error })
    }

    pub(super) fn get_raw(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.noted(match &self.source {
            Source::Read(rows) => self.health.guard(|| verified_value(rows, key)),
            Source::Write(rows) => self.health.guard(|| verified_value(rows, key)),
            Source::Run(rows, overlay) => match overlay.get(key) {
                Some(changed) => Ok(changed.map(<[u8]>::to_vec)),
                None => self.health.guard(|| verified_value(rows, key)),
            },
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
                Some(_) => return self.refuse_misfit(name),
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
    /// In a run, the size that the rows of the entry may have, and that of the whole entry.
    limit: (usize, usize),
    /// Unix time in milliseconds. `None` where every node runs the application's code.
    pub(super) date: Option<u64>,
    /// While a plain entry calls `fire`, the value of each row before each change.
    undo: Option<Vec<OldRow>>,
}

/// A key, and its value if it had one.
type OldRow = (Vec<u8>, Option<Vec<u8>>);

/// Who writes a row.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Author {
    Application,
    /// May replace an undecodable row, and mend the table of a unique index that is rebuilt.
    Operator,
}

impl<'a> Transaction<'a> {
    /// Adds a row. Otherwise, it works like [`Transaction::insert`].
    ///
    /// # Errors
    ///
    /// Also [refuses](StoreError::is_duplicate) a key that exists.
    pub fn create<K: Key + Borrow<Q>, V: PartialEq + Serialize + DeserializeOwned, Q: Key + ?Sized>(
        &mut self,
        table: Table<K, V>,
        key: &Q,
        value: &V,
    ) -> Result<(), StoreError> {
        if self.get_raw(&self.key_in(table.name, key)?)?.is_some() {
            let message = format!("the table `{}` already has a row with this key", table.name);
            return Err(StoreError::of(Cause::Duplicate { index: None }, message));
        }
        self.insert(table, key, value)
    }

    /// Adds a row, or replaces the one with this key.
    ///
    /// # Errors
    ///
    /// [Refuses](StoreError::is_duplicate) the row if another one has the same key in a
    /// [unique](super::Index::unique) index. While an index fills itself, this sees only the rows that it
    /// has.
    ///
    /// Fails unless the encoded value decodes to an equal one. Wrap a cache in
    /// [`Transient`](raft_actor::Transient).
    pub fn insert<K: Key + Borrow<Q>, V: PartialEq + Serialize + DeserializeOwned, Q: Key + ?Sized>(
        &mut self,
        table: Table<K, V>,
        key: &Q,
        value: &V,
    ) -> Result<(), StoreError> {
        let failed =
            |cause| StoreError::new(format!("cannot encode a value for the table `{}`: {cause}", table.name));
        let encoded = self.noted(Encoding::encode_row_value(value).map_err(failed))?;
        let refused = |cause: &dyn fmt::Display| {
            StoreError::new(format!("cannot read back a new value of the table `{}`: {cause}", table.name))
        };
        // An unreadable row would break every snapshot, and possibly every start.
        let read = Encoding::decode_row_value::<V>(&encoded);
        let read =
            self.noted(read.map_err(|it| refused(&format_args!("{it}; correct its serde attributes"))))?;
        if self.compares_rows {
            self.noted(check_unchanged(value, &read).map_err(|cause| refused(&cause)))?;
        }
        self.set_row(Author::Application, table.name, &self.key_in(table.name, key)?, Some(encoded)).map(drop)
    }

    /// Removes a key, and returns whether it was there.
    pub fn remove<K: Key + Borrow<Q>, V, Q: Key + ?Sized>(
        &mut self,
        table: Table<K, V>,
        key: &Q,
    ) -> Result<bool, StoreError> {
        self.set_row(Author::Application, table.name, &self.key_in(table.name, key)?, None)
    }

    pub(super) fn new(
        write: &'a WriteTransaction,
        database: &Database,
        schema: Schema,
    ) -> Result<Transaction<'a>, StoreError> {
        let rows = database.health.guard(|| Ok(write.open_table(ROWS)?))?;
        Ok(Transaction::on(View::new(Source::Write(rows), database, schema)))
    }

    pub(super) fn in_run(
        write: &'a WriteTransaction,
        database: &Database,
        schema: Schema,
        overlay: Overlay,
    ) -> Result<Transaction<'a>, StoreError> {
        let rows = database.health.guard(|| Ok(write.open_table(ROWS)?))?;
        Ok(Transaction::on(View::new(Source::Run(rows, Box::new(overlay)), database, schema)))
    }

    fn on(view: View<'a>) -> Transaction<'a> {
        Transaction {
            view,
            change: Change::default(),
            compares_rows: true,
            started_version: 0,
            limit: (0, 0),
            date: None,
            undo: None,
        }
    }

    pub(super) fn overlay(&mut self) -> &mut Overlay {
        let Source::Run(_, overlay) = &mut self.view.source else {
            unreachable!("only a run has an overlay")
        };
        overlay
    }

    /// Begins an entry of a run, whose rows may have `room` bytes.
    pub(super) fn begin_entry(&mut self, index: LogIndex, room: usize, entry_bytes_max: usize) {
        self.overlay().begin(index);
        (self.limit, self.started_version) = ((room, entry_bytes_max), 0);
    }

    /// Forgets the error of one command. Fails if the database has failed.
    pub(super) fn clear_error(&mut self) -> Result<(), StoreError> {
        self.view.error.take();
        self.view.health.check()
    }

    /// Writes to the table itself, which no run may do.
    pub(super) fn with_stored_rows<T>(
        &mut self,
        write: impl FnOnce(&mut redb::Table<'a, Raw, Raw>, &mut Change) -> Result<T, redb::Error>,
    ) -> Result<T, StoreError> {
        let Source::Write(rows) = &mut self.view.source else {
            unreachable!("`new` opens the rows for writing")
        };
        let written = self.view.health.guard(|| write(rows, &mut self.change));
        self.noted(written)
    }

    /// Calls `fire` in a plain entry. If that asks for the date, it is undone, and waits for the switch.
    pub(super) fn fire_plain(
        &mut self,
        fire: impl FnOnce(&mut Self) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let capacities: Arc<Capacities> = self.capacities.clone();
        self.undo = Some(Vec::new());
        let (result, undo) = (fire(self), self.undo.take().unwrap_or_default());
        if !self.view.error.get().is_some_and(|it| matches!(it.cause, Cause::NoDate)) {
            return result;
        }
        self.clear_error()?;
        (self.view.capacities, self.view.catalog) = (capacities, OnceLock::new());
        undo.into_iter().rev().try_for_each(|(key, value)| self.set_derived(&key, value).map(drop))
    }

    /// Called before each entry. Returns whether the capacities have changed.
    pub(super) fn enter_version(&mut self, version: u32) -> bool {
        let changed = self.capacities.in_version(version, self.schema);
        changed.map(|changed| self.view.capacities = Arc::new(changed)).is_some()
    }

    /// Writes or removes a row without its entries in indexes, and returns whether it was there. A run
    /// looks that up only for a removal.
    pub(super) fn set(&mut self, key: &[u8], value: Option<Vec<u8>>) -> Result<bool, StoreError> {
        self.store(key, value, true)
    }

    /// Does the same for a change that is no part of a command's recorded result.
    pub(super) fn set_derived(&mut self, key: &[u8], value: Option<Vec<u8>>) -> Result<bool, StoreError> {
        self.store(key, value, false)
    }

    /// Adds rows for as long as their keys ascend within one gap between stored keys, and returns their
    /// number. This is several times as fast as [`Transaction::set_derived`]. In a run, it adds none.
    pub(super) fn append<'r>(
        &mut self,
        new: impl IntoIterator<Item = (&'r [u8], &'r [u8])>,
    ) -> Result<usize, StoreError> {
        let (mut new, mut count) = (new.into_iter().peekable(), 0);
        let Some(&(first, _)) = new.peek().filter(|_| self.is_plain()) else { return Ok(0) };
        self.with_stored_rows(|rows, change| {
            let mut gap = rows.lower_bound_mut(Bound::Included(first))?;
            for (key, value) in new {
                match gap.insert_before(key, &*with_checksum(key, value.to_vec())) {
                    Err(redb::CursorError::UnorderedKey) => break,
                    inserted => inserted?,
                }
                change.add(Size::default(), Size::of_row(key, value.len()));
                count += 1;
            }
            Ok(gap.close().map(|()| count)?)
        })
    }

    fn store(&mut self, key: &[u8], value: Option<Vec<u8>>, is_result: bool) -> Result<bool, StoreError> {
        if !self.is_plain() {
            return self.store_in_overlay(key, value);
        }
        if self.undo.is_some() {
            let previous: Option<Vec<u8>> = self.get_raw(key)?;
            self.undo.get_or_insert_default().push((key.to_vec(), previous));
        }
        let stored = value.map(|value| with_checksum(key, value));
        self.with_stored_rows(|rows, change| {
            let previous = match &stored {
                Some(stored) => rows.insert(key, &**stored)?,
                None => rows.remove(key)?,
            };
            let previous: Option<&[u8]> = previous.as_ref().map(|it| it.value());
            if is_result {
                add_changed_row(key, previous, stored.as_deref());
            }
            let size = |stored: Option<&[u8]>| Size::of_stored(key, stored.map(<[u8]>::len));
            change.add(size(previous), size(stored.as_deref()));
            Ok(previous.is_some())
        })
    }

    fn store_in_overlay(&mut self, key: &[u8], value: Option<Vec<u8>>) -> Result<bool, StoreError> {
        // A command that ignores its errors must not fill the memory.
        self.confirm(Ok(()))?;
        let (is_removal, (room, entry_bytes_max)) = (value.is_none(), self.limit);
        if is_removal && self.get_raw(key)?.is_none() {
            return Ok(false);
        }
        if self.overlay().set(key, value) <= room {
            return Ok(is_removal);
        }
        let message = format!(
            "its changes exceed the {entry_bytes_max} bytes of an entry, which is four times \
             `command_bytes_max`; split the work, or raise that setting"
        );
        self.noted(Err(StoreError::of(Cause::TooLarge, message)))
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
