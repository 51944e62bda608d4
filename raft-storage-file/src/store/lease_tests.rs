//! Leases beside batches, on a simulated disk.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use raft_actor::{
    BatchStateMachine, NodeId, Position, ReadError,
    internal::{Backend, ReadView},
};

use super::{AnyTable, Store, StoreMachine, StoreResult, Table, Transaction, View, opening::Place};
use crate::testing::simulated_disk::SimulatedDisk;

const ROWS: Table<u16, String> = Table::new("rows");

struct Texts;

impl Store for Texts {
    type Command = ();
    type Output = ();
    const TABLES: &[&dyn AnyTable] = &[&ROWS];
    const CACHE_BYTES: usize = 64 << 10;

    fn apply(_: &mut Transaction, _: Position, (): ()) -> StoreResult<()> {
        Ok(())
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

fn open() -> (StoreMachine<Texts>, Arc<SimulatedDisk>) {
    let disk = Arc::new(SimulatedDisk::new());
    (StoreMachine::open(&Place::simulated(disk.clone(), NodeId(1), false), None).unwrap(), disk)
}

fn write(machine: &mut StoreMachine<Texts>, changes: &[(u16, Option<String>)]) {
    let written = machine.write(|tables| {
        for (key, value) in changes {
            match value {
                Some(value) => tables.insert(ROWS, key, value)?,
                None => _ = tables.remove(ROWS, key)?,
            }
        }
        Ok(Vec::new())
    });
    written.unwrap();
}

fn fill(machine: &mut StoreMachine<Texts>, text: &str) {
    write(machine, &Vec::from_iter((0..200).map(|key| (key, Some(text.repeat(1000))))));
}

fn lend(machine: &StoreMachine<Texts>) -> Arc<dyn ReadView> {
    Backend::view(machine, Some(Duration::ZERO)).unwrap()
}

fn tables(view: &Arc<dyn ReadView>) -> &View<'static> {
    view.state().downcast_ref().unwrap()
}

#[test]
fn a_scan_sees_the_rows_of_its_start_through_batches_flushes_and_failed_batches() {
    for seed in 0..20 {
        let mut random = fastrand::Rng::with_seed(seed);
        let ((mut machine, _), mut model) = (open(), BTreeMap::new());
        let mut change = |machine: &mut StoreMachine<Texts>, model: &mut BTreeMap<u16, String>| {
            let mut draw =
                |_| (random.u16(..300), (random.u8(..4) > 0).then(|| "x".repeat(random.usize(..400))));
            let changes = Vec::from_iter((0..40).map(&mut draw));
            write(machine, &changes);
            for (key, value) in changes {
                _ = match value {
                    Some(value) => model.insert(key, value),
                    None => model.remove(&key),
                };
            }
            match random.u8(..6) {
                0 => machine.sync().unwrap(),
                1 => {
                    machine.sync().unwrap();
                    let failed = machine.write(|tables| Err(format!("{:?}", tables.remove(ROWS, &7)).into()));
                    assert!(failed.is_err());
                    machine.roll_back().unwrap();
                }
                _ => {}
            }
        };
        let (mut random, mut older) = (fastrand::Rng::with_seed(!seed), Vec::new());
        for _ in 0..4 {
            change(&mut machine, &mut model);
            let (view, start) = (lend(&machine), model.clone());
            let (mut scan, mut expected) =
                (tables(&view).range(ROWS, ..).unwrap(), start.clone().into_iter());
            while expected.len() > 0 {
                if random.u8(..30) == 0 {
                    change(&mut machine, &mut model);
                }
                match random.bool() {
                    true => assert_eq!(scan.next().map(Result::unwrap), expected.next(), "seed {seed}"),
                    false => assert_eq!(scan.next_back().map(Result::unwrap), expected.next_back()),
                }
            }
            assert!(scan.next().is_none());
            drop(scan);
            older.push((view, start));
        }
        for (view, start) in older {
            (0..300)
                .for_each(|key| assert_eq!(tables(&view).get(ROWS, &key).unwrap().as_ref(), start.get(&key)));
            assert_eq!(view.finish(), None);
        }
    }
}

#[test]
fn a_view_that_ends_before_the_next_batch_costs_no_commit() {
    let (mut machine, _) = open();
    write(&mut machine, &[(1, Some("a".to_owned()))]);
    drop(lend(&machine));
    assert!(machine.write(|_| Err("the batch fails".into())).is_err());
    machine.roll_back().unwrap();
    assert_eq!(machine.new_view().get(ROWS, &1).unwrap(), None, "the failure has undone both batches");
}

#[test]
fn a_view_ends_before_it_fills_the_disk() {
    let (mut machine, disk) = open();
    fill(&mut machine, "a");
    disk.set_bytes_max(Some(8 << 20));
    let view = lend(&machine);
    for _ in 0..100 {
        fill(&mut machine, "b");
        machine.sync().unwrap();
    }
    assert!(tables(&view).get(ROWS, &1).unwrap_err().to_string().contains("disk is almost full"));
    assert!(matches!(view.finish(), Some(ReadError::Unreachable { .. })));
    assert_eq!(machine.monitor().unwrap().failure(), None);
}

#[test]
fn a_view_ends_in_the_middle_of_a_scan_if_its_file_is_replaced_or_closed() {
    let (mut machine, _) = open();
    fill(&mut machine, "a");
    let view = lend(&machine);
    let mut scan = tables(&view).range(ROWS, ..).unwrap();
    scan.next().unwrap().unwrap();
    machine.monitor().unwrap().request_rewrite();
    machine.rewrite().unwrap();
    assert!(scan.flatten().count() < 199);
    assert!(view.finish().unwrap().to_string().contains("replaced its database"));

    let view = lend(&machine);
    assert_eq!(tables(&view).range(ROWS, ..).unwrap().flatten().count(), 200);
    drop(machine);
    assert_eq!(view.finish(), Some(ReadError::Stopped));
}
