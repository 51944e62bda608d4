//! Applies random commands to the store, and to a simple model that has a full copy of the data for every
//! revision, and a list of all changes.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use proptest::{collection::vec, prelude::*};
use raft_actor::{ClusterTime, Position, StateMachine};
use raft_actor_testkit::seeds;

use super::{
    super::{
        Command, Compact, DeleteRange, Event, Filter, KeyValue, LeaseAction, LeaseRequest, Operation, Put,
        Range, Response, Store, StoreError, Txn,
    },
    apply, apply_txn, put, read,
    snapshots::{restored, snapshot_of},
    store_of,
};

type Map = BTreeMap<Bytes, KeyValue>;

#[derive(Default)]
struct Model {
    /// The data at revisions 1, 2, 3 and so on.
    revisions: Vec<Map>,
    compacted: i64,
    /// Every change. A deletion has the version 0.
    changes: Vec<KeyValue>,
    /// The TTL of each lease in seconds, and the time at which it expires in milliseconds.
    leases: BTreeMap<i64, (i64, u64)>,
}

impl Model {
    fn revision(&self) -> i64 {
        self.revisions.len() as i64
    }

    fn apply(&mut self, operations: &[Operation]) {
        let next = self.revision() + 1;
        let mut map = self.revisions[self.revisions.len() - 1].clone();
        let mut changes = Vec::new();
        for operation in operations {
            match operation {
                Operation::Put(put) => {
                    let old = map.get(&put.key);
                    let kv = KeyValue {
                        key: put.key.clone(),
                        create_revision: old.map_or(next, |old| old.create_revision),
                        mod_revision: next,
                        version: old.map_or(1, |old| old.version + 1),
                        value: put.value.clone(),
                        lease: put.lease,
                        order: changes.len() as u32,
                    };
                    map.insert(put.key.clone(), kv.clone());
                    changes.push(kv);
                }
                Operation::DeleteRange(delete) => {
                    for (key, _) in map.extract_if(.., |key, _| is_in(key, &delete.key, &delete.range_end)) {
                        let order = changes.len() as u32;
                        changes.push(KeyValue { key, mod_revision: next, order, ..KeyValue::default() });
                    }
                }
                Operation::Range(_) | Operation::Txn(_) => {}
            }
        }
        if !changes.is_empty() {
            self.revisions.push(map);
            self.changes.append(&mut changes);
        }
    }

    /// Deletes a lease and its keys.
    fn revoke(&mut self, id: i64) -> bool {
        let with_lease = self.revisions[self.revisions.len() - 1].values().filter(|kv| kv.lease == id);
        let delete = |kv: &KeyValue| DeleteRange { key: kv.key.clone(), ..DeleteRange::default() };
        let operations: Vec<_> = with_lease.map(|kv| Operation::DeleteRange(delete(kv))).collect();
        let has_existed = self.leases.remove(&id).is_some();
        self.apply(&operations);
        has_existed
    }

    fn next_deadline(&self) -> Option<(u64, i64)> {
        self.leases.iter().map(|(id, (_, expires))| (*expires, *id)).min()
    }

    fn lease(&mut self, now: u64, action: LeaseAction, request: LeaseRequest) {
        let LeaseRequest { id, ttl, .. } = request;
        match action {
            LeaseAction::Grant => drop(self.leases.insert(id, (ttl, now + ttl as u64 * 1000))),
            LeaseAction::KeepAlive => {
                if let Some((ttl, expires)) = self.leases.get_mut(&id) {
                    *expires = now + *ttl as u64 * 1000;
                }
            }
            LeaseAction::TimeToLive => {}
            LeaseAction::Revoke => assert!(self.revoke(id)),
        }
    }

    fn compact(&mut self, revision: i64) -> Result<(), StoreError> {
        if revision <= self.compacted {
            return Err(StoreError::Compacted);
        }
        if revision > self.revision() {
            return Err(StoreError::FutureRevision);
        }
        self.compacted = revision;
        Ok(())
    }

