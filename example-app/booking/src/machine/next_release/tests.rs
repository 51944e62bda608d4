//! Upgrades a store that has data, and compares the new index with the rows.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use raft_actor_testkit::{
    Chance, FaultKind, Faults, Operation, Release, Workload, seeds,
    simulation::{Call, Outcome},
};
use raft_service::{
    ClusterTime, ErrorKind, StateMachine,
    store::{self, Standalone, View},
};

use super::{FILLS, IndexedRooms, arrivals};
use crate::machine::{
    BOOKINGS, Command, Rooms,
    tests::{cancel, hold, pay},
};

#[derive(Debug, PartialEq)]
enum Index {
    Absent,
    Filling,
    Full(Vec<u64>),
}

/// Panics unless a read of the index is refused, or agrees with the rows.
fn checked_index(tables: &View) -> Index {
    match arrivals(tables, 0, usize::MAX) {
        Ok(ids) => {
            let bookings = tables.range(BOOKINGS, ..).unwrap().map(|row| row.unwrap().1.booking);
            let mut paid: Vec<_> = bookings.filter(|booking| booking.paid).collect();
            paid.sort_by_key(|booking| (booking.from, booking.id));
            assert_eq!(ids, Vec::from_iter(paid.iter().map(|it| it.id)), "the index differs from the rows");
            Index::Full(ids)
        }
        Err(error) => {
            assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
            tables.get(FILLS, "by_start").unwrap().map_or(Index::Absent, |_| Index::Filling)
        }
    }
}

#[test]
fn the_index_gets_the_changes_on_both_sides_of_the_cursor() {
    let mut old = Standalone::<Rooms>::new();
    let holds = (1..=8).map(|id| hold("ada", id, id + 1));
    for command in holds.chain([1, 2, 5, 6, 7].map(|id| pay("ada", id))) {
        old.apply_at(ClusterTime(0), command).unwrap().unwrap();
    }
    let (mut snapshot, mut store) = (Vec::new(), Standalone::<IndexedRooms>::new());
    old.snapshot().unwrap()(&mut snapshot).unwrap();
    store.restore(&mut snapshot.as_slice()).unwrap();
    assert_eq!(checked_index(&store.view()), Index::Absent);

    // The first command also indexes the rows 9 and 8, and the deadline then the rows 7 and 6.
    store.apply_at(ClusterTime(0), hold("ada", 0, 1)).unwrap().unwrap();
    for command in [pay("ada", 9), pay("ada", 8), cancel("ada", 7), pay("ada", 3), cancel("ada", 2)] {
        store.apply_at(ClusterTime(50), command).unwrap().unwrap();
        assert_eq!(checked_index(&store.view()), Index::Filling);
    }
    // The fill continues without commands. The unpaid hold expires after it.
    for _ in 0..10 {
        if let Some(due) = store.next_deadline() {
            store.advance_to(due).unwrap();
        }
    }
    assert_eq!(checked_index(&store.view()), Index::Full(vec![9, 1, 3, 5, 6, 8]));
    assert_eq!(store.next_deadline(), None);
    assert!(store.view().get(BOOKINGS, &4).unwrap().is_none());
}

struct Upgrade {
    /// The runs with a payment and a cancellation during the fill, and a read after it.
    complete_runs: Arc<AtomicU64>,
}

impl Workload for Upgrade {
    type Machine = Release<Standalone<Rooms>, Standalone<IndexedRooms>>;
    type Query = ();
    type Answer = Index;

    fn previous_machine(&self) -> Option<Self::Machine> {
        Some(Release::Previous(Standalone::new()))
    }

    fn machine(&self) -> Self::Machine {
        Release::Current(Standalone::new())
    }

    fn next(&self, _: u64, number: u64, chance: &mut Chance) -> Operation<Command, ()> {
        let (id, from) = (1 + chance.below(60), chance.below(100_000));
        // Each client begins with holds, so that the previous release has rows.
        match if number < 15 { 0 } else { chance.below(8) } {
            0 => Operation::Write(hold("ada", from, from + 1)),
            1..=3 => Operation::Write(pay("ada", id)),
            4 | 5 => Operation::Write(cancel("ada", id)),
            _ => Operation::Read(()),
        }
    }

    fn read(store: &Self::Machine, _: &()) -> Index {
        match store {
            Release::Previous(_) => Index::Absent,
            Release::Current(store) => checked_index(&store.view()),
        }
    }

    fn check(&self, calls: &[Call<Self>]) -> Result<(), String> {
        let is_filling = |call: &Call<Self>| matches!(call.outcome, Outcome::Read(Index::Filling));
        let (first, last) = (calls.iter().position(is_filling), calls.iter().rposition(is_filling));
        let during_fill = &calls[first.unwrap_or(0)..last.unwrap_or(0)];
        let has_changed = |is_wanted: fn(&Command) -> bool| {
            during_fill.iter().any(|call| match (&call.operation, &call.outcome) {
                (Operation::Write(command), Outcome::Written(Ok(it))) => it.paid && is_wanted(command),
                _ => false,
            })
        };
        let is_complete = has_changed(|command| matches!(command, Command::Pay { .. }))
            && has_changed(|command| matches!(command, Command::Cancel { .. }))
            && calls.iter().any(|call| matches!(call.outcome, Outcome::Read(Index::Full(_))));
        self.complete_runs.fetch_add(is_complete.into(), Ordering::Relaxed);
        Ok(())
    }
}

#[test]
fn the_index_fills_during_a_rolling_upgrade() {
    let complete_runs = Arc::new(AtomicU64::new(0));
    let faults = Faults::none().with(FaultKind::Upgrade, 9).with(FaultKind::Crash, 1);
    let faults = faults.every(Duration::from_millis(500));
    let simulation = store::simulation(Upgrade { complete_runs: complete_runs.clone() }).sizes([3]);
    let simulation = simulation.faults(faults).pause(Duration::from_millis(40));
    let simulation = simulation.duration(Duration::from_secs(12));
    // The upgrade can end too late for a complete fill, so further seeds run until one has it.
    let is_covered = (1..=seeds(2) + 20).any(|seed| {
        simulation.check([seed]);
        seed >= seeds(2) && complete_runs.load(Ordering::Relaxed) > 0
    });
    assert!(is_covered, "no run has completed the fill under writes");
}
