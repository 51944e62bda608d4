//! Schedules and dates, without a node.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use raft_actor::{ClusterTime, Encoding, Position, StateMachine, internal::execution::Runner};
use serde::{Deserialize, Serialize};

use super::{
    AnyTable, Schedule, Standalone, Store, StoreResult, Table, Transaction, View,
    browse::Selection,
    index_tests::{Path, at, exported_and_imported, snapshot},
    schedule::{Date, Due},
    table::catalog::DUE_ORDER,
};

const START: Duration = Duration::from_secs(2_000_000_000);

super::tables! {
    /// The key and the millisecond of each call, in their order.
    const CALLS: Table<u64, (String, u64)> = Table::new("calls");
    const JOBS: Schedule<String> = Schedule::new("jobs", run).until(2);
}

fn date(millis: u64) -> SystemTime {
    UNIX_EPOCH + START + Duration::from_millis(millis)
}

fn run(tables: &mut Transaction, _: Position, key: String) -> StoreResult<()> {
    let millis = tables.now().duration_since(date(0)).unwrap_or_default().as_millis() as u64;
    let number = tables.scan(CALLS).keys()?.count() as u64;
    tables.create(CALLS, &number, &(key.clone(), millis))?;
    match &*key {
        "again" if number < 2 => tables.schedule(JOBS, &key, UNIX_EPOCH),
        "bad" => tables.create(CALLS, &number, &(key, 0)),
        _ => Ok(()),
    }
}

#[derive(PartialEq, Serialize, Deserialize)]
enum Command {
    Set(String, u64),
    Cancel(String),
    SetAndRefuse(String),
}

/// With `BOOTS`, `fire` schedules the first key of an empty store.
struct Jobs<const BOOTS: bool>;

impl<const BOOTS: bool> Store for Jobs<BOOTS> {
    type Command = Command;
    type Output = bool;
    const TABLES: &[&dyn AnyTable] = TABLES;
    const VERSION: u32 = 2;

    fn apply(tables: &mut Transaction, _: Position, command: Command) -> StoreResult<bool> {
        match command {
            Command::Set(key, millis) => tables.schedule(JOBS, &key, date(millis)).map(|()| true),
            Command::Cancel(key) => tables.cancel(JOBS, &key),
            Command::SetAndRefuse(key) => tables.schedule(JOBS, &key, date(0)).map(|()| false),
        }
    }

    fn is_refusal(output: &bool) -> bool {
        !output
    }

    fn next_deadline(tables: &View) -> StoreResult<Option<ClusterTime>> {
        Ok((BOOTS && tables.get(CALLS, &0)?.is_none()).then_some(ClusterTime(0)))
    }

    fn fire(tables: &mut Transaction, _: Position) -> StoreResult<()> {
        tables.create(CALLS, &0, &("boot".to_owned(), 0))?;
        tables.schedule(JOBS, "first", tables.now())
    }

    fn raise_counters(tables: &mut Transaction, _: u64) -> StoreResult<()> {
        _ = tables.now();
        Ok(())
    }
}

type App = Standalone<Jobs<false>>;

fn with_keys(keys: &[(&str, u64)]) -> App {
    let mut store = App::starting_at(date(0));
    for (key, millis) in keys {
        assert!(store.apply(at(1, 0), Command::Set(key.to_string(), *millis)));
    }
    store
}

fn calls<S: Store>(store: &Standalone<S>) -> Vec<String> {
    let view = store.view();
    view.scan(CALLS).rows().unwrap().flatten().map(|(_, (key, millis))| format!("{key} {millis}")).collect()
}

fn listed(store: &App, only_faulty: bool) -> Vec<String> {
    let (name, prefix, entry_bytes_max) = ("jobs".to_owned(), Vec::new(), usize::MAX);
    let mut selection = Selection {
        name,
        prefix,
        only_duplicates: false,
        only_faulty,
        entry_bytes_max,
        after: None,
        limit: 1,
    };
    let mut keys = Vec::new();
    loop {
        let page = store.view().select(&selection).ok().unwrap();
        keys.extend(page.rows.iter().map(|(key, _)| Encoding::decode_row_value::<String>(key).unwrap()));
        let Some(next) = page.next else { return keys };
        selection.after = Some(next);
    }
}

