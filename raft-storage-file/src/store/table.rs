//! The declarations of tables.

use std::{
    marker::PhantomData,
    panic::{AssertUnwindSafe, catch_unwind},
};

use raft_actor::{
    Digest, Encoding, StateMachineError,
    internal::offline::{Recode, recode_row},
};
use serde::{Serialize, de::DeserializeOwned};

pub(super) use self::sealed::{Declared, Kind, Queue};
use super::{
    error::StoreError,
    key::{Encode, Key, Shape},
};

/// An ordered map on disk. Declare it as a constant, and list it in [`Store::TABLES`](super::Store::TABLES).
///
/// Values use MessagePack, so a release can add a field with a default. The name must never change. While the
/// table has rows, a node refuses a build whose keys have other stored parts, such as `i64` for `u64`.
#[derive(Debug)]
pub struct Table<K, V> {
    pub(super) name: &'static str,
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
        Table { name, types: PhantomData }
    }
}

/// A [`Table`], [`FeedTable`](super::FeedTable) or [`OutboxTable`](super::OutboxTable) of any type.
pub trait AnyTable: Declared {}

impl<T: Declared> AnyTable for T {}

mod sealed {
    use raft_actor::{StateMachineError, internal::offline::Recode};
    use serde::{Serialize, de::DeserializeOwned};

    use super::Shape;

    #[derive(Clone, Copy, PartialEq)]
    pub enum Kind {
        Map,
        Feed,
        Outbox,
    }

    /// A feed or an outbox.
    pub trait Queue: Declared {
        type Event: PartialEq + Serialize + DeserializeOwned;
    }

    pub trait Declared: Sync {
        fn identity(&self) -> (&'static str, Kind);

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

/// The tables of a store.
#[derive(Clone, Copy)]
pub(super) struct Schema(pub(super) &'static [&'static dyn AnyTable]);

impl Schema {
    pub(super) fn check(self) -> Result<(), String> {
        for (index, table) in self.0.iter().enumerate() {
            let ((name, kind), earlier) = (table.identity(), Schema(&self.0[..index]));
            if earlier.named(name).is_some() {
                return Err(format!("`Store::TABLES` has two tables named `{name}`; rename the new one"));
            }
            if kind != Kind::Map && !table.is_named_outbox() && earlier.of_kind(kind).is_some() {
                let advice = match kind {
                    Kind::Outbox => "declare the new one of the two with `OutboxTable::named`",
                    _ => "merge the two",
                };
                return Err(format!("`{name}` is a second feed or outbox in `Store::TABLES`; {advice}"));
            }
        }
        Ok(())
    }

    pub(super) fn named(self, name: &str) -> Option<&'static dyn AnyTable> {
        self.0.iter().copied().find(|table| table.identity().0 == name)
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

    /// Returns an error if this build can't decode a row. The application's decoder can also panic.
    pub(super) fn check_row(self, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        let checked = catch_unwind(AssertUnwindSafe(|| self.hash_row(key, value).map(drop)));
        let name = || String::take_from(&mut &*key).unwrap_or_default();
        checked.unwrap_or_else(|_| Err(StoreError::undecodable(&name(), "its type has panicked")))
    }

    /// Decodes a row of any table, and hashes its value. Returns 0 for a table that this build does not have.
    pub(super) fn hash_row(self, mut key: &[u8], value: &[u8]) -> Result<u64, StoreError> {
        let name =
            String::take_from(&mut key).ok_or_else(|| StoreError::new("a row names no table".into()))?;
        let hash = self.named(&name).map_or(Ok(0), |table| table.hash_row(key, value));
        hash.map_err(|cause| StoreError::undecodable(&name, cause))
    }
}
