//! Indexes, drops, sequences and scans, compared with plain models.

mod runs;
mod several_keys;

use std::{collections::BTreeMap, ops::Bound, sync::Arc};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use raft_actor::{
    Batch, BatchStateMachine, ClusterTime, Encoding, LogId, LogIndex, NodeId, Position, StateMachine,
    StateMachineError,
    entry::SnapshotMeta,
    internal::{Backend, POSITION},
    membership::Membership,
    state_machine::{BatchEntry, BatchSource, RecordChange, Records},
    types::Term,
};
use serde::{Deserialize, Serialize};

use super::{
    AnyTable, Cursor, Index, Sequence, Standalone, Store, StoreMachine, StoreResult, Table, Transaction,
    View,
    dump::{Dump, Importer, Item},
    key::row_key,
    opening::Place,
    table::Schema,
};
use crate::testing::simulated_disk::SimulatedDisk;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Person {
    mail: u16,
    team: Option<String>,
}

type People<I> = Index<u16, Person, I>;

super::tables! {
    const PEOPLE: Table<u16, Person> = Table::new("people");
    const OLD: Table<u16, ()> = Table::new("old").until(3);
    const BY_TEAM: People<String> = PEOPLE.partial_index("by_team", |_, it| it.team.clone()).until(3);
    const BY_MAIL: People<u16> = PEOPLE.index("by_mail", |_, it| it.mail).unique().since(2);
    const BY_REST: People<(u16, u16)> = PEOPLE.index("by_rest", |id, it| (it.mail % 7, id % 3)).since(2);
    const IDS: Sequence = Sequence::new("ids");
    const TICKETS: Sequence<String> = Sequence::in_row("counters", || "ticket".to_owned());
    const COUNTERS: Table<String, u64> = Table::new("counters");
}

/// Each build declares something else, and all have the same commands.
struct Build<const NUMBER: usize>;

const BUILDS: [(u32, &[&dyn AnyTable]); 9] = [
    (3, TABLES),
    (1, &[&PEOPLE, &OLD_ROWS, &BY_TEAM_EVER]),
    (1, &[&PEOPLE, &OLD_ROWS]),
    (1, &[&PEOPLE, &OLD_ROWS, &BY_TEAM_EVER, &BY_MAIL.since(1)]),
    (1, &[&PEOPLE, &OLD_ROWS, &BY_TEAM_EVER.unique()]),
    (2, &[&PEOPLE, &BY_TEAM_EVER, &PEOPLE.index("old", |_, it| it.mail).since(2)]),
    (1, &[&PEOPLE, &OLD_ROWS, &PEOPLE.partial_index("by_team", |_, it| Some(it.team.clone()? + "!"))]),
    (1, &[&PEOPLE, &OLD_ROWS, &PEOPLE.partial_index("by_team", |_, _| None::<String>)]),
    (
        2,
        &[&PEOPLE, &OLD_ROWS, &BY_TEAM_EVER, &PEOPLE.index("new", |_, it| it.team.clone().unwrap()).since(2)],
    ),
];
const OLD_ROWS: Table<u16, ()> = Table::new("old");
const BY_TEAM_EVER: People<String> = PEOPLE.partial_index("by_team", |_, it| it.team.clone());

impl<const NUMBER: usize> Store for Build<NUMBER> {
    type Command = (u16, Option<Person>);
    /// Whether the command has changed the row.
    type Output = bool;
    const TABLES: &[&dyn AnyTable] = BUILDS[NUMBER].1;
    const VERSION: u32 = BUILDS[NUMBER].0;

