//! What the runs of a leader do to the catalog, the indexes and the queues.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use raft_actor::{
    ClusterTime, LogId, LogIndex, Position, StateMachine, Term,
    internal::execution::{ChangedRows, RunSetup, Work},
};

use super::{BY_MAIL, BY_TEAM, Build, PEOPLE, Path, Person, at, compare_all, filled, person};
use crate::store::{
    AnyTable, FeedTable, Index, Standalone, Store, StoreResult, Table, Transaction, View, run::Running,
};

pub(super) const ENTRY_BYTES_MAX: usize = 20_000;

/// Calls `work` in one run, whose rows the store never writes.
pub(super) fn in_run<S: Store>(store: &mut Standalone<S>, mut work: impl FnMut(&mut Running<'_, '_>)) {
    let setup =
        RunSetup { is_fresh: true, entry_bytes_max: ENTRY_BYTES_MAX, date: 0, progress: Arc::default() };
    let ran = store.machine.in_run(&setup, &mut |running| {
        work(running);
        Ok(())
    });
    ran.unwrap();
}

#[test]
fn a_version_begins_once_its_indexes_are_ready_and_drops_nothing_before() {
    let (mut store, mut model) = filled::<0>();
    model.insert(449, person(448));
    store.apply(at(1, 0), (449, Some(person(448))));
    store.fire(at(3, 0));
    assert_eq!(
        (store.view().version().unwrap(), compare_all(&store.view(), &model)),
        (1, [true, false, false])
    );
    Path::Rows.take_steps(&mut store, 3);
    assert_eq!(
        (store.view().version().unwrap(), compare_all(&store.view(), &model)),
        (1, [true, false, true])
    );

    model.remove(&449);
    store.apply(at(3, 1000), (449, None));
    store.fire(at(3, 1000));
    assert_eq!(
        (store.view().version().unwrap(), compare_all(&store.view(), &model)),
        (3, [false, true, true])
    );
}

#[test]
fn a_command_can_mend_a_row_on_which_a_filling_index_panics() {
    const NEW: Index<u16, Person, String> = PEOPLE.index("new", |_, it| it.team.clone().unwrap());
    let (mut store, mut model) = filled::<8>();
    store.fire(at(1, 0));
    store.fire(at(2, 0));
    assert_eq!(store.view().catalog().unwrap().indexes["new"].rows, 0);
    let refused = catch_unwind(AssertUnwindSafe(|| store.apply(at(2, 0), (1, Some(person(3))))));
    assert!(refused.is_err(), "the index must not panic on a new value");
    assert_eq!(store.view().get(PEOPLE, &1).unwrap(), Some(person(1)));

    for id in (1..450).step_by(2) {
        assert_eq!(store.view().version().unwrap(), 1);
        let mended: Option<Person> = (id % 4 == 1).then(|| person(id + 1));
        assert!(store.apply(at(2, 0), (id, mended.clone())));
        _ = mended.map_or(model.remove(&id), |it| model.insert(id, it));
    }
    Path::Rows.take_steps(&mut store, 2);
    assert_eq!(store.view().version().unwrap(), 2);
    for index in [NEW, BY_TEAM] {
        assert!(super::compare(&store.view(), index, &model, |_, it| it.team.clone()));
    }
}

#[test]
fn an_undo_restores_the_catalog() {
    let (mut store, _) = filled::<0>();
    store.apply(at(1, 0), (449, Some(person(448))));
    store.fire(at(2, 0));
    Path::Rows.take_steps(&mut store, 2);
    let is_ready = |tables: &View<'_>| tables.index(BY_MAIL).unwrap().is_ok();
    in_run(&mut store, |running| {
        for (index, keeps) in [(1, false), (2, true)] {
            let rows = running.transact(LogIndex(index), ENTRY_BYTES_MAX, &mut |tables| {
                Build::<0>::apply(tables, at(1, 0), (449, None))?;
                assert!(is_ready(tables), "the duplicate is gone");
                Ok(keeps)
            });
            assert_eq!(rows.unwrap().ok().map(|it| it.is_empty()), Some(!keeps));
            assert_eq!(is_ready(running.tables), keeps);
        }
    });
}

const NAMES: Table<String, ()> = Table::new("names").until(3);
const BY_NAME: Index<String, (), String> = NAMES.index("by_name", |name, ()| name.clone()).since(2).until(3);
const NEWS: FeedTable<()> = FeedTable::new("news", 1000);

struct Large;

#[derive(PartialEq, serde::Serialize, serde::Deserialize)]
enum Command {
    Add(String),
    Publish(u64),
    SetCapacity(u64),
}

impl Store for Large {
    type Command = Command;
    type Output = ();
    const TABLES: &[&dyn AnyTable] = &[&NAMES, &BY_NAME, &NEWS];
    const VERSION: u32 = 3;

