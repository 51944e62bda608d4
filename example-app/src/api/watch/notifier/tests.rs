//! Runs the store, the notifier and several watches in a random order. Each watch must see every change once.

use proptest::{collection::vec, prelude::*};
use raft_actor::ClusterTime;
use raft_actor_testkit::seeds;

use super::*;
use crate::store::{Command, Compact, Put};

#[derive(Clone, Debug)]
enum Step {
    Put(u8),
    Compact(i64),
    Notify,
    /// Opens a watch for some of the keys. It begins this many revisions ago.
    Open(u8, u8, i64),
    Read(usize),
    Close(usize),
}

/// A watch, and everything that it should have seen.
struct Client {
    subscription: Subscription,
    /// The first and the last revision of a read that is in progress.
    reading: Option<(i64, i64)>,
    seen: Vec<i64>,
    first: i64,
}

struct Run {
    store: Store,
    watches: Arc<Watches>,
    /// The next revision for the notifier.
    next: i64,
    /// The revision and the key of each change.
    changes: Vec<(i64, u8)>,
    clients: Vec<Client>,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        6 => (b'a'..=b'd').prop_map(Step::Put),
        1 => (0..6_i64).prop_map(Step::Compact),
        4 => Just(Step::Notify),
        1 => (b'a'..=b'd', b'a'..=b'e', 0..6_i64).prop_map(|(key, end, ago)| Step::Open(key, end, ago)),
        6 => (0..4_usize).prop_map(Step::Read),
        1 => (0..4_usize).prop_map(Step::Close),
    ];
    vec(step, 0..120)
}

impl Run {
    fn new() -> Run {
        let (store, watches) = (Store::default(), Arc::default());
        Run { store, watches, next: 0, changes: Vec::new(), clients: Vec::new() }
    }

    fn step(&mut self, step: Step) {
        let revision = self.store.summary().revision;
        match step {
            Step::Put(key) => {
                let (key_bytes, value) = (vec![key].into(), vec![0; 20].into());
                let put = Command::Put(Put { key: key_bytes, value, ..Put::default() });
                self.store.apply(ClusterTime(0), put).result.expect("the key can be set");
                self.changes.push((revision + 1, key));
            }
            Step::Compact(ago) => {
                let compact = Command::Compact(Compact { revision: revision - ago });
                // This fails if the revision was already compacted.
                let _ = self.store.apply(ClusterTime(0), compact);
            }
            Step::Notify => {
                if let Some(found) = self.store.changes(self.next) {
                    self.next = self.watches.receive(self.next, found);
                }
            }
            Step::Open(key, end, ago) => {
                let range_end = if end > key { vec![end].into() } else { Bytes::new() };
                let filter =
                    Filter { key: vec![key].into(), range_end, prev_kv: ago % 2 == 0, ..Filter::default() };
                let mut subscription = self.watches.add(filter, &Arc::default());
                let next = (revision + 1 - ago).max(self.store.summary().compacted).max(1);
                subscription.start(next, revision);
                self.clients.push(Client { subscription, reading: None, seen: Vec::new(), first: next });
            }
            Step::Read(client) => self.read(client),
            Step::Close(client) if client < self.clients.len() => drop(self.clients.remove(client)),
            Step::Close(_) => {}
        }
    }

    /// Does the same as `WatchStream::prepare`, in two steps. A watch that missed a compacted change ends.
    fn read(&mut self, number: usize) {
        let Some(client) = self.clients.get_mut(number) else { return };
        let Some((next, last)) = client.reading.take() else {
            client.reading = client.subscription.unread().map(|next| (next, self.watches.revision()));
            return;
        };
        let filter = client.subscription.filter();
        let page = self.watches.read(next, filter);
        match page.map_or_else(|| self.store.events(next, last, filter), Ok) {
            Ok(page) => {
                client.subscription.advance(page.revision, last);
                client.seen.extend(page.changes.iter().map(|event| event.kv.mod_revision));
            }
            Err(compacted) => {
                assert!(next < compacted);
                self.clients.remove(number);
            }
        }
    }

    /// Lets all watches catch up, and checks what they have seen.
    fn finish(mut self) {
        while let Some(found) = self.store.changes(self.next) {
            self.next = self.watches.receive(self.next, found);
        }
        for client in (0..self.clients.len()).rev() {
            // A watch first completes its current read, and then notices the later changes.
            (0..6).for_each(|_| self.read(client));
        }
        for client in &self.clients {
            let wanted = |key: u8| {
                let change = KeyValue { key: vec![key].into(), version: 1, ..KeyValue::default() };
                client.subscription.filter().matches(&change)
            };
            let expected = self.changes.iter().filter(|(at, key)| *at >= client.first && wanted(*key));
            assert_eq!(client.seen, expected.map(|(revision, _)| *revision).collect::<Vec<_>>());
        }
        self.clients.clear();
        let state = self.watches.lock();
        assert!(state.by_prefix.is_empty() && state.lengths.is_empty(), "closed watches are forgotten");
    }
}

#[test]
fn small_changes_count_with_all_their_memory() {
    let mut run = Run::new();
    (0..50).flat_map(|_| [Step::Put(b'a'), Step::Notify]).for_each(|step| run.step(step));
    assert!(run.watches.lock().recent.len() <= RECENT_BYTES / VERSION_BYTES as usize);
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: seeds(300) as u32,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn each_watch_sees_every_change_once(steps in steps()) {
        let mut run = Run::new();
        steps.into_iter().for_each(|step| run.step(step));
        run.finish();
    }
}