    fn read(&self, range: &Range) -> Result<Vec<KeyValue>, StoreError> {
        let revision = if range.revision == 0 { self.revision() } else { range.revision };
        if revision < self.compacted {
            return Err(StoreError::Compacted);
        }
        let map = &self.revisions[revision as usize - 1];
        Ok(map.values().filter(|kv| is_in(&kv.key, &range.key, &range.range_end)).cloned().collect())
    }
}

fn is_in(key: &[u8], first: &[u8], end: &[u8]) -> bool {
    match end {
        [] => key == first,
        [0] => key >= first,
        end => key >= first && key < end,
    }
}

fn some_key() -> impl Strategy<Value = Bytes> {
    vec(b'a'..=b'c', 1..3).prop_map(Bytes::from)
}

fn some_end() -> impl Strategy<Value = Bytes> {
    prop_oneof![Just(Bytes::new()), Just(Bytes::from_static(b"\0")), some_key()]
}

fn some_put() -> impl Strategy<Value = Put> {
    let lease = prop_oneof![3 => Just(0), 1 => 1..4_i64];
    (some_key(), vec(any::<u8>(), 0..4), lease).prop_map(|(key, value, lease)| Put {
        key,
        value: value.into(),
        lease,
        ..Put::default()
    })
}

fn some_delete() -> impl Strategy<Value = DeleteRange> {
    (some_key(), some_end()).prop_map(|(key, range_end)| DeleteRange { key, range_end, prev_kv: false })
}

fn some_operation() -> impl Strategy<Value = Operation> {
    prop_oneof![2 => some_put().prop_map(Operation::Put), 1 => some_delete().prop_map(Operation::DeleteRange)]
}

fn some_lease() -> impl Strategy<Value = Command> {
    let action = prop_oneof![
        4 => Just(LeaseAction::Grant),
        2 => Just(LeaseAction::KeepAlive),
        1 => Just(LeaseAction::Revoke),
    ];
    (action, 1..4_i64, 2..9_i64)
        .prop_map(|(action, id, ttl)| Command::Lease(action, LeaseRequest { id, ttl, keys: false }))
}

fn some_command() -> impl Strategy<Value = Command> {
    prop_oneof![
        4 => some_put().prop_map(Command::Put),
        2 => some_delete().prop_map(Command::DeleteRange),
        3 => some_lease(),
        1 => (0..20_i64).prop_map(|revision| Command::Compact(Compact { revision })),
        1 => vec(some_operation(), 0..4)
            .prop_map(|success| Command::Txn(Txn { success, ..Txn::default() })),
    ]
}

fn config() -> ProptestConfig {
    ProptestConfig { cases: seeds(100) as u32, failure_persistence: None, ..ProptestConfig::default() }
}

