//! Compares the overlay with a plain map, and counts what a draining queue reads.

use std::{cell::Cell, collections::BTreeMap};

use raft_actor::{LogIndex, internal::execution::ChangedRows};
use redb::backends::InMemoryBackend;

use super::{Merged, Overlay};
use crate::store_format::{ROWS, Raw, Row, verified_value, with_checksum};

type Model = BTreeMap<Vec<u8>, Vec<u8>>;
type Table<'a> = redb::Table<'a, Raw, Raw>;

thread_local! {
    static READS: Cell<usize> = const { Cell::new(0) };
}

pub(super) fn count_read() {
    READS.set(READS.get() + 1);
}

fn with_table(test: impl FnOnce(&mut Table<'_>)) {
    let database = redb::Builder::new().create_with_backend(InMemoryBackend::new()).unwrap();
    test(&mut database.begin_write().unwrap().open_table(ROWS).unwrap());
}

fn apply(table: &mut Table<'_>, rows: &[u8]) {
    let mut rows = ChangedRows::new(rows);
    while let Some((key, value)) = rows.next_row().unwrap() {
        match value {
            Some(value) => table.insert(key, &*with_checksum(key, value.to_vec())).unwrap(),
            None => table.remove(key).unwrap(),
        };
    }
}

/// Few and short keys, so that they collide, and so that one is often the successor of another.
fn any_key(random: &mut fastrand::Rng) -> Vec<u8> {
    (0..random.usize(1..=3)).map(|_| [0, 1, 2, 255][random.usize(..4)]).collect()
}

fn compare_scan(table: &Table<'_>, overlay: &Overlay, model: &Model, random: &mut fastrand::Rng) {
    let start = if random.bool() { Vec::new() } else { any_key(random) };
    let end = random.bool().then(|| any_key(random));
    let is_inside = |key: &Vec<u8>| *key >= start && end.as_ref().is_none_or(|end| key < end);
    let mut expected = model.clone().into_iter().filter(|(key, _)| is_inside(key));
    let (mut scan, forward_share) = (Merged::new(table, overlay, &start, end.as_deref()), random.u8(..=2));
    for _ in 0..random.usize(1..40) {
        let is_forward = random.u8(..2) < forward_share;
        let expected: Option<Row> = if is_forward { expected.next() } else { expected.next_back() };
        assert_eq!(scan.step(is_forward).unwrap(), expected, "{start:?}..{end:?}");
    }
}

#[test]
fn the_overlay_equals_a_plain_map() {
    for seed in 0..150 {
        println!("seed {seed}");
        with_table(|table| {
            let random = &mut fastrand::Rng::with_seed(seed);
            let (mut overlay, mut model, mut log) = (Overlay::default(), Model::new(), Vec::new());
            for index in (1..=60).map(LogIndex) {
                let before = model.clone();
                overlay.begin(index);
                for _ in 0..random.usize(..8) {
                    let (key, value) = (any_key(random), random.bool().then(|| vec![random.u8(..)]));
                    match value.clone() {
                        Some(value) => model.insert(key.clone(), value),
                        None => model.remove(&key),
                    };
                    overlay.set(&key, value);
                    compare_scan(table, &overlay, &model, random);
                }
                if random.u8(..4) == 0 {
                    overlay.undo();
                    model = before;
                } else {
                    log.push((index, overlay.keep(None)));
                }
                let count = if random.u8(..6) == 0 { random.usize(..=log.len()) } else { 0 };
                for (index, rows) in log.drain(..count) {
                    apply(table, &rows);
                    overlay.forget_through(index);
                }
                let key = any_key(random);
                let changed = overlay.get(&key).map(|value| value.map(<[u8]>::to_vec));
                let value = changed.unwrap_or_else(|| verified_value(table, &key).unwrap());
                assert_eq!(value.as_ref(), model.get(&key));
                compare_scan(table, &overlay, &model, random);
            }
            log.iter().for_each(|(_, rows)| apply(table, rows));
            overlay.forget_through(LogIndex(60));
            assert!(overlay.items.is_empty());
            compare_scan(table, &overlay, &model, random);
        });
    }
}

#[test]
fn an_entry_counts_each_row_once() {
    let mut overlay = Overlay::default();
    overlay.begin(LogIndex(1));
    let large = overlay.set(b"key", Some(vec![0; 100]));
    assert_eq!(overlay.set(b"key", Some(vec![0; 10])), large - 90);
    assert!(overlay.keep(None).len() <= large - 90);
    overlay.begin(LogIndex(2));
    assert_eq!(overlay.set(b"key", None), large - 100);
}

/// Each entry takes the oldest job. One job before the queue stays, and a refused command precedes each
/// entry.
#[test]
fn a_draining_queue_reads_a_bounded_number_of_rows() {
    const JOBS: u64 = 2000;
    for is_forward in [true, false] {
        with_table(|table| {
            for key in (0..=JOBS).map(u64::to_be_bytes) {
                table.insert(&key[..], &*with_checksum(&key, Vec::new())).unwrap();
            }
            let mut overlay = Overlay::default();
            READS.set(0);
            for job in 1..=JOBS {
                overlay.begin(LogIndex(job));
                overlay.set(b"refused", Some(Vec::new()));
                overlay.undo();
                let mut scan = Merged::new(table, &overlay, &[], Some(b"a"));
                scan.step(is_forward).unwrap();
                let (key, _) = scan.step(is_forward).unwrap().unwrap();
                assert_eq!(key, if is_forward { job } else { JOBS - job }.to_be_bytes());
                drop(scan);
                overlay.set(&key, None);
                overlay.keep(None);
            }
            assert!(READS.get() <= 4 * JOBS as usize, "{} reads", READS.get());
        });
    }
}
