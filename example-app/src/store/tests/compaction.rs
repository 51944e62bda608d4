//! Tests which versions a compaction deletes, and when it is due. The model checks which ones stay readable.

use super::{
    super::{Command, Compact, Store, limits::COMPACTION_STEP},
    apply, delete, put, store_of,
};

fn compact(store: &mut Store, revision: i64) {
    apply(store, Command::Compact(Compact { revision })).expect("the revision can be compacted");
}

/// Creates a store in which the same ten keys were set `changes` times.
fn store_with_changes(changes: usize) -> Store {
    let mut store = Store::default();
    for change in 0..changes {
        apply(&mut store, Command::Put(put(&format!("key {}", change % 10), "value")))
            .expect("the key can be set");
    }
    store
}

#[test]
fn a_compaction_frees_the_memory_of_old_versions_and_deleted_keys() {
    let mut store = store_of(&[("a", "1"), ("a", "2"), ("b", "3"), ("b", "4")]);
    apply(&mut store, Command::DeleteRange(delete("b", ""))).expect("the key can be deleted");
    let one_version = store_of(&[("a", "2")]).summary().bytes;
    assert_eq!((store.summary().bytes, store.summary().live_bytes), (5 * one_version - 1, one_version));
    compact(&mut store, 6);
    // The deletion itself stays until a later revision is compacted.
    assert_eq!(store.summary().bytes, 2 * one_version - 1);
    apply(&mut store, Command::Put(put("a", "5"))).expect("the key can be set");
    compact(&mut store, 7);
    assert_eq!((store.summary().bytes, store.summary().live_bytes), (one_version, one_version));
}

#[test]
fn a_long_compaction_has_several_steps() {
    let mut store = store_with_changes(COMPACTION_STEP * 11 / 10);
    let last = store.summary().revision;
    let steps = store.compaction_steps(last);
    assert_eq!(steps, [COMPACTION_STEP as i64 + 2]);
    assert!(store.compaction_steps(1000).is_empty());
    assert!(store.compaction_steps(last + 1).is_empty(), "a rejected compaction deletes nothing");
    for step in steps {
        compact(&mut store, step);
    }
    assert!(store.compaction_steps(last).is_empty());
    compact(&mut store, last);
    assert_eq!(store.summary().bytes, store.summary().live_bytes);
}

#[test]
fn a_compaction_is_due_if_old_versions_need_much_of_the_quota() {
    let mut store = store_with_changes(1000);
    let bytes = store.summary().bytes;
    assert_eq!(store.due_compaction(bytes * 2, 0), None);
    let half = store.due_compaction(bytes, 0).expect("a compaction is due");
    assert_eq!(half, 502);
    compact(&mut store, half);
    assert_eq!(store.due_compaction(bytes, 0), None);
    let last = store.summary().revision;
    compact(&mut store, last);
    assert_eq!(store.due_compaction(store.summary().bytes, 0), None, "there are no old versions");
}

#[test]
fn a_compaction_is_due_if_there_are_twice_as_many_revisions_as_wanted() {
    let mut store = store_with_changes(100);
    assert_eq!(store.due_compaction(u64::MAX, 0), None);
    assert_eq!(store.due_compaction(u64::MAX, 51), None);
    assert_eq!(store.due_compaction(u64::MAX, 10), Some(91));
    compact(&mut store, 91);
    assert_eq!(store.due_compaction(u64::MAX, 10), None);
}