    fn apply(tables: &mut Transaction, at: Position, (id, person): Self::Command) -> StoreResult<bool> {
        if at.version < 3 {
            tables.insert(OLD_ROWS, &id, &())?;
        }
        match person {
            Some(person) => Ok(tables.insert(PEOPLE, &id, &person).is_ok()),
            None => tables.remove(PEOPLE, &id).map(|_| true),
        }
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

type Model = BTreeMap<u16, Person>;

pub(super) fn at(version: u32, millis: u64) -> Position {
    Position::new(LogId::new(Term(1), LogIndex(1))).with_version(version).with_time(ClusterTime(millis))
}

fn person(id: u16) -> Person {
    Person { mail: id, team: id.is_multiple_of(2).then(|| format!("team {}", id % 5)) }
}

fn write<const N: usize, T>(store: &mut Standalone<Build<N>>, change: impl Fn(&mut Transaction) -> T) -> T {
    let mut output = None;
    let written = store.machine.write(|tables| {
        output = Some(change(tables));
        Ok(Vec::new())
    });
    written.and_then(|()| store.machine.sync()).unwrap();
    output.unwrap()
}

/// One entry from before the switch, and then its output.
struct PlainEntry<S: Store>(Option<BatchEntry<StoreMachine<S>>>, Option<S::Output>);

impl<S: Store> BatchSource<StoreMachine<S>> for PlainEntry<S> {
    fn next_entry(&mut self) -> Result<Option<BatchEntry<StoreMachine<S>>>, StateMachineError> {
        Ok(self.0.take())
    }

    fn reply(&mut self, output: S::Output) {
        self.1 = Some(output);
    }

    fn records(&mut self) -> Vec<RecordChange> {
        Vec::new()
    }
}

/// How commands reach the store.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Path {
    /// As entries from before the switch.
    Plain,
    Rows,
}

impl Path {
    pub(super) fn enter<S: Store>(
        self,
        store: &mut Standalone<S>,
        at: Position,
        command: Option<S::Command>,
    ) -> Option<S::Output> {
        match (self, command) {
            (Path::Rows, Some(command)) => Some(store.apply(at, command)),
            (Path::Rows, None) => {
                store.fire(at);
                None
            }
            (Path::Plain, command) => {
                let mut entry = PlainEntry::<S>(Some((at, command)), None);
                store.machine.apply_batch(&mut Batch::new(&mut entry)).unwrap();
                entry.1
            }
        }
    }

    fn apply<S: Store>(self, store: &mut Standalone<S>, at: Position, command: S::Command) -> S::Output {
        self.enter(store, at, Some(command)).unwrap()
    }

