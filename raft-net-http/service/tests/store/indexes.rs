//! An index that fills, and another one that is dropped, in a simulated rolling upgrade.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use raft_actor_testkit::{
    Release, seeds,
    simulation::{Chance, FaultKind, Faults, Operation, Workload},
    stored::OwnDatabase,
};
use raft_service::{
    Position,
    raft_actor::internal::TableState,
    store::{self, AnyTable, Index, Sequence, Standalone, Store, StoreResult, Table, Transaction, View},
};

const VALUES: Table<u64, u64> = Table::new("values");
const IDS: Sequence = Sequence::new("ids");
const ODD: Index<u64, u64, u64> = VALUES.partial_index("odd", |_, value| (value % 2 == 1).then_some(*value));
const UNIQUE: Index<u64, u64, u64> = VALUES.index("unique", |_, value| *value).unique().since(2);

/// How many reads have compared the old index before the fill, the old index during it, and the new index.
static READS: [AtomicU64; 3] = [const { AtomicU64::new(0) }; 3];

struct Build<const VERSION: u32>;

impl<const VERSION: u32> Store for Build<VERSION> {
    /// Removes a row, and gives the next one this value. The first command adds 3,000 rows.
    type Command = u64;
    type Output = bool;
    const TABLES: &[&dyn AnyTable] =
        if VERSION == 1 { &[&VALUES, &IDS, &ODD] } else { &[&VALUES, &IDS, &ODD.until(2), &UNIQUE] };
    const VERSION: u32 = VERSION;

    fn apply(tables: &mut Transaction, at: Position, number: u64) -> StoreResult<bool> {
        let id: u64 = tables.next_id(IDS)?;
        for key in 0..if id == 1 { 3000 } else { 0 } {
            tables.create(VALUES, &key, &key)?;
        }
        tables.remove(VALUES, &number)?;
        // An earlier duplicate would delay the version.
        let value: u64 = if at.version >= 2 { number * 7 % 3000 } else { 3000 + id };
        Ok(tables.insert(VALUES, &(number + 1), &value).is_ok())
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

/// Compares an index with the table, and returns whether it is ready.
fn compare(tables: &View, index: Index<u64, u64, u64>, selects: fn(&u64) -> bool) -> bool {
    let Ok(scan) = tables.index(index).unwrap() else { return false };
    let values = tables.scan(VALUES).rows().unwrap().map(|row| row.unwrap().1);
    let mut expected = Vec::from_iter(values.filter(selects));
    expected.sort();
    assert_eq!(Vec::from_iter(scan.keys().unwrap().map(Result::unwrap)), expected);
    true
}

struct Upgrade;

impl Workload for Upgrade {
    type Machine = Release<Standalone<Build<1>>, Standalone<Build<2>>>;
    type Query = ();
    type Answer = bool;

    fn previous_machine(&self) -> Option<Self::Machine> {
        Some(Release::Previous(Standalone::new()))
    }

    fn machine(&self) -> Self::Machine {
        Release::Current(Standalone::new())
    }

    fn next(&self, _: u64, _: u64, chance: &mut Chance) -> Operation<u64, ()> {
        if chance.once_in(8) { Operation::Read(()) } else { Operation::Write(chance.below(3000)) }
    }

    fn read(store: &Self::Machine, (): &()) -> bool {
        let (tables, monitor) = match store {
            Release::Previous(store) => (store.view(), OwnDatabase::monitor(store)),
            Release::Current(store) => (store.view(), OwnDatabase::monitor(store)),
        };
        let is_new: bool = tables.version().unwrap() >= 2;
        let is_old: bool = compare(&tables, ODD, |value| value % 2 == 1);
        assert!(is_old != is_new || tables.scan(VALUES).first().unwrap().is_none());
        assert!(!is_new || compare(&tables, UNIQUE, |_| true), "the version has begun before its index");
        let is_filling: bool =
            monitor.unwrap().tables().iter().any(|it| matches!(it.state, TableState::Filling { .. }));
        let phase: usize = if is_new { 2 } else { usize::from(is_filling) };
        READS[phase].fetch_add(1, Ordering::Relaxed);
        is_new
    }
}

#[test]
fn replicas_fill_and_drop_indexes_alike_through_a_rolling_upgrade_with_crashes() {
    let faults =
        Faults::none().with(FaultKind::Upgrade, 6).with(FaultKind::Crash, 2).with(FaultKind::LostDatabase, 1);
    let simulation = store::simulation(Upgrade).sizes([3]).faults(faults.every(Duration::from_millis(500)));
    simulation.pause(Duration::from_millis(100)).duration(Duration::from_secs(12)).check(1..=seeds(3));
    assert!(READS.iter().all(|count| count.load(Ordering::Relaxed) > 0), "{READS:?}");
}
