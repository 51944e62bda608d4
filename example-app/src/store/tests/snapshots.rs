//! Snapshots of the store, and the encoding of its commands.

use raft_actor::state_machine::StateMachine;

use super::{
    super::{
        AlarmAction, AlarmKind, AlarmRequest, Command, Compact, Compare, CompareTarget, Comparison,
        DeleteRange, LeaseAction, LeaseRequest, Operation, Put, Range, Store, Txn,
    },
    all_keys, apply, delete, put, range, read, store_of,
};

pub(super) fn snapshot_of(store: &Store) -> Vec<u8> {
    let mut bytes = Vec::new();
    StateMachine::snapshot(store).expect("the store has snapshots")(&mut bytes)
        .expect("memory accepts writes");
    bytes
}

pub(super) fn restored(mut snapshot: &[u8]) -> Store {
    let mut store = store_of(&[("old", "content")]);
    store.restore(&mut snapshot).expect("the snapshot is valid");
    store
}

#[test]
fn a_snapshot_contains_the_state_at_the_time_of_the_call() {
    let mut store = store_of(&[("a", "1"), ("b", "2"), ("a", "3")]);
    let before = snapshot_of(&store);
    let snapshot = StateMachine::snapshot(&store).expect("the store has snapshots");
    apply(&mut store, Command::Put(put("a", "later"))).expect("the key can be set");
    apply(&mut store, Command::DeleteRange(delete("b", ""))).expect("the key can be deleted");
    apply(&mut store, Command::Compact(Compact { revision: 6 })).expect("the revision exists");
    let mut bytes = Vec::new();
    snapshot(&mut bytes).expect("memory accepts writes");
    assert_eq!(bytes, before);
    assert_eq!(
        read(&restored(&bytes), Range { revision: 2, ..all_keys() }).expect("it is readable").count,
        1
    );
}

#[test]
fn a_restored_store_has_the_same_digest_and_another_value_changes_it() {
    let digest = |store: &Store| store.digest().unwrap().compute().unwrap();
    let store = store_of(&[("a", "1"), ("b", "2"), ("a", "3")]);
    Store::check_snapshot(&mut snapshot_of(&store).as_slice()).unwrap();
    assert_eq!(digest(&restored(&snapshot_of(&store))), digest(&store));
    assert_ne!(digest(&store_of(&[("a", "0"), ("b", "2"), ("a", "3")])), digest(&store));
}

#[test]
fn an_invalid_snapshot_is_rejected_and_changes_nothing() {
    let valid = snapshot_of(&store_of(&[("a", "1"), ("a", "2"), ("b", "2")]));
    let mut store = store_of(&[("z", "9")]);
    let before = snapshot_of(&store);
    let mut reject = |what: &str, snapshot: &[u8]| {
        assert!(store.restore(&mut &*snapshot).is_err(), "{what}");
        assert!(Store::check_snapshot(&mut &*snapshot).is_err(), "{what}");
        assert_eq!(snapshot_of(&store), before, "{what}");
    };
    for length in 0..valid.len() {
        reject(&format!("the first {length} bytes"), &valid[..length]);
    }
    reject("additional bytes at the end", &[&valid[..], &[0]].concat());
    // After the length of 8 bytes, the header contains the revision, the compacted revision, and the numbers
    // of versions, leases and alarms. A number n of the store's revisions is encoded as 2 * n.
    assert_eq!(valid[..13], [5, 0, 0, 0, 0, 0, 0, 0, 8, 0, 3, 0, 0]);
    for (at, number, what) in [
        (0, 255, "a wrong length"),
        (8, 0, "revision 0"),
        (8, 6, "versions that are newer than the store"),
        (9, 10, "a compaction of a later revision"),
        (10, 2, "too many versions"),
        (10, 4, "too few versions"),
    ] {
        let mut wrong = valid.clone();
        wrong[at] = number;
        reject(what, &wrong);
    }
}

/// If this test fails, nodes with old logs can't start any more.
#[test]
fn the_encoding_of_commands_does_not_change() {
    let compare = Compare {
        key: "k".into(),
        result: Comparison::Greater,
        target: CompareTarget::Mod,
        mod_revision: 300,
        ..Compare::default()
    };
    let success = Operation::Put(Put { prev_kv: true, ignore_lease: true, ..put("k", "w") });
    let failure = Operation::Range(Range { limit: 5, ..range("k", "") });
    let txn = Txn { compare: vec![compare], success: vec![success], failure: vec![failure] };
    let lease = LeaseRequest { id: 7, ttl: 60, keys: true };
    let alarm = AlarmRequest { action: AlarmAction::Activate, member: 1, alarm: AlarmKind::NoSpace };
    let encoded: [(Command, &[u8]); 6] = [
        (Command::Put(put("k", "v")), &[0, 1, 107, 1, 118, 0, 0, 0, 0]),
        (Command::DeleteRange(DeleteRange { prev_kv: true, ..delete("k", "l") }), &[1, 1, 107, 1, 108, 1]),
        (
            Command::Txn(txn),
            &[
                2, 1, 1, 107, 0, 1, 2, 0, 0, 216, 4, 0, 0, 1, 1, 1, 107, 1, 119, 0, 1, 0, 1, 1, 0, 1, 107, 0,
                10, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
            ],
        ),
        (Command::Compact(Compact { revision: 7 }), &[3, 14]),
        (Command::Lease(LeaseAction::KeepAlive, lease), &[4, 1, 14, 120, 1]),
        (Command::Alarm(alarm), &[5, 1, 2, 1]),
    ];
    for (command, bytes) in encoded {
        assert_eq!(postcard::to_vec(&command).as_deref(), Ok(bytes));
        assert_eq!(postcard::from_bytes(bytes), Ok(command));
    }
}