    /// Completes the fills and drops that have begun, and returns the times of their steps.
    fn take_steps<S: Store>(self, store: &mut Standalone<S>, version: u32) -> Vec<u64> {
        let mut steps = Vec::new();
        while let Some(due) = StateMachine::next_deadline(store) {
            assert!(steps.len() < 100, "the steps do not end");
            steps.push(due.0);
            self.enter(store, at(version, due.0), None);
        }
        steps
    }
}

/// Returns a store with 450 people, at version 1.
fn filled<const N: usize>() -> (Standalone<Build<N>>, Model) {
    let (mut store, model) = (Standalone::new(), Model::from_iter((0..450).map(|id| (id, person(id)))));
    write(&mut store, |tables| {
        tables.start_in(1).unwrap();
        model.iter().for_each(|(id, it)| _ = Build::<N>::apply(tables, at(1, 0), (*id, Some(it.clone()))));
    });
    (store, model)
}

pub(super) fn snapshot<S: Store>(store: &Standalone<S>) -> Vec<u8> {
    let mut bytes = Vec::new();
    StateMachine::snapshot(store).unwrap()(&mut bytes).unwrap();
    bytes
}

fn restored(mut bytes: &[u8]) -> Standalone<Build<0>> {
    let mut store = Standalone::new();
    StateMachine::restore(&mut store, &mut bytes).unwrap();
    store
}

pub(super) fn exported_and_imported<S: Store>(mut bytes: &[u8], version: u32) -> Result<Vec<u8>, String> {
    let (dump, folder) = (Dump::of::<S>(), tempfile::tempdir().unwrap());
    let mut importer = Importer::new(dump, folder.path()).unwrap();
    let mut visit = |item: Item| match item {
        Item::Row(table, key, value) => importer.add_row(0, table.stored_key(key)?, value.to_vec()),
        _ => panic!("an export has only the rows of the application"),
    };
    dump.read(&mut bytes, &mut visit).unwrap();
    let mut imported = Vec::new();
    importer.finish(version, &|_, _| Ok(None), |key| format!("{key:?}")).map_err(|it| it.to_string())?(
        &mut imported,
    )
    .unwrap();
    Ok(imported)
}

/// Returns whether the index is ready.
fn compare<I: super::Key + Ord>(
    view: &View,
    index: People<I>,
    model: &Model,
    key: fn(u16, &Person) -> Option<I>,
) -> bool {
    let Ok(scan) = view.index(index).unwrap() else { return false };
    let mut expected = Vec::from_iter(model.clone().into_iter().filter(|(id, it)| key(*id, it).is_some()));
    expected.sort_by_key(|(id, it)| key(*id, it));
    assert_eq!(Vec::from_iter(scan.rows().unwrap().map(Result::unwrap)), expected);
    true
}

fn duplicates(model: &Model) -> Vec<u16> {
    let first = BTreeMap::from_iter(model.iter().map(|(id, it)| (it.mail, *id)));
    model.iter().filter(|(id, it)| first[&it.mail] != **id).map(|(id, _)| *id).collect()
}

/// Returns which indexes are ready.
fn compare_all(view: &View, model: &Model) -> [bool; 3] {
    if let Some(head) = view.catalog().unwrap().indexes.get("by_mail").filter(|it| it.below.is_none()) {
        assert_eq!(head.duplicates, duplicates(model).len() as u64);
    }
    [
        compare(view, BY_TEAM, model, |_, it| it.team.clone()),
        compare(view, BY_MAIL, model, |_, it| Some(it.mail)),
        compare(view, BY_REST, model, |id, it| Some((it.mail % 7, id % 3))),
    ]
}

#[test]
fn every_index_equals_its_model_through_writes_fills_drops_restores_and_imports() {
    follow_model(Path::Rows);
}

#[test]
fn every_index_equals_its_model_before_the_switch() {
    follow_model(Path::Plain);
}

fn follow_model(path: Path) {
    let mut refusals: u32 = 0;
    for seed in 0..raft_actor_testkit::seeds(6) {
        let (mut random, (mut store, mut model), mut now) =
            (fastrand::Rng::with_seed(seed), filled::<0>(), 0);
        for number in 0..240 {
            let version: u32 = 1 + u32::from(number >= 40) + u32::from(number >= 70 + 20 * (seed % 6));
            now += random.u64(..3);
            if StateMachine::next_deadline(&store).is_some_and(|it| it.0 <= now) {
                path.enter(&mut store, at(version, now), None);
            }
            let id: u16 = random.u16(..500);
            let mail: u16 = if random.bool() { id } else { random.u16(..600) };
            let new: Option<Person> = (random.u8(..4) > 0).then(|| Person { mail, ..person(random.u16(..)) });
            let keeps_key: bool = model.get(&id).is_some_and(|it| it.mail == mail);
            let clashes: bool = new.is_some() && !keeps_key && model.values().any(|it| it.mail == mail);
            let is_filled =
                store.view().catalog().unwrap().indexes.get("by_mail").is_some_and(|it| it.below.is_none());
            if path.apply(&mut store, at(version, now), (id, new.clone())) {
                assert!(!(clashes && is_filled), "seed {seed}: a duplicate has passed");
                _ = new.map_or(model.remove(&id), |new| model.insert(id, new));
            } else {
                assert!(clashes, "seed {seed}: a write was refused without a duplicate");
                refusals += 1;
            }
            match random.u8(..120) {
                0..3 => store = restored(&snapshot(&store)),
                3 => match exported_and_imported::<Build<0>>(&snapshot(&store), version) {
                    Ok(imported) => store = restored(&imported),
                    Err(error) => {
                        let mails = std::collections::BTreeSet::from_iter(model.values().map(|it| &it.mail));
                        assert!(mails.len() < model.len() && error.contains("`by_mail`"), "{error}");
                    }
                },
                4..20 => _ = compare_all(&store.view(), &model),
                _ => {}
            }
        }
        path.enter(&mut store, at(3, now), None);
        path.take_steps(&mut store, 3);
        // After the switch, duplicates delay the version, and so its drops.
        let is_delayed: bool = path == Path::Rows && store.view().version().unwrap() < 3;
        let is_unique: bool = duplicates(&model).is_empty();
        assert!(!(is_delayed && is_unique), "seed {seed}");
        assert_eq!(compare_all(&store.view(), &model), [is_delayed, is_unique, true]);
        for id in duplicates(&model) {
            path.apply(&mut store, at(3, now), (id, None));
            model.remove(&id);
        }
        path.enter(&mut store, at(3, now), None);
        path.take_steps(&mut store, 3);
        assert_eq!(compare_all(&store.view(), &model), [false, true, true], "seed {seed}");
        assert_eq!(["old", "by_team"].map(|name| store.view().has_rows(name).unwrap()), [false; 2]);
        assert!(store.view().get(OLD, &1).unwrap_err().to_string().contains("was dropped"));
    }
    assert!(refusals > 20, "{refusals}");
}

/// The steps of plain entries are rules of the log, and snapshots contain the catalog.
#[test]
fn a_snapshot_in_the_middle_of_a_fill_has_the_released_bytes_and_continues() {
    let ((mut store, mut model), path) = (filled::<0>(), "tests/golden/catalog-1.snapshot");
    model.insert(449, person(448));
    Path::Plain.apply(&mut store, at(1, 0), (449, Some(person(448))));
    Path::Plain.enter(&mut store, at(3, 1000), None);
    StateMachine::raise_counters(&mut store, 77);
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(path, snapshot(&store)).unwrap();
    }
    let released: Vec<u8> = std::fs::read(path).unwrap();
    assert!(snapshot(&store) == released);
    // The switch can come in the middle of a fill.
    for path in [Path::Plain, Path::Rows] {
        let mut store = restored(&released);
        assert_eq!(path.take_steps(&mut store, 3), Vec::from_iter((1010..=1100).step_by(10)));
        assert_eq!(compare_all(&store.view(), &model), [false, false, true]);
        assert_eq!(write(&mut store, |tables| tables.next_id(IDS).unwrap()), 78);
    }
}

