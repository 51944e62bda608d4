//! Wakes the watches that a change affects. One task per node follows the store, for all clients.
//!
//! A watch has no queue. It remembers the revision that it has reached, and reads the history from there. So
//! a slow client needs no memory.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicI64, Ordering},
    },
};

use bytes::Bytes;
use raft_actor::{Node, Sessions};
use tokio::sync::{Notify, watch};

use crate::store::{Event, Filter, KeyValue, Page, Store, limits::VERSION_BYTES, read_page};

/// The maximum memory for the changes in [`State::recent`]. It is small in tests, so that watches also have
/// to read the store.
const RECENT_BYTES: usize = if cfg!(test) { 1_000 } else { 4 << 20 };

/// The revision after the node has stopped.
pub(super) const STOPPED: i64 = i64::MAX;

/// All watches of a node.
#[derive(Default)]
pub(in crate::api) struct Watches {
    state: Mutex<State>,
    /// All watches know about the changes up to this revision.
    revision: watch::Sender<i64>,
    /// Wakes the notifier when there is a first watch.
    is_used: Notify,
}

#[derive(Default)]
struct State {
    /// The latest changes. Most watches find everything here, so they don't have to read the store.
    recent: VecDeque<Arc<KeyValue>>,
    recent_bytes: usize,
    /// `recent` contains all changes from this revision on.
    first: i64,
    /// All watches. The keys of a range have a common prefix, and its watches are stored under this prefix.
    by_prefix: BTreeMap<(Bytes, u64), Arc<Signal>>,
    /// The number of watches for each length of a prefix.
    lengths: BTreeMap<usize, usize>,
    next_id: u64,
}

/// Tells a watch that there is something to read.
struct Signal {
    filter: Filter,
    /// The first revision that may affect the watch and that it has not noticed yet, or 0.
    unread: AtomicI64,
    /// Wakes the client's stream.
    wake: Arc<Notify>,
}

/// A watch, and how far it has read. Dropping it ends the watch.
pub(super) struct Subscription {
    watches: Arc<Watches>,
    prefix: Bytes,
    id: u64,
    signal: Arc<Signal>,
    /// The next revision to read.
    next: i64,
    /// Whether there may be changes that the watch has not read.
    is_behind: bool,
}

/// Follows the store until the node stops.
pub(in crate::api) async fn notify(node: Node<Sessions<Store>>, watches: Arc<Watches>) {
    let mut next = 0;
    loop {
        if watches.lock().by_prefix.is_empty() {
            watches.is_used.notified().await;
            next = 0;
            continue;
        }
        match node.wait_for(move |store| store.machine().changes(next)).await {
            Ok(found) => next = watches.receive(next, found),
            Err(_) => return watches.skip(next, STOPPED),
        }
    }
}

impl Watches {
    /// Adds a watch. When there is a change for it, `wake` is notified.
    pub(super) fn add(self: &Arc<Watches>, filter: Filter, wake: &Arc<Notify>) -> Subscription {
        let prefix = common_prefix(&filter);
        let signal = Arc::new(Signal { filter, unread: AtomicI64::new(0), wake: Arc::clone(wake) });
        let mut state = self.lock();
        state.next_id += 1;
        let id = state.next_id;
        *state.lengths.entry(prefix.len()).or_default() += 1;
        state.by_prefix.insert((prefix.clone(), id), Arc::clone(&signal));
        drop(state);
        self.is_used.notify_one();
        Subscription { watches: Arc::clone(self), prefix, id, signal, next: 0, is_behind: false }
    }

    /// Returns the revision up to which all watches know about all changes.
    pub(super) fn revision(&self) -> i64 {
        *self.revision.borrow()
    }

    /// Waits until all watches know about the changes up to a revision.
    pub(super) async fn reach(&self, revision: i64) {
        // There is no error, because `self` owns the sender.
        let _ = self.revision.subscribe().wait_for(|reached| *reached >= revision).await;
    }

    /// Reads recent changes, or returns `None` if the caller has to read them from the store.
    pub(super) fn read(&self, first: i64, filter: &Filter) -> Option<Page> {
        let state = self.lock();
        if filter.prev_kv || first < state.first {
            return None;
        }
        let event = |kv: &Arc<KeyValue>| Event { kv: Arc::clone(kv), prev_kv: None };
        Some(read_page(&state.recent, first, self.revision(), |kv| filter.matches(kv).then(|| event(kv))))
    }

