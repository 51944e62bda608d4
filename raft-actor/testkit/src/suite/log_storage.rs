//! Conformance suite for [`LogStorage`]: one check per rule of its contract.
//!
//! [`check_strict`] runs all checks. For each check, it calls `fresh` to create a new, empty storage. `fresh`
//! returns a function that opens this storage. The suite calls that function several times, and each time
//! drops the open storage first. `block_on` runs a future to completion on your runtime.
//!
//! ```
//! use raft_actor_testkit::{MemoryLog, suite::log_storage};
//!
//! let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
//! log_storage::check_strict(
//!     || {
//!         let log = MemoryLog::new();
//!         async move || log.clone()
//!     },
//!     |future| runtime.block_on(future),
//!     &["LogState::incarnation", "LogStorage::scrubber", "LogStorage::erase"],
//! );
//! ```

use std::{future::Future, pin::Pin};

use bytes::Bytes;

use super::{
    optional::{allow_only, scrub},
    samples::{self, assert_same},
};
use raft_actor::{
    entry::{Entries, Entry, LogState, LogWrite, Payload, TermMap},
    internal::missing::{Method, MissingMethods},
    membership::Membership,
    storage::{Erasure, LogStorage, StorageError},
    types::{HardState, LogId, LogIndex, NodeId, Term},
};

/// A future that stays on one thread.
pub type LocalFuture<'a> = Pin<Box<dyn Future<Output = ()> + 'a>>;