#[test]
fn a_sequence_continues_its_row_and_jumps_after_a_restore_even_if_it_was_never_used() {
    let mut store = Standalone::<Build<0>>::new();
    write(&mut store, |tables| tables.insert(COUNTERS, "ticket", &41).unwrap());
    assert_eq!(write(&mut store, |tables| tables.next_id(TICKETS).unwrap()), 42);
    assert_eq!(store.view().get(COUNTERS, "ticket").unwrap(), Some(42));
    [1000, 500].into_iter().for_each(|floor| store.machine.raise_counters(floor).unwrap());
    let next = |tables: &mut Transaction| [tables.next_id(IDS), tables.next_id(IDS), tables.next_id(TICKETS)];
    assert_eq!(write(&mut store, next).map(Result::unwrap), [1001, 1002, 1001]);
    store.machine.raise_counters((1 << 53) - 2).unwrap();
    assert_eq!(write(&mut store, |tables| tables.next_id(IDS).unwrap()), (1 << 53) - 1);
    let beyond = store.machine.write(|tables| Ok(tables.next_id(IDS).map(|_| Vec::new())?));
    assert!(beyond.unwrap_err().to_string().contains("has no more ids"));
}

#[test]
fn a_plain_entry_fails_if_it_passes_on_a_duplicate() {
    let mut store = Standalone::<Build<0>>::new();
    assert!(Path::Plain.apply(&mut store, at(2, 0), (1, Some(person(1)))));
    let error =
        store.machine.write(|tables| Ok(tables.insert(PEOPLE, &2, &person(1)).map(|()| Vec::new())?));
    assert!(error.unwrap_err().to_string().contains("unique index `by_mail`"));
}

#[test]
fn wrong_declarations_name_their_cause() {
    const WRONG: [(&[&dyn AnyTable], &str); 6] = [
        (&[&BY_MAIL], "not its table `people`"),
        (&[&PEOPLE, &BY_MAIL.since(4)], "set `Store::VERSION` to 4"),
        (&[&PEOPLE, &BY_MAIL.until(2)], "dropped before it begins"),
        (&[&PEOPLE.until(3), &BY_MAIL], "declare it with `.until(3)`"),
        (&[&TICKETS, &COUNTERS.correctable()], "two tables named `counters`"),
        (&[&IDS, &Table::<u8, u64>::new("ids")], "two tables named `ids`"),
    ];
    for (tables, cause) in WRONG {
        assert!(Schema(tables).check(3).unwrap_err().contains(cause), "{cause}");
    }
}

