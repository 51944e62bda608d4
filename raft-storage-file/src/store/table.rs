//! The declarations of tables.

pub(super) mod catalog;
mod fields;

use std::{
    marker::PhantomData,
    panic::{AssertUnwindSafe, catch_unwind},
};

use raft_actor::{
    Digest, Encoding, StateMachineError,
    internal::offline::{Recode, recode_row},
};
use serde::{Serialize, de::DeserializeOwned};

use self::catalog::{CATALOG, DUE_ORDER};
pub(super) use self::sealed::{AnyIndex, Declared, IndexInfo, Kind, Queue};
use super::{
    error::StoreError,
    key::{Encode, Key, Shape, take_table_name},
};

/// An ordered map on disk. Declare it in [`tables!`](super::tables).
///
/// Values use MessagePack, so a release can add a field with a default. While the table has rows, a node
/// refuses a build that renames it, or whose keys have other stored parts, such as `i64` for `u64`.
///
/// ```
/// # use {raft_actor::*, raft_storage_file::store::{self, *}};
/// store::tables! {
///     const NAMES: Table<u64, String> = Table::new("names");
///     /// The key has the tenant and the day.
///     const USAGE: Table<(String, u32), u64> = Table::new("usage").correctable();
/// }
/// ```
///
/// A [`View`](super::View) reads the rows, and a [`Transaction`](super::Transaction) changes them.
#[derive(Debug)]
pub struct Table<K, V> {
    pub(super) name: &'static str,
    until: Option<u32>,
    is_correctable: bool,
    key_names: &'static [&'static str],
    types: PhantomData<fn() -> (K, V)>,
}

impl<K, V> Copy for Table<K, V> {}

impl<K, V> Clone for Table<K, V> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<K, V> Table<K, V> {
    /// Declares a table. Every row stores the name, so keep it short.
    pub const fn new(name: &'static str) -> Table<K, V> {
        Table { name, until: None, is_correctable: false, key_names: &[], types: PhantomData }
    }

    /// Drops the table once this [version](super::Store::VERSION) is in force. From then on, an access fails,
    /// and the store removes the rows in the background. Its name can't be used again.
    ///
    /// Keep the declaration until no node, backup or log archive that you need is older than this version.
    pub const fn until(mut self, version: u32) -> Table<K, V> {
        self.until = Some(version);
        self
    }

    /// Lets operators change, delete and add rows with `raftctl table`. The indexes follow, but a correction
    /// publishes no event, updates no total in another row, and erases no stored output.
    pub const fn correctable(mut self) -> Table<K, V> {
        self.is_correctable = true;
        self
    }

    /// Names the columns of the key in `raftctl sql`, one for each part of a tuple. They are not stored, so
    /// any release can change them. The default is `key`, or `key0`, `key1` and so on.
    pub const fn key_names(mut self, names: &'static [&'static str]) -> Table<K, V> {
        self.key_names = names;
        self
    }
}