/// Compares what a watch sees from a revision on.
fn check_watch(model: &Model, store: &Store, first: i64, key: &str, end: &str) {
    let Range { key, range_end, .. } = super::range(key, end);
    let filter = Filter { key, range_end, prev_kv: true, ..Filter::default() };
    let is_wanted = |kv: &&KeyValue| is_in(&kv.key, &filter.key, &filter.range_end);
    let changes = model.changes.iter().filter(|kv| kv.mod_revision >= first).filter(is_wanted);
    let previous = |kv: &KeyValue| {
        let before = model.revisions[kv.mod_revision as usize - 2].get(&kv.key);
        // A compaction keeps only the versions that were current at its revision or later.
        before.filter(|_| kv.mod_revision > model.compacted).cloned()
    };
    let expected: Vec<_> = changes.map(|kv| (kv.clone(), previous(kv))).collect();
    let found = store.events(first, model.revision(), &filter).map(|page| {
        assert_eq!(page.revision, model.revision());
        let parts = |event: Event| ((*event.kv).clone(), event.prev_kv.map(Arc::unwrap_or_clone));
        page.changes.into_iter().map(parts).collect()
    });
    let is_compacted = first < model.compacted;
    assert_eq!(found, if is_compacted { Err(model.compacted) } else { Ok(expected) }, "from {first} on");
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn the_store_equals_the_model_at_every_readable_revision(
        commands in vec((0..2_000_u64, some_command()), 0..40),
    ) {
        let (mut store, mut model) =
            (Store::default(), Model { revisions: vec![Map::new()], ..Model::default() });
        let mut now = 0;
        for (pause, command) in commands {
            now += pause;
            let deadline = store.next_deadline().map(|time| time.0);
            prop_assert_eq!(deadline, model.next_deadline().map(|(expires, _)| expires));
            if store.next_deadline().is_some_and(|deadline| deadline.0 <= now) {
                store.fire(Position::default().with_time(ClusterTime(now)));
            }
            while let Some((_, id)) = model.next_deadline().filter(|(expires, _)| *expires <= now) {
                model.revoke(id);
            }
            let is_ok = store.apply(ClusterTime(now), command.clone()).result.map(|_| ());
            match command {
                Command::Compact(compact) => prop_assert_eq!(is_ok, model.compact(compact.revision)),
                _ if is_ok.is_err() => {}
                Command::Put(put) => model.apply(&[Operation::Put(put)]),
                Command::DeleteRange(delete) => model.apply(&[Operation::DeleteRange(delete)]),
                Command::Txn(txn) => model.apply(&txn.success),
                Command::Lease(action, request) => model.lease(now, action, request),
                Command::Alarm(_) => {}
            }
            prop_assert_eq!(store.summary().revision, model.revision());
        }
        let restored = restored(&snapshot_of(&store));
        prop_assert_eq!(restored.summary(), store.summary());
        for revision in 0..=model.revision() {
            let hash = |store: &Store| store.hash(revision).map(|hash| hash());
            prop_assert_eq!(hash(&restored), hash(&store));
            for (key, end) in [("\0", "\0"), ("a", ""), ("ab", "c"), ("b", "a")] {
                let range = Range { revision, ..super::range(key, end) };
                let expected = model.read(&range);
                for store in [&store, &restored] {
                    let found = read(store, range.clone()).map(|reply| {
                        assert_eq!(reply.count as usize, reply.kvs.len());
                        reply.kvs.into_iter().map(Arc::unwrap_or_clone).collect::<Vec<_>>()
                    });
                    prop_assert_eq!(&found, &expected, "{:?}", range);
                }
                for store in [&store, &restored] {
                    check_watch(&model, store, revision, key, end);
                }
            }
        }
        // Leases continue after a restore, with the same keys.
        let (mut store, mut restored) = (store, restored);
        for store in [&mut store, &mut restored] {
            store.fire(Position::default().with_time(ClusterTime(now + 4_000)));
        }
        prop_assert_eq!(snapshot_of(&restored), snapshot_of(&store));
    }

    #[test]
    fn a_transaction_that_fails_changes_nothing(
        commands in vec(some_command(), 0..20),
        mut success in vec(some_operation(), 0..6),
    ) {
        let mut store = store_of(&[("a", "1")]);
        for command in commands {
            let _ = apply(&mut store, command);
        }
        let before = (snapshot_of(&store), store.summary());
        let impossible = Put { ignore_value: true, ..put("missing", "") };
        success.push(Operation::Put(impossible));
        let result = apply_txn(&mut store, Txn { success, ..Txn::default() });
        prop_assert!(result.is_err());
        prop_assert_eq!((snapshot_of(&store), store.summary()), before);
    }

    #[test]
    fn commands_and_responses_can_be_encoded_and_decoded(command in some_command()) {
        let encoded = postcard::to_vec(&command).expect("every command can be encoded");
        let decoded: Command = postcard::from_bytes(&encoded).expect("every command can be decoded");
        prop_assert_eq!(&decoded, &command);
        let response = Store::default().apply(ClusterTime(3), command);
        let encoded = postcard::to_vec(&response).expect("every response can be encoded");
        let decoded: Response = postcard::from_bytes(&encoded).expect("every response can be decoded");
        prop_assert_eq!(decoded, response);
    }
}
