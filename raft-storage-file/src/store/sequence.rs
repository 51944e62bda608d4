//! Ids that never repeat.

use raft_actor::{StateMachineError, internal::offline::Recode};

use super::{
    error::StoreError,
    key::{Key, Shape},
    table::{Declared, Kind, Table},
    transaction::Transaction,
};

/// JSON keeps the numbers below this exact.
const ID_END: u64 = 1 << 53;

/// Gives ascending ids from 1 on, with [`Transaction::next_id`]. They stay below 2⁵³.
///
/// After a restore or a recovery, the ids jump past all those that the lost entries can have used.
///
/// ```
/// # use {raft_actor::*, raft_storage_file::store::{self, *}};
/// store::tables! {
///     const NOTES: Table<u64, String> = Table::new("notes");
///     const IDS: Sequence = Sequence::new("ids");
/// }
///
/// fn add(tables: &mut Transaction, text: String) -> StoreResult<u64> {
///     let id = tables.next_id(IDS)?;
///     tables.insert(NOTES, &id, &text).map(|()| id)
/// }
/// ```
#[derive(Debug)]
pub struct Sequence<K = ()> {
    table: Table<K, u64>,
    key: fn() -> K,
}

impl<K> Copy for Sequence<K> {}

impl<K> Clone for Sequence<K> {
    fn clone(&self) -> Self {
        *self
    }
}

impl Sequence {
    /// Declares a sequence. No table may have had this name.
    pub const fn new(name: &'static str) -> Sequence {
        Sequence { table: Table::new(name), key: || () }
    }
}

impl<K> Sequence<K> {
    /// Continues a counter that keeps its last id in this row of a `Table<K, u64>`. It writes the same row,
    /// so the change needs no new version. The table itself need no longer be listed.
    pub const fn in_row(table: &'static str, key: fn() -> K) -> Sequence<K> {
        Sequence { table: Table::new(table), key }
    }
}

impl Transaction<'_> {
    /// Returns the next id of a sequence.
    pub fn next_id<K: Key>(&mut self, Sequence { table, key }: Sequence<K>) -> Result<u64, StoreError> {
        let key: K = key();
        let id: u64 = self.get(table, &key)?.unwrap_or(0).max(self.catalog()?.floor).saturating_add(1);
        if id >= ID_END {
            return self
                .noted(Err(StoreError::new(format!("the sequence `{}` has no more ids", table.name))));
        }
        self.insert(table, &key, &id).map(|()| id)
    }
}

impl<K: Key> Declared for Sequence<K> {
    fn identity(&self) -> (&'static str, Kind) {
        (self.table.name, Kind::Sequence)
    }

    fn hash_row(&self, key: &[u8], value: &[u8]) -> Result<u64, StateMachineError> {
        self.table.hash_row(key, value)
    }

    fn transcode(&self, value: &[u8]) -> Result<Vec<u8>, StateMachineError> {
        self.table.transcode(value)
    }

    fn types(&self) -> (Shape, Recode) {
        self.table.types()
    }
}