    /// Handles what [`Store::changes`] has returned for revision `next`. Returns the next revision to ask
    /// for.
    fn receive(&self, next: i64, found: Result<Page, i64>) -> i64 {
        let revision = match &found {
            Ok(page) => page.revision,
            Err(current) => *current,
        };
        match found {
            Ok(page) => self.publish(page),
            Err(current) => self.skip(next, current),
        }
        revision + 1
    }

    /// Stores new changes, and wakes the watches that want to see them.
    fn publish(&self, page: Page) {
        let mut woken = Vec::new();
        let mut state = self.lock();
        for Event { kv: change, .. } in page.changes {
            state.signals(&change).filter(|signal| signal.set(change.mod_revision)).for_each(|signal| {
                woken.push(Arc::clone(&signal.wake));
            });
            state.recent_bytes += size(&change);
            state.recent.push_back(change);
        }
        while state.recent_bytes > RECENT_BYTES
            && let Some(oldest) = state.recent.pop_front()
        {
            state.recent_bytes -= size(&oldest);
            state.first = oldest.mod_revision + 1;
        }
        // While the state is locked, no watch can read the changes of a later revision than this one.
        self.revision.send_replace(page.revision);
        drop(state);
        woken.iter().for_each(|wake| wake.notify_one());
    }

    /// Continues after `revision`, although nothing is known about the changes since `first`. So each watch
    /// has to read the store.
    fn skip(&self, first: i64, revision: i64) {
        let mut state = self.lock();
        state.recent.clear();
        (state.recent_bytes, state.first) = (0, revision.saturating_add(1));
        self.revision.send_replace(revision);
        for signal in state.by_prefix.values() {
            signal.set(first.max(1));
            signal.wake.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Returns the signals of all watches that want to see a change.
    fn signals<'a>(&'a self, change: &'a KeyValue) -> impl Iterator<Item = &'a Arc<Signal>> {
        let prefixes = self.lengths.range(..=change.key.len()).map(|(length, _)| change.key.slice(..*length));
        let with_prefix =
            |prefix: Bytes| self.by_prefix.range((prefix.clone(), 0)..=(prefix, u64::MAX)).map(|(_, it)| it);
        prefixes.flat_map(with_prefix).filter(|signal| signal.filter.matches(change))
    }
}

impl Signal {
    /// Sets the first unread revision, if there is none yet. Returns whether the stream must be woken.
    fn set(&self, revision: i64) -> bool {
        self.unread.compare_exchange(0, revision, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }
}

impl Subscription {
    pub(super) fn filter(&self) -> &Filter {
        &self.signal.filter
    }

    /// Sets the first revision to read. `revision` is the current one.
    pub(super) fn start(&mut self, first: i64, revision: i64) {
        (self.next, self.is_behind) = (first, first <= revision);
    }

    /// Returns whether the client already knows a later revision than this one.
    pub(super) fn is_ahead_of(&self, revision: i64) -> bool {
        self.next - 1 > revision
    }

    /// Returns the next revision to read, or `None` if there is nothing new. The changes that this call knows
    /// about are not later than [`Watches::revision`] after the call.
    pub(super) fn unread(&mut self) -> Option<i64> {
        if self.signal.unread.load(Ordering::Acquire) > 0 {
            // The notifier holds this lock until it has updated the revision.
            let state = self.watches.lock();
            let first = self.signal.unread.swap(0, Ordering::AcqRel);
            drop(state);
            if !self.is_behind {
                (self.next, self.is_behind) = (self.next.max(first), true);
            }
        }
        self.is_behind.then_some(self.next)
    }

    /// Records that the watch has read everything up to the revision `reached`, and that it tried to read up
    /// to the revision `last`.
    pub(super) fn advance(&mut self, reached: i64, last: i64) {
        (self.next, self.is_behind) = (self.next.max(reached + 1), reached < last);
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut state = self.watches.lock();
        state.by_prefix.remove(&(self.prefix.clone(), self.id));
        if let Some(count) = state.lengths.get_mut(&self.prefix.len()) {
            *count -= 1;
            if *count == 0 {
                state.lengths.remove(&self.prefix.len());
            }
        }
    }
}

/// Returns the prefix that all keys in the range of a watch have.
fn common_prefix(filter: &Filter) -> Bytes {
    if filter.range_end.is_empty() {
        return filter.key.clone();
    }
    if filter.range_end[..] == [0] {
        // The range has no end.
        return Bytes::new();
    }
    let length = filter.key.iter().zip(&filter.range_end).take_while(|(one, other)| one == other).count();
    filter.key.slice(..length)
}

fn size(change: &KeyValue) -> usize {
    change.size() + VERSION_BYTES as usize
}

#[cfg(test)]
mod tests;