/// Returns the result of a start on the data of build 1, and that of its snapshot. The first is a warning.
fn after_build_1<const N: usize>(path: Path) -> [Result<Option<String>, String>; 2] {
    let last = LogId::new(Term(1), LogIndex(9));
    let membership = Box::new(Membership::default().with_rows(path == Path::Rows));
    let position = SnapshotMeta { last, membership, ..SnapshotMeta::default() };
    let records =
        Records::from([(POSITION.to_vec(), Encoding::Postcard.encode(&position).unwrap().to_vec())]);
    let place = || Place::simulated(Arc::new(SimulatedDisk::new()), NodeId(1), false);
    let (mut store, _) = filled::<1>();
    path.enter(&mut store, at(1, 0), None);
    let (bytes, [used, empty]) = (snapshot(&store), [place(), place()]);
    StoreMachine::<Build<1>>::open(&used, None).unwrap().restore(&records, &mut &*bytes).unwrap();
    let started = StoreMachine::<Build<N>>::open(&used, None).map(|it| it.monitor().unwrap().warning());
    let received = StoreMachine::<Build<N>>::open(&empty, None).unwrap().restore(&records, &mut &*bytes);
    [started, received.map(|()| None)].map(|result| result.map_err(|error| error.to_string()))
}

#[test]
fn a_start_and_a_restore_refuse_indexes_that_differ_for_an_applied_version() {
    for path in [Path::Plain, Path::Rows] {
        assert_eq!(after_build_1::<0>(path), [Ok(None), Ok(None)]);
        for (results, cause) in [
            (after_build_1::<2>(path), "declare it with `.until(2)`"),
            (after_build_1::<3>(path), "declare it with `.since(2)`"),
            (after_build_1::<4>(path), "another table, `unique` or `since`"),
        ] {
            assert!(results.iter().all(|it| it.as_ref().is_err_and(|it| it.contains(cause))), "{results:?}");
        }
        let [started, received] = after_build_1::<5>(path);
        assert!(started.unwrap_err().contains("had the name `old`") && received.is_err());
    }
}

#[test]
fn a_new_build_finds_an_index_function_that_has_changed_or_panics() {
    for path in [Path::Plain, Path::Rows] {
        for ([started, _], cause) in [
            (after_build_1::<6>(path), "gives other keys"),
            (after_build_1::<7>(path), "gives other keys"),
            (after_build_1::<8>(path), "`new` has panicked"),
        ] {
            assert!(
                started.as_ref().is_ok_and(|it| it.as_ref().is_some_and(|it| it.contains(cause))),
                "{started:?}"
            );
        }
    }
}

type Parts = (String, i16, Vec<u8>, u8, u8);
const EVENTS: Table<Parts, u8> = Table::new("events");
const BY_TENANT: Index<Parts, u8, (String, i16)> = EVENTS.index("by_tenant", |key, _| (key.0.clone(), key.1));
const TENANTS: [&str; 5] = ["", "acme", "acme\0", "acme2", "b\u{10FFFF}"];

struct Events;

impl Store for Events {
    type Command = Vec<Parts>;
    type Output = ();
    const TABLES: &[&dyn AnyTable] = &[&EVENTS, &BY_TENANT];