/// Declares the tables, indexes, sequences, schedules and queues of a store, and lists them in the constant
/// `TABLES`. [`Store`](crate::store::Store) has an example.
#[doc(hidden)]
#[macro_export]
macro_rules! __store_tables {
    ($($(#[$attribute:meta])* $visibility:vis const $name:ident: $type:ty = $value:expr;)*) => {
        $($(#[$attribute])* $visibility const $name: $type = $value;)*

        pub(crate) const TABLES: &[&dyn $crate::store::AnyTable] = &[$(&$name),*];
    };
}

/// A [`Table`], [`Index`](super::Index), [`Sequence`](super::Sequence), [`Schedule`](super::Schedule),
/// [`FeedTable`](super::FeedTable) or [`OutboxTable`](super::OutboxTable) of any type.
pub trait AnyTable: Declared {}

impl<T: Declared> AnyTable for T {}

mod sealed {
    use std::any::Any;

    use raft_actor::{StateMachineError, internal::offline::Recode};
    use serde::{Serialize, de::DeserializeOwned};

    use super::Shape;

    #[derive(Clone, Copy, PartialEq)]
    pub enum Kind {
        Map,
        Feed,
        Outbox,
        Index,
        Sequence,
        Schedule,
    }

    impl Kind {
        pub fn is_queue(self) -> bool {
            matches!(self, Kind::Feed | Kind::Outbox)
        }
    }

    #[derive(Clone, Copy, Debug)]
    pub struct IndexInfo {
        pub name: &'static str,
        pub table: &'static str,
        pub is_unique: bool,
        pub since: u32,
        pub until: Option<u32>,
    }

    /// An index without its types. No other key here includes the name of a table or an index.
    pub trait AnyIndex {
        fn info(&self) -> &IndexInfo;

        /// Decodes a row for [`AnyIndex::keys_of`], also that of the table's other indexes.
        fn decode(&self, key: &[u8], value: &[u8]) -> Result<Box<dyn Any>, StateMachineError>;

        /// Passes on each key that a row has in this index. These begin with the name of the index.
        fn keys_of(&self, row: &dyn Any, add: &mut dyn FnMut(Vec<u8>)) -> Result<(), StateMachineError>;

        /// Returns the row's own key, with which the key of its entry ends.
        fn key_of_row<'a>(&self, entry: &'a [u8]) -> Option<&'a [u8]>;
    }

    /// A feed or an outbox.
    pub trait Queue: Declared {
        type Event: PartialEq + Serialize + DeserializeOwned;
    }

    pub trait Declared: Sync {
        fn identity(&self) -> (&'static str, Kind);

        /// Returns the version that drops it.
        fn until(&self) -> Option<u32> {
            None
        }

        fn is_correctable(&self) -> bool {
            false
        }

        fn key_names(&self) -> &'static [&'static str] {
            &[]
        }

        /// Returns the fields of the values, if these are structs.
        fn fields(&self) -> Option<&'static [&'static str]> {
            None
        }

        fn as_index(&self) -> Option<&dyn AnyIndex> {
            None
        }

        /// Returns the `DueCall` of a schedule. Its type names a transaction, which depends on this module.
        fn due_call(&self) -> Option<Box<dyn Any>> {
            None
        }

        /// Returns the declared capacity of a queue.
        fn capacity(&self) -> Option<u64> {
            None
        }

        /// Returns whether this is one of several outboxes, whose name begins the keys of its events.
        fn is_named_outbox(&self) -> bool {
            false
        }

        /// Decodes a row, and hashes its value. The bytes of equal values can differ, because of a hash map,
        /// or because another build has written them.
        fn hash_row(&self, key: &[u8], value: &[u8]) -> Result<u64, StateMachineError>;

        /// Converts a stored value to the encoding of outputs and events.
        fn transcode(&self, value: &[u8]) -> Result<Vec<u8>, StateMachineError>;

        /// Returns the types of the keys and the values.
        fn types(&self) -> (Shape, Recode);
    }
}

impl<K: Key, V: PartialEq + Serialize + DeserializeOwned> Declared for Table<K, V> {
    fn identity(&self) -> (&'static str, Kind) {
        (self.name, Kind::Map)
    }

    fn until(&self) -> Option<u32> {
        self.until
    }

    fn is_correctable(&self) -> bool {
        self.is_correctable
    }

    fn key_names(&self) -> &'static [&'static str] {
        self.key_names
    }

    fn fields(&self) -> Option<&'static [&'static str]> {
        fields::fields_of::<V>()
    }

    fn hash_row(&self, key: &[u8], value: &[u8]) -> Result<u64, StateMachineError> {
        Ok(Digest::of(&decode_row::<K, V>(key, value)?.1).compute()?.hash)
    }

    fn transcode(&self, value: &[u8]) -> Result<Vec<u8>, StateMachineError> {
        Ok(Encoding::MessagePack.encode(&Encoding::decode_row_value::<V>(value)?)?.into())
    }

    fn types(&self) -> (Shape, Recode) {
        (K::shape(), recode_row::<V>)
    }
}

/// `key` does not include the name of the table.
pub(super) fn decode_row<K: Key, V: Serialize + DeserializeOwned>(
    mut key: &[u8],
    value: &[u8],
) -> Result<(K, V), StateMachineError> {
    let key = K::take_from(&mut key).filter(|_| key.is_empty()).ok_or("its key has another type")?;
    Ok((key, Encoding::decode_row_value(value)?))
}

/// Sequences can use rows of a table whose other rows are counters by hand.
fn can_share_name(tables: [&dyn AnyTable; 2]) -> bool {
    let is_plain =
        |it: &&dyn AnyTable| it.identity().1 == Kind::Map && it.until().is_none() && !it.is_correctable();
    let is_sequence = |it: &&dyn AnyTable| it.identity().1 == Kind::Sequence;
    tables.iter().any(is_sequence)
        && tables.iter().all(|it| is_sequence(it) || is_plain(it))
        && tables[0].types().0 == tables[1].types().0
}

/// The tables of a store.
#[derive(Clone, Copy)]
pub(super) struct Schema(pub(super) &'static [&'static dyn AnyTable]);

impl Schema {
    /// `version` is that of the build.
    pub(super) fn check(self, version: u32) -> Result<(), String> {
        for (index, table) in self.0.iter().enumerate() {
            let ((name, kind), earlier) = (table.identity(), Schema(&self.0[..index]));
            if earlier.named(name).is_some_and(|other| !can_share_name([other, *table])) {
                return Err(format!("`Store::TABLES` has two tables named `{name}`; rename the new one"));
            }
            self.check_versions(*table, version)?;
            let (names, parts): (usize, usize) =
                (table.key_names().len(), table.types().0.column_names().len());
            if names > 0 && names != parts {
                return Err(format!("the number of `key_names` of `{name}` must be {parts}, as in its key"));
            }
            if kind.is_queue() && !table.is_named_outbox() && earlier.of_kind(kind).is_some() {
                let advice = match kind {
                    Kind::Outbox => "declare the new one of the two with `OutboxTable::named`",
                    _ => "merge the two",
                };
                return Err(format!("`{name}` is a second feed or outbox in `Store::TABLES`; {advice}"));
            }
        }
        Ok(())
    }