#[test]
fn each_key_runs_once_at_its_last_date() {
    let mut store = with_keys(&[("c", 10), ("a", 30), ("moved", 5), ("moved", 20), ("cancelled", 1)]);
    assert_eq!([(); 2].map(|()| store.apply(at(1, 0), Command::Cancel("cancelled".into()))), [true, false]);
    store.apply(at(1, 0), Command::SetAndRefuse("a".into()));
    assert_eq!(listed(&store, false), ["c", "moved", "a"]);
    assert_eq!(store.view().date_of(JOBS, "a").unwrap(), Some(date(30)));
    assert_eq!(store.next_deadline(), Some(ClusterTime(10)));
    [9, 10, 50, 60].into_iter().for_each(|millis| store.fire(at(1, millis)));
    assert_eq!(calls(&store), ["c 10", "moved 50", "a 50"]);
    assert_eq!(["jobs", DUE_ORDER.name].map(|it| store.view().has_rows(it).unwrap()), [false; 2]);
}

#[test]
fn a_key_that_asks_for_an_old_date_gets_behind_the_overdue_ones() {
    let mut store = with_keys(&[("again", 1), ("other", 2)]);
    store.fire(at(1, 5));
    assert_eq!(calls(&store), ["again 5", "other 5", "again 5"]);
}

/// Runs the due keys as a leader does, and returns its alarm.
fn lead(store: &mut App, millis: u64) -> Option<String> {
    let mut problem = None;
    loop {
        let mut has_run = false;
        let ran = store.run(at(1, millis), |running| {
            let due = running.run_due_key(at(1, millis)).unwrap();
            (has_run, problem) = (due.is_some(), running.problem());
            Ok(Ok(due.map(|it| it.rows).unwrap_or_default()))
        });
        ran.unwrap();
        if !has_run {
            return problem;
        }
    }
}

#[test]
fn a_failing_key_backs_off_delays_no_other_and_survives_an_export() {
    let (mut store, mut now) = (with_keys(&[("bad", 1), ("good", 2), ("later", 1 << 40)]), 5);
    for seconds in [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024, 2048, 3600, 3600] {
        assert!(lead(&mut store, now).unwrap().contains("raftctl table faulty jobs"));
        now += seconds * 1000;
        assert_eq!(store.view().date_of(JOBS, "bad").unwrap(), Some(date(now)));
    }
    assert_eq!((calls(&store), listed(&store, true)), (vec!["good 5".to_owned()], vec!["bad".to_owned()]));

    let mut copy = App::starting_at(date(0));
    copy.restore(&mut &*exported_and_imported::<Jobs<false>>(&snapshot(&store), 1).unwrap()).unwrap();
    assert_eq!(listed(&copy, false), ["bad", "later"]);
    assert!(lead(&mut copy, 0).is_some());
    copy.apply(at(1, 0), Command::Cancel("bad".into()));
    assert_eq!((lead(&mut copy, 1 << 40), calls(&copy).len()), (None, 2));
}

#[test]
fn a_dropped_schedule_runs_no_key_and_loses_all_rows() {
    let keys = Vec::from_iter((0..250).map(|it| it.to_string()));
    let mut store = with_keys(&Vec::from_iter(keys.iter().map(|it| (it.as_str(), 1))));
    (0..10).for_each(|step| store.fire(at(2, 10 * step)));
    assert_eq!(["calls", "jobs", DUE_ORDER.name].map(|it| store.view().has_rows(it).unwrap()), [false; 3]);
}

#[test]
fn code_that_every_node_runs_gets_no_date() {
    let mut store = Standalone::<Jobs<true>>::starting_at(date(0));
    Path::Plain.enter(&mut store, at(1, 0), None);
    assert!(calls(&store).is_empty(), "a plain `fire` is undone");
    store.fire(at(1, 7));
    assert_eq!(calls(&store), ["boot 0", "first 7"]);

    let raised = raft_actor::BatchStateMachine::raise_counters(&mut store.machine, 9);
    assert!(raised.unwrap_err().to_string().contains("`now` and `schedule` work only"));
}

#[test]
fn a_row_keeps_its_bytes() {
    let bytes = b"\x82\xa4date\xb82033-05-18T03:33:20.007Z\xa6failed\x82\xa8attempts\x02\xa5error\xa1e";
    let due: Due = Encoding::decode_row_value(bytes).unwrap();
    assert_eq!(Encoding::encode_row_value(&due).unwrap(), bytes);
    let edited: Date = Encoding::decode_row_value(b"\xb92033-05-18T05:33:20+02:00").unwrap();
    assert_eq!(SystemTime::from(edited), date(0));

    let store = with_keys(&[("a", 1)]);
    let (view, order) = (store.view(), ("jobs".to_owned(), 2_000_000_000_001, b"a\0\0".to_vec()));
    assert_eq!((DUE_ORDER.name, view.get(DUE_ORDER, &order).unwrap()), ("\u{10FFFE}due1", Some(())));
}
