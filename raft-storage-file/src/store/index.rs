//! The declarations of indexes.

use std::any::Any;

use raft_actor::{
    StateMachineError,
    internal::offline::{Recode, recode_row},
};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    key::{Key, Shape, row_key},
    table::{AnyIndex, Declared, IndexInfo, Kind, Table, decode_row},
};

/// Orders the rows of a [`Table<K, V>`] by another key, `I`. The store keeps it up to date, and
/// [`View::index`](super::View::index) reads it. Rows with the same `I` have the order of `K`.
///
/// ```
/// # use raft_storage_file as raft_service;
/// use raft_service::store::{self, Index, StoreResult, Table, View};
///
/// #[derive(PartialEq, serde::Serialize, serde::Deserialize)]
/// struct User {
///     email: String,
///     team: Option<u64>,
/// }
///
/// store::tables! {
///     const USERS: Table<u64, User> = Table::new("users");
///     const BY_EMAIL: Index<u64, User, String> =
///         USERS.index("by_email", |_, user| user.email.clone()).unique();
///     const BY_TEAM: Index<u64, User, u64> = USERS.partial_index("by_team", |_, user| user.team);
/// }
///
/// fn members(tables: &View, team: u64) -> StoreResult<Vec<(u64, User)>> {
///     // The second `?` passes on `NotReady`.
///     Ok(tables.index(BY_TEAM)??.prefix(&team).page(None, 100)?.rows)
/// }
/// ```
///
/// The function must depend only on the row, and must never change for a row that exists. To change it,
/// declare an index with a new name, and drop the old one with [`Index::until`]. A node whose function gives
/// other keys than the stored ones does not use the index.
#[derive(Debug)]
pub struct Index<K, V, I> {
    pub(super) info: IndexInfo,
    pub(super) table: Table<K, V>,
    key: KeyOf<K, V, I>,
}

#[derive(Debug)]
enum KeyOf<K, V, I> {
    Each(fn(&K, &V) -> I),
    Some(fn(&K, &V) -> Option<I>),
    Several(fn(&K, &V) -> Vec<I>),
}

impl<K, V, I> Copy for Index<K, V, I> {}

impl<K, V, I> Clone for Index<K, V, I> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<K, V, I> Copy for KeyOf<K, V, I> {}

impl<K, V, I> Clone for KeyOf<K, V, I> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<K, V> Table<K, V> {
    /// Declares an [`Index`] of all rows. No table may have had this name.
    pub const fn index<I>(self, name: &'static str, key: fn(&K, &V) -> I) -> Index<K, V, I> {
        self.index_with(name, KeyOf::Each(key))
    }

    /// Declares an [`Index`] of the rows for which `key` returns `Some`.
    pub const fn partial_index<I>(self, name: &'static str, key: fn(&K, &V) -> Option<I>) -> Index<K, V, I> {
        self.index_with(name, KeyOf::Some(key))
    }

    /// Declares an [`Index`] in which a row has any number of keys, such as its words or tags. A scan returns
    /// the row once for each distinct key.
    ///
    /// ```
    /// # use raft_storage_file as raft_service;
    /// use raft_service::store::{self, Index, Table};
    ///
    /// store::tables! {
    ///     const NOTES: Table<u64, String> = Table::new("notes");
    ///     const BY_WORD: Index<u64, String, String> =
    ///         NOTES.multi_index("by_word", |_, text| text.split(' ').map(str::to_lowercase).collect());
    /// }
    /// ```
    pub const fn multi_index<I>(self, name: &'static str, keys: fn(&K, &V) -> Vec<I>) -> Index<K, V, I> {
        self.index_with(name, KeyOf::Several(keys))
    }

    const fn index_with<I>(self, name: &'static str, key: KeyOf<K, V, I>) -> Index<K, V, I> {
        let info = IndexInfo { name, table: self.name, is_unique: false, since: 1, until: None };
        Index { info, table: self, key }
    }
}

impl<K, V, I> Index<K, V, I> {
    /// Lets no two rows have the same key: the store [refuses](super::StoreError::is_duplicate) the write. A
    /// new index delays its version while older rows have duplicates.
    pub const fn unique(mut self) -> Self {
        self.info.is_unique = true;
        self
    }

    /// Adds the index to a service that has already run. This [version](super::Store::VERSION)
    /// begins once the index has filled itself. Keep this call in later releases.
    pub const fn since(mut self, version: u32) -> Self {
        self.info.since = version;
        self
    }

    /// Drops the index once this version is in force. See [`Table::until`].
    pub const fn until(mut self, version: u32) -> Self {
        self.info.until = Some(version);
        self
    }
}

impl<K, V, I> AnyIndex for Index<K, V, I>
where
    K: Key + 'static,
    V: Serialize + DeserializeOwned + 'static,
    I: Key,
{
    fn info(&self) -> &IndexInfo {
        &self.info
    }

    fn decode(&self, key: &[u8], value: &[u8]) -> Result<Box<dyn Any>, StateMachineError> {
        Ok(Box::new(decode_row::<K, V>(key, value)?))
    }

    fn keys_of(&self, row: &dyn Any, add: &mut dyn FnMut(Vec<u8>)) -> Result<(), StateMachineError> {
        let (key, value): &(K, V) = row.downcast_ref().ok_or("its indexes declare different types")?;
        let mut add = |key: I| add(row_key(self.info.name, &key));
        match self.key {
            KeyOf::Each(key_of) => add(key_of(key, value)),
            KeyOf::Some(key_of) => key_of(key, value).into_iter().for_each(add),
            KeyOf::Several(keys_of) => keys_of(key, value).into_iter().for_each(add),
        }
        Ok(())
    }

    fn key_of_row<'a>(&self, entry: &'a [u8]) -> Option<&'a [u8]> {
        after_key::<I>(entry)
    }
}

/// Returns what follows a key of the type `I`.
pub(super) fn after_key<I: Key>(mut bytes: &[u8]) -> Option<&[u8]> {
    I::take_from(&mut bytes).map(|_| bytes)
}

impl<K, V, I> Declared for Index<K, V, I>
where
    K: Key + 'static,
    V: Serialize + DeserializeOwned + 'static,
    I: Key,
{
    fn identity(&self) -> (&'static str, Kind) {
        (self.info.name, Kind::Index)
    }

    fn until(&self) -> Option<u32> {
        self.info.until
    }

    fn as_index(&self) -> Option<&dyn AnyIndex> {
        Some(self)
    }

    fn hash_row(&self, key: &[u8], _: &[u8]) -> Result<u64, StateMachineError> {
        Ok(after_key::<(I, K)>(key)
            .filter(|rest| rest.is_empty())
            .map(|_| 0)
            .ok_or("its key has another type")?)
    }

    fn transcode(&self, _: &[u8]) -> Result<Vec<u8>, StateMachineError> {
        Err("the entries of an index have no values".into())
    }

    fn types(&self) -> (Shape, Recode) {
        (Shape::Tuple(vec![I::shape(), K::shape()]), recode_row::<()>)
    }
}
