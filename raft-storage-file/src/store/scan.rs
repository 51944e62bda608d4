//! Reads a part of a table or an index, as a whole or in pages.

use std::{
    borrow::Borrow,
    fmt,
    marker::PhantomData,
    ops::{Bound, RangeBounds},
};

use serde::{Serialize, de::DeserializeOwned};

use super::{
    error::{NotReady, StoreError},
    index::{Index, after_key},
    key::{Encode, Key, after, row_key},
    page::{Cursor, Page},
    table::{Table, decode_row},
    transaction::View,
};
use crate::store_format::Row;

/// Selects rows of a [`Table<K, V>`], in the order of the key `O`: that of the table or of an [`Index`]. `R`
/// has the parts of that key that the scan has not fixed yet.
///
/// ```
/// # use raft_storage_file as raft_service;
/// use raft_service::store::{self, Cursor, Page, StoreResult, Table, View};
///
/// /// The tenant, the day and the id.
/// type EventKey = (String, u32, u64);
/// store::tables! { const EVENTS: Table<EventKey, u64> = Table::new("events"); }
///
/// fn week(tables: &View, tenant: &str, after: Option<Cursor>) -> StoreResult<Page<EventKey, u64>> {
///     tables.scan(EVENTS).prefix(tenant).range(1..=7).rev().page(after, 100)
/// }
/// ```
#[must_use = "a scan reads nothing until you call `rows`, `keys` or `page`"]
pub struct Scan<'a, K, V, O, R> {
    view: &'a View<'a>,
    table: Table<K, V>,
    /// `None` if the scan reads the table itself.
    index: Option<&'static str>,
    /// The name and the fixed parts.
    prefix: Vec<u8>,
    /// The first key and the end, if they are narrower than the prefix.
    bounds: (Option<Vec<u8>>, Option<Vec<u8>>),
    is_forward: bool,
    keys: PhantomData<fn() -> (O, R)>,
}

impl View<'_> {
    /// Begins a scan of all rows of a table.
    pub fn scan<K, V>(&self, table: Table<K, V>) -> Scan<'_, K, V, K, K> {
        Scan::new(self, table, None)
    }

    /// Begins a scan of all rows in an index. It may not be ready before its version has begun. Pass that on
    /// with `??`, and never treat it as an empty index.
    #[allow(clippy::type_complexity, reason = "an alias would hide the two errors from the reader")]
    pub fn index<K, V, I>(
        &self,
        index: Index<K, V, I>,
    ) -> Result<Result<Scan<'_, K, V, I, I>, NotReady>, StoreError> {
        let name: &'static str = index.info.name;
        if self.schema.named(name).and_then(|it| it.as_index()).is_none() {
            return self.noted(Err(StoreError::new(format!(
                "the index `{name}` is unknown; add it to `Store::TABLES`"
            ))));
        }
        self.refuse_misfit(name).and_then(|()| self.refuse_rebuilt(&index.info))?;
        let catalog = self.catalog()?;
        let is_ready: bool = match catalog.indexes.get(name) {
            Some(head) => head.is_ready(),
            // A new cluster begins its indexes only with its first entry.
            None => catalog.version == 0 && !self.is_plain() && !self.has_rows(index.table.name)?,
        };
        Ok(is_ready.then(|| Scan::new(self, index.table, Some(name))).ok_or(NotReady { index: name }))
    }
}

impl<'a, K, V, O, R> Scan<'a, K, V, O, R> {
    fn new(view: &'a View<'a>, table: Table<K, V>, index: Option<&'static str>) -> Self {
        let prefix: Vec<u8> = row_key(index.unwrap_or(table.name), &());
        Scan { view, table, index, prefix, bounds: (None, None), is_forward: true, keys: PhantomData }
    }

