//! Indexes in which a row has several keys, compared with a plain model.

use std::collections::{BTreeMap, BTreeSet};

use raft_actor::{
    LogId, LogIndex, Position, StateMachine, Term,
    internal::execution::{Runner, Work},
};

use super::{
    at, exported_and_imported,
    runs::{ENTRY_BYTES_MAX, in_run},
    snapshot,
};
use crate::store::{
    AnyTable, Index, Standalone, Store, StoreResult, Table, Transaction, View, browse::Selection,
};

type Tags = Vec<u16>;

crate::store::tables! {
    const NOTES: Table<u16, Tags> = Table::new("notes");
    const BY_DIGIT: Index<u16, Tags, u16> =
        NOTES.multi_index("by_digit", |_, tags| tags.iter().map(|it| it % 10).collect()).until(3);
    const BY_TAG: Index<u16, Tags, u16> =
        NOTES.multi_index("by_tag", |_, tags| tags.clone()).unique().since(2);
}

struct Notes;

impl Store for Notes {
    type Command = (u16, Option<Tags>);
    type Output = bool;
    const TABLES: &[&dyn AnyTable] = TABLES;
    const VERSION: u32 = 3;

    fn apply(tables: &mut Transaction, _: Position, (id, tags): Self::Command) -> StoreResult<bool> {
        match tags {
            Some(tags) => Ok(tables.insert(NOTES, &id, &tags).is_ok()),
            None => tables.remove(NOTES, &id).map(|_| true),
        }
    }

    fn is_refusal(_: &bool) -> bool {
        false
    }
}

type Model = BTreeMap<u16, Tags>;

/// Returns each distinct pair of a key and a row.
fn pairs(model: &Model, key: fn(u16) -> u16) -> BTreeSet<(u16, u16)> {
    model.iter().flat_map(|(id, tags)| tags.iter().map(move |tag| (key(*tag), *id))).collect()
}

/// Returns which indexes are ready. The check of a build must find no misfit.
fn compare(view: &View, model: &Model) -> [bool; 2] {
    view.raw_scan(&[], None).unwrap().flatten().for_each(|(key, value)| view.check(&key, &value).unwrap());
    assert_eq!(view.misfits().describe(), None);
    type Key = fn(u16) -> u16;
    let keys: [(_, Key); 2] = [(BY_DIGIT, |tag| tag % 10), (BY_TAG, |tag| tag)];
    keys.map(|(index, key)| {
        let Ok(scan) = view.index(index).unwrap() else { return false };
        let expected = pairs(model, key).into_iter().map(|(_, id)| (id, model[&id].clone()));
        assert!(scan.rows().unwrap().map(Result::unwrap).eq(expected));
        true
    })
}

#[test]
fn such_an_index_equals_its_model_through_writes_fills_drops_and_imports() {
    let (mut refusals, mut delays) = (0, 0);
    for seed in 0..raft_actor_testkit::seeds(2) {
        let (mut random, mut store, mut model) =
            (fastrand::Rng::with_seed(seed), Standalone::<Notes>::new(), Model::new());
        for now in 0..600 {
            let version = 1 + u32::from(now >= 450);
            store.fire(at(version, now));
            let (id, count) = (random.u16(..400), random.usize(..5));
            let tags = (random.u8(..8) > 0).then(|| Tags::from_iter((0..count).map(|_| random.u16(..3000))));
            let tags = tags.map(|tags| tags.repeat(random.usize(1..3)));
            let is_taken = |tag: &u16| {
                model.get(&id).is_none_or(|own| !own.contains(tag))
                    && model.values().any(|it| it.contains(tag))
            };
            let clashes = tags.iter().flatten().any(is_taken);
            let is_filled =
                store.view().catalog().unwrap().indexes.get("by_tag").is_some_and(|it| it.below.is_none());
            if store.apply(at(version, now), (id, tags.clone())) {
                assert!(!(clashes && is_filled), "seed {seed}: a duplicate has passed");
                _ = tags.map_or(model.remove(&id), |tags| model.insert(id, tags));
            } else {
                assert!(clashes, "seed {seed}: a write was refused without a duplicate");
                refusals += 1;
            }
            match now {
                300 => store
                    .restore(&mut &*exported_and_imported::<Notes>(&snapshot(&store), 1).unwrap())
                    .unwrap(),
                _ if now % 115 == 0 => _ = compare(&store.view(), &model),
                _ => {}
            }
        }
        let all = pairs(&model, |tag| tag);
        let owners = BTreeMap::from_iter(all.iter().copied());
        let duplicates = store.view().catalog().unwrap().indexes["by_tag"].duplicates;
        assert_eq!(duplicates as usize, all.len() - owners.len(), "seed {seed}");
        delays += duplicates;
        for (_, id) in all.iter().filter(|(tag, id)| owners[tag] != *id) {
            store.apply(at(2, 600), (*id, None));
            model.remove(id);
        }
        assert_eq!(compare(&store.view(), &model), [true, true], "seed {seed}");
        (0..10).for_each(|step| store.fire(at(3, 600 + 10 * step)));
        assert_eq!(compare(&store.view(), &model), [false, true], "seed {seed}");
        assert!(!store.view().has_rows("by_digit").unwrap());
    }
    assert!(refusals > 10 && delays > 10, "{refusals}, {delays}");
}

#[test]
fn an_old_row_with_too_many_keys_delays_the_version_until_it_is_mended() {
    let mut store = Standalone::<Notes>::new();
    // One step must not take the first two rows together.
    for (id, tags) in [(3, 0..450), (2, 450..1300), (1, 2000..4000)] {
        store.apply(at(1, 0), (id, Some(tags.collect())));
    }
    let (name, prefix, entry_bytes_max) = ("notes".to_owned(), Vec::new(), ENTRY_BYTES_MAX);
    let faulty = Selection {
        name,
        prefix,
        only_duplicates: false,
        only_faulty: true,
        entry_bytes_max,
        after: None,
        limit: 9,
    };
    assert_eq!(
        Vec::from_iter(store.view().select(&faulty).ok().unwrap().rows.into_iter().map(|it| it.0)),
        [[1]]
    );
    in_run(&mut store, |running| {
        let mut index = 0;
        let mut take_steps = |running: &mut dyn Runner| {
            for work in [Work::Catalog, Work::Step].repeat(5) {
                index += 1;
                let position = Position::new(LogId::new(Term(1), LogIndex(index)))
                    .with_version(2)
                    .with_time(raft_actor::ClusterTime(index * 1000));
                assert!(running.tick(work, position).unwrap().unwrap_or_default().len() < ENTRY_BYTES_MAX);
            }
            running.problem()
        };
        assert!(take_steps(running).unwrap().contains("`by_tag` exceed the size of an entry"));
        assert_eq!(running.tables.version().unwrap(), 1);
        let mended = running.transact(LogIndex(99), usize::MAX, &mut |tables| tables.remove(NOTES, &1));
        assert!(mended.unwrap().is_ok());
        assert_eq!((take_steps(running), running.tables.version().unwrap()), (None, 2));
    });
}