    fn check_versions(self, table: &dyn AnyTable, version: u32) -> Result<(), String> {
        let (name, info): (&str, Option<&IndexInfo>) =
            (table.identity().0, table.as_index().map(AnyIndex::info));
        let (since, until): (u32, Option<u32>) = (info.map_or(1, |it| it.since), table.until());
        let last: u32 = until.unwrap_or(since);
        if until.is_some_and(|until| until <= since) {
            return Err(format!("`{name}` is dropped before it begins; pass a higher version to `until`"));
        }
        if last > version {
            return Err(format!("`{name}` changes in version {last}; set `Store::VERSION` to {last}"));
        }
        let Some(IndexInfo { table: rows, .. }) = info else { return Ok(()) };
        match self.named(rows).filter(|it| it.identity().1 == Kind::Map).map(|it| it.until()) {
            None => {
                Err(format!("`Store::TABLES` has the index `{name}`, but not its table `{rows}`; add it"))
            }
            Some(Some(end)) if until.is_none_or(|until| until > end) => {
                Err(format!("the index `{name}` outlasts its table; declare it with `.until({end})`"))
            }
            Some(_) => Ok(()),
        }
    }

    /// This also finds the store's own tables.
    pub(super) fn named(self, name: &str) -> Option<&'static dyn AnyTable> {
        self.0
            .iter()
            .copied()
            .chain([&CATALOG as &dyn AnyTable, &DUE_ORDER])
            .find(|table| table.identity().0 == name)
    }

    pub(super) fn indexes(self) -> impl Iterator<Item = &'static dyn AnyIndex> {
        self.0.iter().filter_map(|table| table.as_index())
    }

    /// A sequence can share its name with a table.
    pub(super) fn is_sequence(self, name: &str) -> bool {
        self.0.iter().any(|table| table.identity() == (name, Kind::Sequence))
    }

    pub(super) fn schedules(self) -> impl Iterator<Item = &'static str> {
        self.0.iter().map(|table| table.identity()).filter(|(_, kind)| *kind == Kind::Schedule).map(|it| it.0)
    }

    /// Returns the name and the declared capacity of each queue.
    pub(super) fn queues(self) -> impl Iterator<Item = (&'static str, u64)> {
        self.0.iter().filter_map(|table| table.capacity().map(|capacity| (table.identity().0, capacity)))
    }

    /// Returns the feed, or the outbox from `OutboxTable::new`.
    pub(super) fn of_kind(self, kind: Kind) -> Option<&'static dyn AnyTable> {
        self.0.iter().copied().find(|table| table.identity().1 == kind && !table.is_named_outbox())
    }

    pub(super) fn outboxes(self) -> impl Iterator<Item = &'static dyn AnyTable> {
        self.0.iter().copied().filter(|table| table.identity().1 == Kind::Outbox)
    }

    /// Returns an error if this build can't decode a row.
    pub(super) fn check_row(self, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        self.guarded_hash(key, value).map(drop)
    }

    /// Returns whether two values for a listed table are equal. Their bytes can differ, unless they are
    /// undecodable.
    pub(super) fn are_equal(self, key: &[u8], first: Option<&[u8]>, second: Option<&[u8]>) -> bool {
        let hash = |value: Option<&[u8]>| self.guarded_hash(key, value?).ok();
        first == second || hash(first).is_some_and(|it| Some(it) == hash(second))
    }

    /// The application's decoder can also panic.
    pub(super) fn guarded_hash(self, key: &[u8], value: &[u8]) -> Result<u64, StoreError> {
        let hash = catch_unwind(AssertUnwindSafe(|| self.hash_row(key, value)));
        let name = || String::take_from(&mut &*key).unwrap_or_default();
        hash.unwrap_or_else(|_| Err(StoreError::undecodable(&name(), "its type has panicked")))
    }

    /// Decodes a row of any table, and hashes its value. Returns 0 for a table that this build does not have.
    pub(super) fn hash_row(self, mut key: &[u8], value: &[u8]) -> Result<u64, StoreError> {
        let name = take_table_name(&mut key).ok_or_else(|| StoreError::new("a row names no table".into()))?;
        let hash = self.named(&name).map_or(Ok(0), |table| table.hash_row(key, value));
        hash.map_err(|cause| StoreError::undecodable(&name, cause))
    }
}
