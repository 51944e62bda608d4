//! An application whose state is a hash of all its commands, in memory and in the store.

use std::{cell::RefCell, collections::BTreeMap};

use raft_actor::{Position, Queries, Sharded, StateMachine};
use raft_storage_file::store::{AnyTable, Store, StoreResult, Table, Transaction};
use serde::{Deserialize, Serialize};

/// For each index, the command and the state after it.
pub(super) type Applied = BTreeMap<u64, (u64, u64)>;

thread_local! {
    /// What the nodes of the present cluster have applied, or a replay.
    pub(super) static APPLIED: RefCell<Applied> = RefCell::default();
}

fn apply(before: u64, at: Position, id: u64) -> u64 {
    let after = (before.rotate_left(7) ^ id).wrapping_mul(0x517c_c1b7_2722_0a95);
    let earlier = APPLIED.with_borrow_mut(|all| all.insert(at.id.index.0, (id, after)));
    assert!(earlier.is_none_or(|it| it == (id, after)), "the replicas differ at {}", at.id);
    after
}

/// Each value of `BUILD` gives another build.
#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Ledger<const BUILD: u8>(u64);

impl<const BUILD: u8> StateMachine for Ledger<BUILD> {
    type Command = u64;
    type Output = u64;

    fn apply(&mut self, at: Position, id: u64) -> u64 {
        self.0 = apply(self.0, at, id);
        self.0
    }
}

const HASH: Table<u8, u64> = Table::new("hash");

impl<const BUILD: u8> Store for Ledger<BUILD> {
    type Command = u64;
    type Output = u64;
    const TABLES: &[&dyn AnyTable] = &[&HASH];

    fn apply(tables: &mut Transaction<'_>, at: Position, id: u64) -> StoreResult<u64> {
        let hash = apply(tables.get(HASH, &0)?.unwrap_or(0), at, id);
        tables.insert(HASH, &0, &hash).map(|()| hash)
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

impl Queries for Ledger<0> {
    type Query = ();
    type Answer = u64;

    fn answer(&self, (): ()) -> u64 {
        self.0
    }
}

impl Sharded for Ledger<0> {
    fn command_key(id: &u64) -> Option<impl AsRef<[u8]>> {
        Some(id.to_le_bytes())
    }

    fn query_key((): &()) -> Option<impl AsRef<[u8]>> {
        Some("")
    }
}
