//! The application of the mixed simulation, as a store.

use std::{cell::Cell, sync::Arc};

use bytes::Bytes;
use raft_actor_testkit::simulation::{Report, mixed};
use raft_service::{
    ClusterTime, Position,
    store::{
        AnyTable, Index, OutboxTable, Store, StoreMachine, StoreQueries, StoreResult, Table, Transaction,
        View,
    },
};
use raft_storage_file::simulation::SimulatedStorage;

const COUNTS: Table<u8, i64> = Table::new("counts");
/// These rows make the tree larger than the cache.
const RECENT: Table<(u8, i64), String> = Table::new("recent");
const BY_COUNT: Index<(u8, i64), String, (u8, i64)> =
    RECENT.partial_index("by_count", |key, _| (key.1 > 0).then_some(*key));
const STEADY: OutboxTable<(u8, i64)> = OutboxTable::named("steady", 100_000);
const FLAKY: OutboxTable<(u8, i64)> = OutboxTable::named("flaky", 100_000);

thread_local! {
    /// Counts the calls of `apply` on all nodes. It is in the rows, so a second call gives other rows.
    static CALLS: Cell<u64> = const { Cell::new(0) };
}

struct Counters<const HAS_OUTBOXES: bool>;

impl<const HAS_OUTBOXES: bool> Store for Counters<HAS_OUTBOXES> {
    type Command = (u8, Bytes);
    type Output = i64;
    const TABLES: &[&dyn AnyTable] =
        if HAS_OUTBOXES { &[&COUNTS, &RECENT, &BY_COUNT, &STEADY, &FLAKY] } else { &[&COUNTS, &RECENT] };
    const CACHE_BYTES: usize = 32 << 10;

    fn apply(tables: &mut Transaction, at: Position, (key, padding): (u8, Bytes)) -> StoreResult<i64> {
        let count = tables.get(COUNTS, &key)?.unwrap_or(0) + 1;
        tables.insert(COUNTS, &key, &count)?;
        CALLS.set(CALLS.get() + 1);
        tables.insert(RECENT, &(key, count), &format!("{:300}", CALLS.get()))?;
        tables.remove(RECENT, &(key, count - 20))?;
        for outbox in [STEADY, FLAKY].into_iter().filter(|_| mixed::has_events(&padding)) {
            tables.enqueue(outbox, at, &(key, count))?.expect("the outbox has room");
        }
        mixed::panic_on_poison(&padding);
        if mixed::work_for(&padding) {
            tables.insert(RECENT, &(key, -count), &"x".repeat(padding.len()))?;
        }
        Ok(count)
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

impl<const HAS_OUTBOXES: bool> StoreQueries for Counters<HAS_OUTBOXES> {
    type Query = u8;
    type Answer = i64;

    fn answer(tables: &View, _: ClusterTime, key: u8) -> StoreResult<i64> {
        if HAS_OUTBOXES && let Ok(scan) = tables.index(BY_COUNT)? {
            return Ok(scan.prefix(&key).rev().first()?.map_or(0, |((_, count), _)| count));
        }
        // Ignores errors on purpose.
        Ok(tables.get(COUNTS, &key).ok().flatten().unwrap_or(0))
    }
}

pub(crate) fn run(seed: u64) -> Result<(Report, mixed::Pairs), String> {
    CALLS.set(0);
    let run = match seed >= mixed::FIRST_SEED_WITH_KEYS {
        true => mixed::run_with_store::<StoreMachine<Counters<true>>>,
        false => mixed::run_with_store::<StoreMachine<Counters<false>>>,
    };
    run(seed, |seed| Arc::new(SimulatedStorage::new(seed)))
}