    fn apply(tables: &mut Transaction, _: Position, keys: Vec<Parts>) -> StoreResult<()> {
        keys.iter().try_for_each(|key| tables.insert(EVENTS, key, &key.4))
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

#[test]
fn pages_return_each_selected_row_once_and_no_cursor_reaches_another_row() {
    let mut random = fastrand::Rng::with_seed(1);
    let number = |random: &mut fastrand::Rng| random.choice([i16::MIN, -1, 0, 1, 255, i16::MAX]).unwrap();
    let mut keys = Vec::from_iter((0..150).map(|last| {
        let tenant: String = random.choice(TENANTS).unwrap().to_owned();
        (tenant, number(&mut random), vec![random.choice([0, 1, 255]).unwrap(); random.usize(..3)], 255, last)
    }));
    keys.sort();
    let mut store = Standalone::<Events>::new();
    store.apply_at(ClusterTime(0), keys.clone()).unwrap();
    let (view, mut narrowed) = (store.view(), 0);
    for _ in 0..raft_actor_testkit::seeds(600) {
        let range = [(); 2].map(|()| {
            let number: i16 = number(&mut random);
            random.choice([Bound::Included(number), Bound::Excluded(number), Bound::Unbounded]).unwrap()
        });
        let (tenant, range) = (random.choice(TENANTS).unwrap(), (range[0], range[1]));
        let (is_reversed, by_index) = (random.bool(), random.bool());
        let page = |cursor: Option<Cursor>, limit: usize| {
            let table = view.scan(EVENTS).prefix(tenant).range(range);
            let index = view.index(BY_TENANT).unwrap().unwrap().prefix(tenant).range(range);
            let (table, index) = if is_reversed { (table.rev(), index.rev()) } else { (table, index) };
            let page = if by_index { index.page(cursor, limit) } else { table.page(cursor, limit) }.unwrap();
            (Vec::from_iter(page.rows.into_iter().map(|(key, _)| key)), page.next)
        };
        let is_selected = |key: &&Parts| key.0 == tenant && std::ops::RangeBounds::contains(&range, &key.1);
        let mut expected = Vec::from_iter(keys.iter().filter(is_selected).cloned());
        if is_reversed {
            expected.reverse();
        }
        let (mut seen, mut cursor) = page(None, random.usize(..4));
        while let Some(text) = cursor.as_ref().map(Cursor::to_string) {
            let mut altered: Vec<u8> = cursor.take().unwrap().position;
            match (random.u8(..4), random.usize(..altered.len())) {
                (0, at) => altered.truncate(at),
                (1, at) => altered[at] = random.choice([0, 1, 127, 255]).unwrap(),
                (2, _) => altered = row_key("events", random.choice(&keys).unwrap()),
                (_, at) => altered = vec![random.choice([0, 255]).unwrap(); at],
            }
            // The check is no secret, so a client can compute it.
            let prefix = row_key(if by_index { BY_TENANT.info.name } else { "events" }, tenant);
            let (rest, _) = page(Some(Cursor::new(&prefix, !is_reversed, altered)), usize::MAX);
            assert!(expected.ends_with(&rest), "{tenant:?} {range:?}");
            narrowed += u32::from(!rest.is_empty() && rest.len() < expected.len());
            let (rows, next) = page(Some(text.parse().unwrap()), random.usize(1..9));
            assert!(!rows.is_empty());
            (seen, cursor) = ([seen, rows].concat(), next);
        }
        assert_eq!(seen, expected);
    }
    assert!(narrowed > 100, "{narrowed}");
    assert!(["a", "a b", "é", "AA=="].iter().all(|text| text.parse::<Cursor>().is_err()));
}

#[test]
fn a_scan_accepts_only_its_own_cursors() {
    let keys = (0..8).map(|last| ("a".to_owned(), 0, vec![1; last.into()], 0, last));
    let mut store = Standalone::<Events>::new();
    store.apply_at(ClusterTime(0), keys.collect()).unwrap();
    let view = store.view();
    let scan = || view.scan(EVENTS).prefix("a");
    for limit in 1..5 {
        let cursor: Cursor = scan().page(None, limit).unwrap().next.unwrap();
        let (text, old) = (cursor.to_string(), Cursor { check: None, ..cursor.clone() });
        assert!(BASE64_URL_SAFE_NO_PAD.decode(&text).is_err(), "release 0.2.0 would accept {text}");
        assert!(text.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it)), "{text}");
        assert_eq!(old.to_string(), BASE64_URL_SAFE_NO_PAD.encode(&old.position));
        assert_eq!([text.parse(), old.to_string().parse()], [Ok(cursor.clone()), Ok(old.clone())]);
        assert_eq!(scan().page(Some(cursor.clone()), 9).unwrap().rows.len(), 8 - limit);

        let [first, second, third, fourth] = [(); 4].map(|()| Some(cursor.clone()));
        let results = [
            scan().rev().page(first, 1),
            view.scan(EVENTS).page(second, 1),
            view.scan(EVENTS).prefix("b").page(third, 1),
            view.index(BY_TENANT).unwrap().unwrap().prefix("a").page(fourth, 1),
            scan().page(Some(old), 1),
            scan().page(Some("null".parse().unwrap()), 1),
            scan().page(Some(format!("B{}", &text[1..]).parse().unwrap()), 1),
        ];
        assert_eq!(results.map(|it| it.is_err_and(|error| error.is_malformed_cursor())), [true; 7]);
    }
    assert_eq!(scan().page(Some("".parse().unwrap()), 9).unwrap().rows.len(), 8);
}