    fn apply(tables: &mut Transaction, at: Position, command: Command) -> StoreResult<()> {
        match command {
            Command::Add(name) => tables.create(NAMES, &name, &()),
            Command::Publish(count) => (0..count).try_for_each(|_| tables.publish(NEWS, at, &()).map(drop)),
            Command::SetCapacity(capacity) => tables.set_capacity(NEWS, capacity),
        }
    }

    fn is_refusal((): &()) -> bool {
        false
    }
}

/// Takes all steps of a version, and returns how many rows they have added and removed.
fn count_steps(running: &mut Running<'_, '_>, version: u32) -> [usize; 2] {
    let mut counts = [0; 2];
    for (index, work) in (u64::from(version) * 1000..).zip([Work::Catalog, Work::Step].repeat(200)) {
        let id = LogId::new(Term(1), LogIndex(index));
        let position: Position = Position::new(id).with_time(ClusterTime(index * 10)).with_version(version);
        let rows: Vec<u8> = running.own(work, position).unwrap().unwrap_or_default();
        assert!(rows.len() < ENTRY_BYTES_MAX, "{work:?} has {} bytes", rows.len());
        let mut rows = ChangedRows::new(&rows);
        while let Some((key, value)) = rows.next_row().unwrap() {
            counts[usize::from(value.is_none())] += usize::from(key.len() > 500);
        }
    }
    counts
}

#[test]
fn each_step_of_a_fill_or_a_drop_fits_in_an_entry() {
    let mut store = Standalone::<Large>::new();
    for number in 0..250 {
        // Names with the same beginning would share it in the entry.
        store.apply(at(1, 0), Command::Add(format!("{number:<500}")));
    }
    in_run(&mut store, |running| {
        assert_eq!(count_steps(running, 2), [250, 0]);
        assert_eq!(running.tables.index(BY_NAME).unwrap().unwrap().rows().unwrap().count(), 250);
        assert_eq!(count_steps(running, 3), [0, 500]);
        assert_eq!(["names", "by_name"].map(|name| running.tables.has_rows(name).unwrap()), [false; 2]);
    });
}

fn length(tables: &View<'_>) -> usize {
    let count: usize = tables.numbers("news", 0).unwrap().count();
    assert_eq!(tables.head("news").unwrap().length, count as u64);
    count
}

#[test]
fn a_shrunk_queue_drops_at_most_100_events_for_each_new_one() {
    let mut store = Standalone::<Large>::new();
    store.apply_at(ClusterTime(0), Command::Publish(250)).unwrap();
    store.apply_at(ClusterTime(0), Command::SetCapacity(10)).unwrap();
    for expected in [151, 52, 10, 10] {
        store.apply_at(ClusterTime(0), Command::Publish(1)).unwrap();
        assert_eq!(length(&store.view()), expected);
    }
}

#[test]
fn a_plain_entry_drops_all_events_beyond_the_capacity() {
    let mut store = Standalone::<Large>::new();
    for command in [Command::Publish(250), Command::SetCapacity(10), Command::Publish(1)] {
        Path::Plain.apply(&mut store, at(1, 0), command);
    }
    assert_eq!(length(&store.view()), 10);
}

#[test]
fn an_undo_restores_the_capacities() {
    let mut store = Standalone::<Large>::new();
    store.apply_at(ClusterTime(0), Command::Publish(20)).unwrap();
    in_run(&mut store, |running| {
        for (index, keeps, expected) in [(1, false, 21), (3, true, 5)] {
            let shrunk = running.transact(LogIndex(index), ENTRY_BYTES_MAX, &mut |tables| {
                tables.set_capacity(NEWS, 5).map(|()| keeps)
            });
            assert_eq!(shrunk.unwrap().ok().map(|it| it.is_empty()), Some(!keeps));
            let published = running.transact(LogIndex(index + 1), ENTRY_BYTES_MAX, &mut |tables| {
                tables.publish(NEWS, at(3, 0), &()).map(|_| true)
            });
            assert!(published.unwrap().is_ok());
            assert_eq!(length(running.tables), expected);
        }
    });
}

#[test]
fn a_write_that_misses_the_old_entry_of_its_row_changes_nothing() {
    // The entries come from another function, and no check has seen them.
    let (mut store, _) = filled::<1>();
    store.fire(at(1, 0));
    super::write(&mut store, |tables| {
        let key: Vec<u8> = crate::store::key::row_key("people", &2_u16);
        tables.set(&key, Some(raft_actor::Encoding::encode_row_value(&person(4)).unwrap())).unwrap();
    });
    let error = store.apply_at(ClusterTime(0), (2, None)).unwrap_err();
    assert!(error.is_temporary() && error.to_string().contains("`by_team`"), "{error}");
    assert_eq!(store.view().get(PEOPLE, &2).unwrap(), Some(person(4)));
}