/// Checks the contract, every field and every optional method that is not [`omitted`](crate::suite).
/// Panics if a check fails.
pub fn check_strict<L, Open>(fresh: impl Fn() -> Open, block_on: impl Fn(LocalFuture<'_>), omitted: &[&str])
where
    L: LogStorage,
    Open: AsyncFnMut() -> L,
{
    macro_rules! run {
        ($($line:ident),* $(,)?) => {
            $(
                println!("log storage: {}", stringify!($line));
                block_on(Box::pin(async { $line(&mut fresh()).await }));
            )*
        };
    }
    run![
        a_new_storage_is_empty,
        completed_writes_are_recovered,
        a_write_can_contain_hard_state_and_entries,
        writes_of_a_group_are_applied_in_order,
        a_write_truncates_before_it_appends,
        a_write_can_only_truncate,
        an_empty_write_changes_nothing,
        a_write_with_a_gap_is_rejected,
        a_read_returns_the_requested_range,
        a_read_respects_bytes_max_but_returns_at_least_one_entry,
        reading_missing_entries_is_an_error,
        a_purge_keeps_the_id_of_the_last_purged_entry,
        a_purge_can_go_beyond_the_end,
        terms_and_memberships_follow_truncation_and_purge,
        large_payloads_are_recovered,
        many_small_writes_are_recovered,
    ];
    for seed in 0..crate::seeds(3) {
        println!("log storage: random_operations_match_a_model, seed {seed}");
        block_on(Box::pin(async { random_operations_match_a_model(&mut fresh(), seed).await }));
    }
    let lacking = MissingMethods::default();
    block_on(Box::pin(async {
        let first = every_field_is_recovered(&mut fresh()).await;
        let second = open(&mut fresh()).await.1.incarnation;
        assert!(first != second || first == 0, "each new storage chooses a random incarnation");
        lacking.add_if(first == 0, Method::Incarnation);
        records_are_recovered(&mut fresh(), &lacking).await;
        maintenance_keeps_the_log(&mut fresh(), &lacking).await;
    }));
    allow_only(&lacking, omitted);
}

async fn open<L: LogStorage>(reopen: &mut impl AsyncFnMut() -> L) -> (L, LogState) {
    let mut log = reopen().await;
    let state = log.recover().await.expect("a storage that was closed can be opened");
    (log, state)
}

/// Closes the storage, opens it again, and compares its contents with the model.
async fn reopened<L: LogStorage>(reopen: &mut impl AsyncFnMut() -> L, log: L, model: &Model) -> L {
    drop(log);
    let (mut log, state) = open(reopen).await;
    model.check(&mut log, &state).await;
    log
}

/// Writes to the storage and to the model.
pub(super) async fn write<L: LogStorage + ?Sized>(log: &mut L, model: &mut Model, writes: &[LogWrite]) {
    log.write(writes).await.expect("a write succeeds if it leaves no gap after its truncation");
    for write in writes {
        model.write(write);
    }
}

/// Returns a command whose payload contains its index and term.
fn command(index: u64, term: u64) -> Entry {
    let payload = Payload::Command(Bytes::from(format!("command {index} of term {term}")));
    Entry::new(LogId::new(Term(term), LogIndex(index)), payload)
}

pub(super) fn commands(from: u64, to: u64, term: u64) -> Vec<Entry> {
    (from..=to).map(|index| command(index, term)).collect()
}

fn membership(index: u64, term: u64, nodes: u64) -> Entry {
    let members = (1..=nodes).map(|node| (NodeId(node), format!("host-{node}:1")));
    let membership = Membership::new(members).expect("the members are valid");
    Entry::new(LogId::new(Term(term), LogIndex(index)), Payload::Membership(Box::new(membership)))
}

pub(super) fn term_and_vote(term: u64, vote: Option<u64>) -> LogWrite {
    let hard_state = Some(HardState { term: Term(term), voted_for: vote.map(NodeId), fence: None });
    LogWrite { hard_state, ..LogWrite::default() }
}

pub(super) fn append(entries: Vec<Entry>) -> LogWrite {
    LogWrite { entries: entries.into(), ..LogWrite::default() }
}

pub(super) fn truncate(from: u64, entries: Vec<Entry>) -> LogWrite {
    LogWrite { truncate_from: Some(LogIndex(from)), ..append(entries) }
}

/// The expected contents of the storage, in the simplest possible representation.
#[derive(Clone, Debug, Default)]
pub(super) struct Model {
    pub(super) hard_state: HardState,
    pub(super) purged: LogId,
    pub(super) entries: Vec<Entry>,
}

impl Model {
    pub(super) fn last(&self) -> LogId {
        self.entries.last().map_or(self.purged, |entry| entry.id)
    }

    pub(super) fn write(&mut self, write: &LogWrite) {
        self.hard_state = write.hard_state.unwrap_or(self.hard_state);
        if let Some(from) = write.truncate_from {
            self.entries.retain(|entry| entry.id.index < from);
        }
        self.entries.extend(write.entries.iter().cloned());
    }

    pub(super) fn purge(&mut self, through: LogId) {
        self.purged = through;
        self.entries.retain(|entry| entry.id.index > through.index);
    }

    pub(super) async fn check<L: LogStorage + ?Sized>(&self, log: &mut L, state: &LogState) {
        let terms = TermMap::new(self.purged);
        let mut expected = LogState { hard_state: self.hard_state, terms, ..LogState::default() };
        self.entries.iter().for_each(|entry| expected.push(entry));
        assert!(
            self.entries.ends_with(&state.tail),
            "the tail contains the newest entries: {:?}",
            state.tail
        );
        assert_eq!(state.hard_state, self.hard_state, "`recover` returns the last written hard state");
        let found = LogState { tail: Entries::empty(), incarnation: 0, ..state.clone() };
        assert_eq!(found, expected, "`recover` returns the log after all completed writes and purges");
        if let (Some(first), Some(last)) = (self.entries.first(), self.entries.last()) {
            let all =
                log.read(first.id.index, last.id.index, u64::MAX).await.expect("the entries can be read");
            if *all != *self.entries {
                assert_same(&*all, &*self.entries, "`read` returns the entries as they were written");
            }
        }
    }
}

/// Checks that a new storage is empty, and that its incarnation never changes.
async fn a_new_storage_is_empty<L: LogStorage>(reopen: &mut impl AsyncFnMut() -> L) {
    let (log, state) = open(reopen).await;
    let incarnation = state.incarnation;
    assert_eq!(state, LogState { incarnation, ..LogState::default() }, "a new storage is empty");
    drop(reopened(reopen, log, &Model::default()).await);
    assert_eq!(open(reopen).await.1.incarnation, incarnation, "the incarnation stays the same");
}

/// Checks that completed writes survive reopening: hard state, all kinds of entries, truncation, purge.
async fn completed_writes_are_recovered<L: LogStorage>(reopen: &mut impl AsyncFnMut() -> L) {
    let mut model = Model::default();
    let (mut log, _) = open(reopen).await;
    let noop = Entry::new(LogId::new(Term(1), LogIndex(2)), Payload::Noop);
    let steps = [
        term_and_vote(1, Some(3)),
        append(vec![membership(1, 1, 3), noop]),
        append(commands(3, 9, 1)),
        term_and_vote(2, None),
        truncate(6, commands(6, 7, 2)),
        term_and_vote(2, Some(u64::MAX)),
        append(vec![membership(8, 2, 5)]),
    ];
    for step in steps {
        write(&mut log, &mut model, &[step]).await;
        log = reopened(reopen, log, &model).await;
    }
    log.purge(LogId::new(Term(1), LogIndex(4))).await.expect("existing entries can be purged");
    model.purge(LogId::new(Term(1), LogIndex(4)));
    let log = reopened(reopen, log, &model).await;
    reopened(reopen, log, &model).await;
}

/// Checks a write that contains both a hard state and entries.
async fn a_write_can_contain_hard_state_and_entries<L: LogStorage>(reopen: &mut impl AsyncFnMut() -> L) {
    let mut model = Model::default();
    let (mut log, _) = open(reopen).await;
    let both = LogWrite { entries: commands(1, 3, 7).into(), ..term_and_vote(7, Some(2)) };
    write(&mut log, &mut model, &[both]).await;
    reopened(reopen, log, &model).await;
}

/// Checks several writes in one call, where later writes truncate entries of earlier ones.
async fn writes_of_a_group_are_applied_in_order<L: LogStorage>(reopen: &mut impl AsyncFnMut() -> L) {
    let mut model = Model::default();
    let (mut log, _) = open(reopen).await;
    let group = [
        term_and_vote(1, None),
        append(commands(1, 5, 1)),
        append(commands(6, 8, 1)),
        term_and_vote(2, Some(1)),
        truncate(7, commands(7, 9, 2)),
        truncate(4, vec![]),
        append(commands(4, 6, 2)),
        truncate(20, vec![]),
    ];
    write(&mut log, &mut model, &group).await;
    let mut log = reopened(reopen, log, &model).await;
    let again = [append(commands(7, 9, 2)), truncate(2, commands(2, 3, 2)), truncate(3, commands(3, 5, 2))];
    write(&mut log, &mut model, &again).await;
    reopened(reopen, log, &model).await;
}

/// Raft §5.3: checks that one write can replace a conflicting suffix of the log.
async fn a_write_truncates_before_it_appends<L: LogStorage>(reopen: &mut impl AsyncFnMut() -> L) {
    let mut model = Model::default();
    let (mut log, _) = open(reopen).await;
    write(&mut log, &mut model, &[term_and_vote(1, None), append(commands(1, 10, 1))]).await;
    write(&mut log, &mut model, &[term_and_vote(2, None), truncate(1, commands(1, 3, 2))]).await;
    write(&mut log, &mut model, &[truncate(4, commands(4, 5, 2))]).await;
    reopened(reopen, log, &model).await;
}

/// Checks a write that only truncates.
async fn a_write_can_only_truncate<L: LogStorage>(reopen: &mut impl AsyncFnMut() -> L) {
    let mut model = Model::default();
    let (mut log, _) = open(reopen).await;
    write(&mut log, &mut model, &[term_and_vote(1, None), append(commands(1, 10, 1))]).await;
    write(&mut log, &mut model, &[truncate(5, vec![])]).await;
    let mut log = reopened(reopen, log, &model).await;
    write(&mut log, &mut model, &[truncate(1, vec![])]).await;
    let mut log = reopened(reopen, log, &model).await;
    write(&mut log, &mut model, &[append(commands(1, 2, 1))]).await;
    reopened(reopen, log, &model).await;
}

/// Checks a call without writes, and a write without contents.
async fn an_empty_write_changes_nothing<L: LogStorage>(reopen: &mut impl AsyncFnMut() -> L) {
    let mut model = Model::default();
    let (mut log, _) = open(reopen).await;
    write(&mut log, &mut model, &[]).await;
    write(&mut log, &mut model, &[LogWrite::default(), LogWrite::default()]).await;
    let mut log = reopened(reopen, log, &model).await;
    write(&mut log, &mut model, &[term_and_vote(1, None), append(commands(1, 2, 1))]).await;
    write(&mut log, &mut model, &[LogWrite::default()]).await;
    reopened(reopen, log, &model).await;
}

/// Checks that a write or group of writes with a gap is rejected and changes nothing.
async fn a_write_with_a_gap_is_rejected<L: LogStorage>(reopen: &mut impl AsyncFnMut() -> L) {
    let mut model = Model::default();
    let (mut log, _) = open(reopen).await;
    write(&mut log, &mut model, &[term_and_vote(1, None), append(commands(1, 5, 1))]).await;
    let gaps = [
        vec![append(commands(7, 8, 1))],
        vec![append(commands(5, 6, 1))],
        vec![term_and_vote(9, Some(9)), append(commands(6, 7, 1)), append(commands(9, 9, 1))],
        vec![truncate(3, commands(4, 5, 1))],
        vec![append(vec![command(6, 1), command(8, 1)])],
    ];
    for gap in gaps {
        let result = log.write(&gap).await;
        assert!(result.is_err(), "a write with a gap must be rejected, but {gap:?} returned {result:?}");
        log = reopened(reopen, log, &model).await;
    }
    write(&mut log, &mut model, &[append(commands(6, 6, 1))]).await;
    reopened(reopen, log, &model).await;
}

/// Checks that a read returns `first` through `last`, no matter how the entries were written.
async fn a_read_returns_the_requested_range<L: LogStorage>(reopen: &mut impl AsyncFnMut() -> L) {
    let mut model = Model::default();
    let (mut log, _) = open(reopen).await;
    write(&mut log, &mut model, &[term_and_vote(1, None)]).await;
    for (from, to) in [(1, 1), (2, 4), (5, 12), (13, 13), (14, 20)] {
        write(&mut log, &mut model, &[append(commands(from, to, 1))]).await;
    }
    for round in 0..2 {
        for first in 1..=20 {
            for last in first..=20 {
                let read = log
                    .read(LogIndex(first), LogIndex(last), u64::MAX)
                    .await
                    .expect("the entries can be read");
                assert_eq!(
                    *read,
                    *commands(first, last, 1),
                    "`read` returns {first} to {last}, round {round}"
                );
            }
        }
        log = reopened(reopen, log, &model).await;
    }
}

/// Checks that the limit counts `size_bytes`, and that a read returns at least one entry.
async fn a_read_respects_bytes_max_but_returns_at_least_one_entry<L: LogStorage>(
    reopen: &mut impl AsyncFnMut() -> L,
) {
    let mut model = Model::default();
    let (mut log, _) = open(reopen).await;
    write(&mut log, &mut model, &[term_and_vote(1, None), append(commands(1, 5, 1))]).await;
    write(&mut log, &mut model, &[append(commands(6, 9, 1))]).await;
    let all: Entries = commands(1, 9, 1).into();
    let mut bytes = 0;
    for count in 1..=9_usize {
        bytes += all[count - 1].size_bytes();
        for (bytes_max, expected) in [(bytes, count), (bytes - 1, (count - 1).max(1))] {
            let read = log.read(LogIndex(1), LogIndex(9), bytes_max).await.expect("the entries can be read");
            assert_eq!(*read, all[..expected], "`read` returns the entries that fit into {bytes_max} bytes");
        }
    }
    let read = log.read(LogIndex(3), LogIndex(9), 0).await.expect("a read returns at least one entry");
    assert_eq!(*read, all[2..3], "`read` returns one entry if none fits");
}

/// Checks that reading purged, truncated or missing entries returns an error, not an empty result.
async fn reading_missing_entries_is_an_error<L: LogStorage>(reopen: &mut impl AsyncFnMut() -> L) {
    let mut model = Model::default();
    let (mut log, _) = open(reopen).await;
    assert!(log.read(LogIndex(1), LogIndex(1), 100).await.is_err(), "a new log has no entry 1");
    drop(log);
    let (mut log, _) = open(reopen).await;
    write(&mut log, &mut model, &[term_and_vote(1, None), append(commands(1, 9, 1)), truncate(8, vec![])])
        .await;
    log.purge(LogId::new(Term(1), LogIndex(3))).await.expect("existing entries can be purged");
    model.purge(LogId::new(Term(1), LogIndex(3)));
    for (first, last) in [(0, 5), (1, 5), (3, 5), (8, 8), (4, 8), (9, 12), (u64::MAX, u64::MAX)] {
        let read = log.read(LogIndex(first), LogIndex(last), u64::MAX).await;
        assert!(read.is_err(), "a read of missing entries fails: {first} to {last} returned {read:?}");
        log = reopened(reopen, log, &model).await;
    }
}

/// Checks that `recover` returns the last purged entry's term, and that appending continues after it.
async fn a_purge_keeps_the_id_of_the_last_purged_entry<L: LogStorage>(reopen: &mut impl AsyncFnMut() -> L) {
    let mut model = Model::default();
    let (mut log, _) = open(reopen).await;
    write(&mut log, &mut model, &[term_and_vote(2, Some(1)), append(commands(1, 5, 1))]).await;
    write(&mut log, &mut model, &[append(commands(6, 10, 2))]).await;
    for (index, term) in [(3, 1), (5, 1), (7, 2), (10, 2)] {
        let through = LogId::new(Term(term), LogIndex(index));
        log.purge(through).await.expect("existing entries can be purged");
        log.purge(through).await.expect("the same entries can be purged again");
        log.purge(LogId::new(Term(1), LogIndex(1))).await.expect("older entries can be purged again");
        model.purge(through);
        log = reopened(reopen, log, &model).await;
    }
    assert_eq!(model.last(), LogId::new(Term(2), LogIndex(10)));
    write(&mut log, &mut model, &[append(commands(11, 12, 2))]).await;
    reopened(reopen, log, &model).await;
}

/// Checks a purge beyond the end of the log, which happens after a snapshot from another node. The log is
/// then empty and continues after the purged position.
async fn a_purge_can_go_beyond_the_end<L: LogStorage>(reopen: &mut impl AsyncFnMut() -> L) {
    let mut model = Model::default();
    let (mut log, _) = open(reopen).await;
    write(&mut log, &mut model, &[term_and_vote(4, None), append(commands(1, 5, 1))]).await;
    let through = LogId::new(Term(3), LogIndex(100));
    log.purge(through).await.expect("a purge can go beyond the end");
    model.purge(through);
    let mut log = reopened(reopen, log, &model).await;
    write(&mut log, &mut model, &[append(commands(101, 103, 4))]).await;
    reopened(reopen, log, &model).await;
}

/// Checks that the terms and memberships in the result of `recover` match the remaining entries.
async fn terms_and_memberships_follow_truncation_and_purge<L: LogStorage>(
    reopen: &mut impl AsyncFnMut() -> L,
) {
    let mut model = Model::default();
    let (mut log, _) = open(reopen).await;
    let mut entries = vec![membership(1, 1, 1)];
    entries.extend(commands(2, 4, 1));
    entries.push(membership(5, 2, 3));
    entries.extend(commands(6, 8, 4));
    entries.push(membership(9, 4, 5));
    write(&mut log, &mut model, &[term_and_vote(4, None), append(entries)]).await;
    let mut log = reopened(reopen, log, &model).await;
    write(&mut log, &mut model, &[term_and_vote(5, None), truncate(8, commands(8, 9, 5))]).await;
    let mut log = reopened(reopen, log, &model).await;
    write(&mut log, &mut model, &[truncate(5, vec![membership(5, 5, 2)])]).await;
    let mut log = reopened(reopen, log, &model).await;
    for index in [2, 4, 5] {
        let id = model.entries.iter().find(|entry| entry.id.index == LogIndex(index)).map(|entry| entry.id);
        let id = id.expect("the entry is in the model");
        log.purge(id).await.expect("existing entries can be purged");
        model.purge(id);
        log = reopened(reopen, log, &model).await;
    }
    write(&mut log, &mut model, &[append(commands(6, 6, 5))]).await;
    reopened(reopen, log, &model).await;
}

/// Checks payloads of 0 bytes to 3 MiB, including payloads that contain only zeros.
async fn large_payloads_are_recovered<L: LogStorage>(reopen: &mut impl AsyncFnMut() -> L) {
    let mut model = Model::default();
    let (mut log, _) = open(reopen).await;
    write(&mut log, &mut model, &[term_and_vote(1, None)]).await;
    let sizes = [0, 1, 7, 8, 511, 512, 4095, 4096, 65_536, 1 << 20, 3 << 20];
    for (number, size) in sizes.into_iter().enumerate() {
        for (half, byte) in [(1, 0), (2, 0xa5)] {
            let id = LogId::new(Term(1), LogIndex(number as u64 * 2 + half));
            let entry = Entry::new(id, Payload::Command(Bytes::from(vec![byte; size])));
            write(&mut log, &mut model, &[append(vec![entry])]).await;
        }
    }
    let log = reopened(reopen, log, &model).await;
    reopened(reopen, log, &model).await;
}

/// Checks many writes of one entry each.
async fn many_small_writes_are_recovered<L: LogStorage>(reopen: &mut impl AsyncFnMut() -> L) {
    let mut model = Model::default();
    let (mut log, _) = open(reopen).await;
    write(&mut log, &mut model, &[term_and_vote(1, None)]).await;
    for index in 1..=200 {
        write(&mut log, &mut model, &[append(commands(index, index, 1))]).await;
    }
    reopened(reopen, log, &model).await;
}

/// Compares the storage with the model after random operations. A seed always gives the same sequence.
async fn random_operations_match_a_model<L: LogStorage>(reopen: &mut impl AsyncFnMut() -> L, seed: u64) {
    let mut random = fastrand::Rng::with_seed(seed);
    let mut model = Model::default();
    let (mut log, _) = open(reopen).await;
    for _ in 0..60 {
        match random.u32(0..10) {
            0..7 => {
                let mut ahead = model.clone();
                let mut group = Vec::new();
                for _ in 0..random.usize(1..5) {
                    let write = random_write(&mut random, &ahead);
                    ahead.write(&write);
                    group.push(write);
                }
                write(&mut log, &mut model, &group).await;
            }
            7 if !model.entries.is_empty() => {
                let through = model.entries[random.usize(0..model.entries.len())].id;
                log.purge(through).await.expect("existing entries can be purged");
                model.purge(through);
            }
            8 if !model.entries.is_empty() => {
                let from = random.usize(0..model.entries.len());
                let to = random.usize(from..model.entries.len());
                let (first, last) = (model.entries[from].id.index, model.entries[to].id.index);
                let read = log.read(first, last, random.u64(0..2000)).await.expect("the entries can be read");
                let is_right = !read.is_empty() && model.entries[from..].starts_with(&read);
                assert!(is_right, "`read` returns consecutive entries from `first`, and no truncated one");
            }
            _ => log = reopened(reopen, log, &model).await,
        }
    }
    reopened(reopen, log, &model).await;
}

fn random_write(random: &mut fastrand::Rng, model: &Model) -> LogWrite {
    let mut write = LogWrite::default();
    if random.u32(0..4) == 0 || model.hard_state.term == Term(0) {
        let term =
            Term(model.hard_state.term.0 + random.u64(0..3).max(u64::from(model.hard_state.term.0 == 0)));
        let voted_for = random.bool().then_some(NodeId(random.u64(1..6)));
        let fence = random.bool().then_some(Term(random.u64(0..=term.0)));
        write.hard_state = Some(HardState { term, voted_for, fence });
    }
    let term = write.hard_state.map_or(model.hard_state.term, |hard_state| hard_state.term);
    let mut last = model.last();
    if random.u32(0..4) == 0 {
        let from = LogIndex(random.u64(model.purged.index.0 + 1..=last.index.0 + 2));
        write.truncate_from = Some(from);
        let kept = model.entries.iter().rev().find(|entry| entry.id.index < from);
        last = kept.map_or(model.purged, |entry| entry.id);
    }
    let mut entries = Vec::new();
    for _ in 0..random.usize(0..8) {
        let at = Term(random.u64(last.term.0.max(1)..=term.0.max(last.term.0)));
        last = LogId::new(at, last.index.next());
        entries.push(match random.u32(0..10) {
            0 => membership(last.index.0, at.0, random.u64(1..6)),
            1 => Entry::new(last, Payload::Noop),
            2 => Entry::new(last, Payload::Command(Bytes::from(vec![0; random.usize(0..6000)]))),
            _ => command(last.index.0, at.0),
        });
    }
    write.entries = entries.into();
    write
}

/// Returns the incarnation.
async fn every_field_is_recovered<L: LogStorage>(reopen: &mut impl AsyncFnMut() -> L) -> u64 {
    let (mut model, entries) = (Model::default(), samples::entries());
    let (mut log, new) = open(reopen).await;
    let (term, purged) = (entries[4].id.term, LogId::new(Term(1), entries[0].id.index.previous()));
    for (vote, fence) in [(None, None), (Some(u64::MAX), Some(term)), (Some(1), Some(Term(0))), (None, None)]
    {
        let term = Term(model.hard_state.term.0.max(term.0) + 1);
        let hard_state = Some(HardState { term, voted_for: vote.map(NodeId), fence });
        write(&mut log, &mut model, &[LogWrite { hard_state, ..LogWrite::default() }]).await;
        log.purge(purged).await.expect("a purge can go beyond the end");
        model.purge(purged);
        log = reopened(reopen, log, &model).await;
    }
    let (first, last) = (entries[0].id.index, entries[4].id.index);
    write(&mut log, &mut model, &[append(commands(first.0, last.0, 1))]).await;
    log.read(first, last, u64::MAX).await.expect("the entries can be read");
    write(&mut log, &mut model, &[truncate(first.0, entries.clone())]).await;
    for _ in 0..2 {
        for (skipped, entry) in entries.iter().enumerate() {
            let read = log.read(entry.id.index, last, u64::MAX).await.expect("the entries can be read");
            assert_same(
                &*read,
                &entries[skipped..],
                "`read` returns every field of the last written entries",
            );
        }
        log = reopened(reopen, log, &model).await;
    }
    drop(log);
    let state = open(reopen).await.1;
    let rule = "`recover` returns every field of the memberships and the tail";
    assert_same(&state.memberships[0].1, &samples::membership(), rule);
    assert_same(&*state.tail, &entries[entries.len() - state.tail.len()..], rule);
    assert_eq!(state.incarnation, new.incarnation, "the incarnation never changes");
    new.incarnation
}

async fn records_are_recovered<L: LogStorage>(reopen: &mut impl AsyncFnMut() -> L, lacking: &MissingMethods) {
    let mut model = Model::default();
    let (mut log, _) = open(reopen).await;
    let rule = "a new storage has no applied entry and no handover";
    assert_eq!(lacking.or_default(Method::LastApplied, log.last_applied().await), LogId::ZERO, "{rule}");
    assert!(lacking.or_default(Method::LastHandover, log.last_handover().await).is_empty(), "{rule}");
    write(&mut log, &mut model, &[term_and_vote(2, Some(1)), append(commands(1, 5, 2))]).await;
    let at = |index| LogId::new(Term(2), LogIndex(index));
    for (applied, handover) in [(at(3), vec![255; 40]), (at(5), vec![0, 1]), (LogId::ZERO, vec![])] {
        log.record_applied(applied).await;
        log.record_handover(handover.clone()).await;
        log = reopened(reopen, log, &model).await;
        let found = log.last_applied().await.unwrap_or_default();
        assert!([applied, LogId::ZERO].contains(&found), "`last_applied` returns {applied}, not {found}");
        lacking.add_if(found != applied, Method::LastApplied);
        let found = log.last_handover().await.unwrap_or_default();
        assert!(found == handover || found.is_empty(), "`last_handover` returns {handover:?}, not {found:?}");
        lacking.add_if(found != handover, Method::LastHandover);
    }
}

async fn maintenance_keeps_the_log<L: LogStorage>(
    reopen: &mut impl AsyncFnMut() -> L,
    lacking: &MissingMethods,
) {
    let mut model = Model::default();
    let (mut log, _) = open(reopen).await;
    let scrubber = log.scrubber();
    lacking.add_if(scrubber.is_none(), Method::LogScrubber);
    write(&mut log, &mut model, &[term_and_vote(1, Some(1)), append(commands(1, 5, 1))]).await;
    log.exclude_older_releases().await.expect("`exclude_older_releases` succeeds");
    let scrubber = scrub(scrubber).await;
    lacking.add_if(!erase(&mut log, Erasure::Begin).await, Method::LogErase);
    let through = model.last();
    write(&mut log, &mut model, &[append(commands(6, 8, 1))]).await;
    log.purge(through).await.expect("existing entries can be purged");
    model.purge(through);
    lacking.add_if(!erase(&mut log, Erasure::Finish).await, Method::LogErase);
    let _scrubber = scrub(scrubber).await;
    println!("log storage: `erase` keeps later entries, and a scrubber does not keep the storage locked");
    reopened(reopen, log, &model).await;
}

/// Returns whether the storage supports this step.
async fn erase(log: &mut impl LogStorage, step: Erasure) -> bool {
    for _ in 0..100_000 {
        match log.erase(step).await {
            Err(StorageError::Unsupported) => return false,
            Ok(true) => {}
            result => return !result.expect("`erase` succeeds"),
        }
    }
    panic!("`erase` returns false when {step:?} is complete");
}