    fn cast<Rest>(self) -> Scan<'a, K, V, O, Rest> {
        let Scan { view, table, index, prefix, bounds, is_forward, .. } = self;
        Scan { view, table, index, prefix, bounds, is_forward, keys: PhantomData }
    }

    /// Keeps the rows whose next part of the key equals `part`. So `acme` does not select `acme2`. Call it
    /// again for the part after that.
    pub fn prefix<Q: Key + ?Sized>(mut self, part: &Q) -> Scan<'a, K, V, O, R::Rest>
    where
        R: Key<First: Borrow<Q>>,
    {
        part.append_to(&mut self.prefix);
        self.cast()
    }

    /// Keeps the rows whose next part of the key is in this range.
    pub fn range(mut self, range: impl RangeBounds<R::First>) -> Scan<'a, K, V, O, ()>
    where
        R: Key<First: Key>,
    {
        let first = |part: &R::First| {
            let mut bytes: Vec<u8> = self.prefix.clone();
            part.append_to(&mut bytes);
            bytes
        };
        let start: Option<Vec<u8>> = match range.start_bound() {
            Bound::Included(part) => Some(first(part)),
            Bound::Excluded(part) => Some(after(first(part))),
            Bound::Unbounded => None,
        };
        let end: Option<Vec<u8>> = match range.end_bound() {
            Bound::Included(part) => Some(after(first(part))),
            Bound::Excluded(part) => Some(first(part)),
            Bound::Unbounded => None,
        };
        self.bounds = (start, end);
        self.cast()
    }

    /// Reverses the order.
    pub fn rev(self) -> Self {
        Scan { is_forward: !self.is_forward, ..self }
    }

    /// Returns the selected rows or entries that follow the position of a cursor.
    fn raw(
        &self,
        position: Option<&[u8]>,
    ) -> Result<impl Iterator<Item = Result<Row, StoreError>> + use<'a, K, V, O, R>, StoreError> {
        self.view.check_table(self.table.name)?;
        let mut start: Vec<u8> = self.bounds.0.clone().unwrap_or_else(|| self.prefix.clone());
        let mut end: Vec<u8> = self.bounds.1.clone().unwrap_or_else(|| after(self.prefix.clone()));
        // A cursor comes from a client, so it can only narrow the bounds.
        match position.filter(|it| !it.is_empty()).map(|it| [&self.prefix[..], it].concat()) {
            Some(last) if self.is_forward => start = start.max([&last[..], &[0]].concat()),
            Some(last) => end = end.min(last),
            None => {}
        }
        let (mut rows, is_forward) = (self.view.raw_scan(&start, Some(&end))?, self.is_forward);
        Ok(std::iter::from_fn(move || if is_forward { rows.next() } else { rows.next_back() }))
    }

    fn decoder(&self) -> Decoder<'a, K, V, O> {
        let (&Scan { view, table, index, .. }, row) = (self, row_key(self.table.name, &()));
        Decoder { view, table, index, name_bytes: (self.name_bytes(), row.len()), row, order: PhantomData }
    }

    fn name_bytes(&self) -> usize {
        row_key(self.index.unwrap_or(self.table.name), &()).len()
    }

    /// Returns the keys in whose order the scan runs. For an index, this is faster than [`Scan::rows`].
    pub fn keys(self) -> Result<impl Iterator<Item = Result<O, StoreError>>, StoreError>
    where
        O: Key,
    {
        let (name_bytes, name): (usize, &str) = (self.name_bytes(), self.index.unwrap_or(self.table.name));
        Ok(self.raw(None)?.map(move |row| {
            let key: Option<O> = O::take_from(&mut &row?.0[name_bytes..]);
            self.view.noted(key.ok_or_else(|| StoreError::undecodable(name, "its key has another type")))
        }))
    }
}

impl<K: Key, V: Serialize + DeserializeOwned, O: Key, R> Scan<'_, K, V, O, R> {
    /// Returns the key and the value of each row, on demand.
    pub fn rows(self) -> Result<impl Iterator<Item = Result<(K, V), StoreError>>, StoreError> {
        let mut decoder: Decoder<'_, K, V, O> = self.decoder();
        Ok(self.raw(None)?.map(move |row| decoder.decode(&row?)))
    }

    /// Returns the first row.
    pub fn first(self) -> Result<Option<(K, V)>, StoreError> {
        self.rows()?.next().transpose()
    }

    /// Returns the next `limit` rows after the cursor of an earlier page, but at least one if there is one.
    /// No cursor reaches a row outside the prefix and the range.
    ///
    /// # Errors
    ///
    /// [Refuses](StoreError::is_malformed_cursor) a cursor of another table, index, prefix or direction.
    pub fn page(self, cursor: Option<Cursor>, limit: usize) -> Result<Page<K, V>, StoreError> {
        // Entries from before the switch must get the results of release 0.2.0.
        let is_plain: bool = self.view.is_plain();
        let position: Option<&[u8]> = match &cursor {
            Some(cursor) if is_plain => Some(&cursor.position),
            Some(cursor) => Some(cursor.position_in(&self.prefix, self.is_forward)?),
            None => None,
        };
        let (mut raw, mut decoder) = (self.raw(position)?, self.decoder());
        let (mut rows, mut last): (Vec<(K, V)>, Vec<u8>) = Default::default();
        for row in raw.by_ref().take(limit.max(1)) {
            let row: Row = row?;
            rows.push(decoder.decode(&row)?);
            last = row.0;
        }
        let has_more: bool = rows.len() >= limit.max(1) && raw.next().transpose()?.is_some();
        let next = has_more.then(|| match last.split_off(self.prefix.len()) {
            position if is_plain => Cursor { position, check: None },
            position => Cursor::new(&self.prefix, self.is_forward, position),
        });
        Ok(Page { rows, next })
    }
}

/// Turns the rows or the entries of a scan into keys and values.
struct Decoder<'a, K, V, O> {
    view: &'a View<'a>,
    table: Table<K, V>,
    index: Option<&'static str>,
    /// The lengths of the name in the keys of the scan, and in those of the table.
    name_bytes: (usize, usize),
    /// The key of the last row that an entry has led to.
    row: Vec<u8>,
    order: PhantomData<fn() -> O>,
}

impl<K: Key, V: Serialize + DeserializeOwned, O: Key> Decoder<'_, K, V, O> {
    fn decode(&mut self, (key, value): &Row) -> Result<(K, V), StoreError> {
        let decoded = match (self.index, &key[self.name_bytes.0..]) {
            (None, key) => decode_row(key, value),
            (Some(index), entry) => {
                let key: &[u8] = after_key::<O>(entry).unwrap_or_default();
                self.row.truncate(self.name_bytes.1);
                self.row.extend_from_slice(key);
                match self.view.get_raw(&self.row)? {
                    Some(value) => decode_row(key, &value),
                    None => Err(format!("the function of the index `{index}` has changed").into()),
                }
            }
        };
        self.view.noted(decoded.map_err(|cause| StoreError::undecodable(self.table.name, cause)))
    }
}

impl<K, V, O, R> fmt::Debug for Scan<'_, K, V, O, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Scan({})", self.index.unwrap_or(self.table.name))
    }
}
