//! An application whose state is a hash of all its commands, in memory and in the store.

use std::{cell::RefCell, collections::BTreeMap};

use raft_actor::{Position, Queries, Sharded, StateMachine};
use raft_storage_file::store::{AnyTable, Store, StoreResult, Table, Transaction, View};
use serde::{Deserialize, Serialize};

/// For each index, the command and the state after it.
pub(super) type Applied = BTreeMap<u64, (u64, u64)>;

thread_local! {
    /// What the nodes of the present cluster have applied, or a replay.
    pub(super) static APPLIED: RefCell<Applied> = RefCell::default();
    /// For each hash that a leader has computed: the index, the command and the hash before it.
    static RUNS: RefCell<BTreeMap<u64, (u64, u64, u64)>> = RefCell::default();
}

fn next_hash(before: u64, at: Position, id: u64) -> u64 {
    (before.rotate_left(7) ^ id ^ at.id.index.0.rotate_left(32)).wrapping_mul(0x517c_c1b7_2722_0a95)
}

fn note(index: u64, id: u64, after: u64) {
    let earlier = APPLIED.with_borrow_mut(|all| all.insert(index, (id, after)));
    assert!(earlier.is_none_or(|it| it == (id, after)), "the replicas differ at {index}");
}

/// Notes the commands that have led from one hash of a store to another.
pub(super) fn note_rows(before: u64, mut after: u64) {
    while after != before {
        let run = RUNS.with_borrow(|all| all.get(&after).copied());
        let (index, id, previous) = run.expect("the rows continue the state");
        note(index, id, after);
        after = previous;
    }
}

/// Each value of `BUILD` gives another build.
#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Ledger<const BUILD: u8>(u64);

impl<const BUILD: u8> StateMachine for Ledger<BUILD> {
    type Command = u64;
    type Output = u64;

    fn apply(&mut self, at: Position, id: u64) -> u64 {
        self.0 = next_hash(self.0, at, id);
        note(at.id.index.0, id, self.0);
        self.0
    }
}

const HASH: Table<u8, u64> = Table::new("hash");

pub(super) fn hash_in(tables: &View<'_>) -> StoreResult<u64> {
    Ok(tables.get(HASH, &0)?.unwrap_or(0))
}

impl<const BUILD: u8> Store for Ledger<BUILD> {
    type Command = u64;
    type Output = u64;
    const TABLES: &[&dyn AnyTable] = &[&HASH];

    fn apply(tables: &mut Transaction<'_>, at: Position, id: u64) -> StoreResult<u64> {
        let before = hash_in(tables)?;
        let hash = next_hash(before, at, id);
        RUNS.with_borrow_mut(|all| all.insert(hash, (at.id.index.0, id, before)));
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
