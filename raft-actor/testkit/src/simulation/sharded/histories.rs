//! The entries of each shard, in the order in which the first replica has applied them.
//!
//! A *reference* applies them too. It runs the current release, and never restarts or moves. Replicas and
//! clients must agree with it. A replica applies only committed entries, so a history also shows what a
//! linearizable read must see.

use std::{
    any::Any,
    cell::{Ref, RefCell, RefMut},
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    rc::{Rc, Weak},
    sync::Arc,
};

use super::{
    releases::{ShardedWorkload, name},
    routing::{self, Key, command_key},
};
use crate::{
    invariants::{STATE_MACHINE_SAFETY, Violation, ensure},
    simulation::{
        ACKNOWLEDGED_IS_KEPT, BACKUPS_WORK, Command, EXACTLY_ONCE, LINEARIZABLE, Output, SAME_STATE,
        monitor::Monitor,
    },
};
use raft_actor::{
    Batch, BatchStateMachine, ClusterTime, Digest, Position, Queries, ShardId, StateMachineError,
    state_machine::{BatchEntry, BatchSource, RecordChange},
};

const CAUSES: &str = "either `apply` is not deterministic (a clock, random numbers, the order of a hash \
                      map), a snapshot omits data, or the releases differ";

thread_local! {
    /// `Default` creates the shards, so they can't receive a handle. All tasks of a run share its thread.
    static CURRENT: RefCell<Option<Weak<dyn Any>>> = const { RefCell::new(None) };
}

pub(super) struct Histories<W: ShardedWorkload> {
    monitor: Arc<Monitor>,
    shards: RefCell<Vec<History<W>>>,
    /// The command of each tag.
    commands: RefCell<Vec<Command<W>>>,
    /// The error of each write that must never be applied, by its tag.
    rejected: RefCell<BTreeMap<u64, String>>,
}

/// What a replica has done with an entry.
pub(super) struct Applied<W: ShardedWorkload> {
    pub(super) at: Position,
    pub(super) tag: Option<u64>,
    /// The floor of a `raise_counters` before the entry.
    pub(super) floor: Option<u64>,
    pub(super) output: Option<Output<W>>,
    pub(super) digest: Option<u64>,
    pub(super) is_current: bool,
}

struct History<W: ShardedWorkload> {
    /// What the reference has done.
    entries: Vec<Applied<W>>,
    reference: W::Current,
    /// The number of the entry with each tag.
    tags: BTreeMap<u64, usize>,
    /// The first digest of the previous release after each entry.
    previous_digests: BTreeMap<usize, Option<u64>>,
    /// Until the first entry after a restore: how many entries the backup may contain.
    in_backup: Option<RangeInclusive<usize>>,
}

impl<W: ShardedWorkload> Histories<W> {
    /// Creates the histories for the run on this thread.
    pub(super) fn install(monitor: Arc<Monitor>, shards: u32) -> Rc<Histories<W>> {
        let empty = |_| History {
            entries: Vec::new(),
            reference: W::Current::default(),
            tags: BTreeMap::new(),
            previous_digests: BTreeMap::new(),
            in_backup: None,
        };
        let shards: RefCell<Vec<History<W>>> = RefCell::new((0..shards).map(empty).collect());
        let histories: Rc<Histories<W>> = Rc::new(Histories {
            monitor,
            shards,
            commands: RefCell::default(),
            rejected: RefCell::default(),
        });
        let any: Rc<dyn Any> = histories.clone();
        CURRENT.set(Some(Rc::downgrade(&any)));
        histories
    }

    pub(super) fn current() -> Rc<Histories<W>> {
        let current: Option<Rc<dyn Any>> = CURRENT.with_borrow(|current| current.as_ref()?.upgrade());
        current.and_then(|any| any.downcast().ok()).expect("shards run on the thread of their simulation")
    }

    pub(super) fn report(&self, outcome: Result<(), Violation>) {
        if let Err(Violation { invariant, what }) = outcome {
            self.monitor.fail(invariant, what);
        }
    }

    pub(super) fn shard_count(&self) -> u32 {
        self.shards.borrow().len() as u32
    }

    /// Returns the number of entries of each shard.
    pub(super) fn lengths(&self) -> Vec<usize> {
        self.shards.borrow().iter().map(|history| history.entries.len()).collect()
    }

    fn of(&self, shard: ShardId) -> RefMut<'_, History<W>> {
        RefMut::map(self.shards.borrow_mut(), |shards| &mut shards[shard.0 as usize])
    }

    /// Returns the tag for a new write.
    pub(super) fn submit(&self, command: Command<W>) -> u64 {
        let mut commands: RefMut<'_, Vec<Command<W>>> = self.commands.borrow_mut();
        commands.push(command);
        commands.len() as u64 - 1
    }

    pub(super) fn command(&self, tag: u64) -> Command<W> {
        self.commands.borrow()[tag as usize].clone()
    }

    pub(super) fn contains(&self, shard: ShardId, tag: u64) -> bool {
        self.of(shard).tags.contains_key(&tag)
    }

    /// Checks the entry with this number, which a replica has applied.
    pub(super) fn applied(
        &self,
        shard: ShardId,
        number: usize,
        replica: Applied<W>,
    ) -> Result<(), Violation> {
        let history: &mut History<W> = &mut self.of(shard);
        if let Some(allowed) = history.in_backup.take() {
            self.continue_backup(shard, history, allowed, number, &replica)?;
        }
        if number == history.entries.len() {
            self.append(shard, history, &replica)?;
        }
        let describe = |entry: &Applied<W>| {
            let Position { id, time, version, .. } = entry.at;
            let command: String =
                entry.tag.map_or("an entry".to_owned(), |tag| format!("{:?}", self.command(tag)));
            format!("{command} at {id} (time {}, version {version})", time.0)
        };
        let input =
            |entry: &Applied<W>| (entry.at.id, entry.at.time, entry.at.version, entry.tag, entry.floor);
        let Some(first) = history.entries.get(number).filter(|first| input(first) == input(&replica)) else {
            let other: Option<String> = history.entries.get(number).map(describe);
            let what: String = format!(
                "entry {number} of shard {shard} is {} on one replica, but was {other:?} on another",
                describe(&replica)
            );
            return Err(Violation { invariant: ACKNOWLEDGED_IS_KEPT, what });
        };
        let release: &str = name(replica.is_current);
        if let (Some(output), Some(expected)) = (&replica.output, &first.output) {
            ensure(output == expected, STATE_MACHINE_SAFETY, || {
                format!(
                    "in shard {shard}, a replica with {release} answered {} with {output:?}, but a copy \
                     without faults with {expected:?}; {CAUSES}",
                    describe(first)
                )
            })?;
        }
        let expected: Option<u64> = match replica.is_current {
            true => first.digest,
            false => *history.previous_digests.entry(number).or_insert(replica.digest),
        };
        ensure(replica.digest == expected, SAME_STATE, || {
            format!("two copies of shard {shard} with {release} differ after {}; {CAUSES}", describe(first))
        })
    }

    fn append(&self, shard: ShardId, history: &mut History<W>, next: &Applied<W>) -> Result<(), Violation> {
        let at: Position = next.at;
        if let Some(Applied { at: last, .. }) = history.entries.last() {
            let is_later: bool = at.id.index > last.id.index
                && at.id.term >= last.id.term
                && at.time >= last.time
                && at.version >= last.version;
            ensure(is_later, STATE_MACHINE_SAFETY, || format!("in shard {shard}, {at:?} follows {last:?}"))?;
        }
        if let Some(tag) = next.tag {
            let earlier: Option<usize> = history.tags.insert(tag, history.entries.len());
            ensure(earlier.is_none(), EXACTLY_ONCE, || {
                format!("shard {shard} applies {:?} a second time, at {}", self.command(tag), at.id)
            })?;
            self.check_not_rejected(shard, tag)?;
        }
        let output: Option<Output<W>> = self.apply(&mut history.reference, next)?;
        let digest: Option<u64> = digest_of(&mut history.reference)?;
        history.entries.push(Applied {
            at,
            tag: next.tag,
            floor: next.floor,
            output,
            digest,
            is_current: true,
        });
        Ok(())
    }

    fn apply(&self, machine: &mut W::Current, entry: &Applied<W>) -> Result<Option<Output<W>>, Violation> {
        let raised: Result<(), StateMachineError> =
            entry.floor.map_or(Ok(()), |it| machine.raise_counters(it));
        let applied =
            raised.and_then(|()| apply_entry(machine, entry.at, entry.tag.map(|it| self.command(it))));
        applied.map_err(|error| Violation { invariant: STATE_MACHINE_SAFETY, what: error.to_string() })
    }

    fn replay(&self, entries: &[Applied<W>]) -> Result<W::Current, Violation> {
        let mut machine: W::Current = W::Current::default();
        entries.iter().try_for_each(|entry| self.apply(&mut machine, entry).map(drop))?;
        Ok(machine)
    }

    /// Announces a restore. The backup has begun and ended at these [lengths](Histories::lengths).
    pub(super) fn expect_restore(&self, began: &[usize], ended: &[usize]) {
        for (shard, history) in self.shards.borrow_mut().iter_mut().enumerate() {
            history.in_backup = Some(began[shard]..=ended[shard]);
        }
    }

    /// Cuts a history to the `length` that its restored shard has.
    fn continue_backup(
        &self,
        shard: ShardId,
        history: &mut History<W>,
        allowed: RangeInclusive<usize>,
        length: usize,
        next: &Applied<W>,
    ) -> Result<(), Violation> {
        ensure(allowed.contains(&length), BACKUPS_WORK, || {
            format!(
                "shard {shard} had {allowed:?} entries during the backup, but has {length} after the restore"
            )
        })?;
        let last: Position = history.entries.last().map(|entry| entry.at).unwrap_or_default();
        let is_above: bool = next.at.id.index > last.id.index && next.floor > Some(last.id.index.0);
        ensure(is_above, BACKUPS_WORK, || {
            format!(
                "shard {shard} had reached {}, but after the restore it continues at {} with the floor {:?}",
                last.id, next.at.id, next.floor
            )
        })?;
        history.entries.truncate(length);
        history.tags.retain(|_, number| *number < length);
        history.reference = self.replay(&history.entries)?;
        Ok(())
    }

    /// Checks a write that a client has received `output` for.
    pub(super) fn acknowledged(&self, shard: ShardId, tag: u64, output: &Output<W>) -> Result<(), Violation> {
        let history: &History<W> = &self.of(shard);
        let expected: Option<&Output<W>> =
            history.tags.get(&tag).and_then(|number| history.entries.get(*number)?.output.as_ref());
        let what =
            |rest: String| format!("{:?} returned {output:?}, but shard {shard} {rest}", self.command(tag));
        ensure(expected.is_some(), ACKNOWLEDGED_IS_KEPT, || what("has not applied it".to_owned()))?;
        ensure(expected == Some(output), LINEARIZABLE, || what(format!("has computed {expected:?}")))
    }

    /// Records that a write has failed with an error that rules out any effect.
    pub(super) fn rejected(&self, shard: ShardId, tag: u64, error: String) -> Result<(), Violation> {
        self.rejected.borrow_mut().insert(tag, error);
        if self.contains(shard, tag) { self.check_not_rejected(shard, tag) } else { Ok(()) }
    }

    fn check_not_rejected(&self, shard: ShardId, tag: u64) -> Result<(), Violation> {
        self.rejected.borrow().get(&tag).map_or(Ok(()), |error| {
            let what: String =
                format!("shard {shard} has applied {:?}, which failed with: {error}", self.command(tag));
            Err(Violation { invariant: EXACTLY_ONCE, what })
        })
    }

    /// Checks a read that has seen `seen` entries, and must see at least `needed`.
    pub(super) fn read(
        &self,
        shard: ShardId,
        needed: usize,
        query: &W::Query,
        (seen, now, answer): &(usize, ClusterTime, W::Answer),
    ) -> Result<(), Violation> {
        let history: &History<W> = &self.of(shard);
        ensure((needed..=history.entries.len()).contains(seen), LINEARIZABLE, || {
            format!("{query:?} has seen {seen} entries of shard {shard}, but {needed} were already committed")
        })?;
        let expected: W::Answer = match *seen == history.entries.len() {
            true => history.reference.answer_at(*now, query.clone()),
            false => self.replay(&history.entries[..*seen])?.answer_at(*now, query.clone()),
        };
        ensure(*answer == expected, LINEARIZABLE, || {
            format!(
                "shard {shard} answered {query:?} with {answer:?}, but a copy without faults with \
                 {expected:?}; {CAUSES}"
            )
        })
    }

    /// Checks that these queries have the routing keys of their data.
    pub(super) fn check_routing(&self, queries: &[W::Query]) -> Result<(), Violation> {
        let histories: Ref<'_, Vec<History<W>>> = self.shards.borrow();
        let key = |tag: &u64| command_key::<W::Current>(&self.command(*tag));
        let shards: Vec<(&W::Current, BTreeSet<Key>)> = histories
            .iter()
            .map(|history| (&history.reference, history.tags.keys().map(key).collect()))
            .collect();
        queries.iter().try_for_each(|query| routing::check_query::<W>(query, &shards))
    }
}

pub(super) fn digest_of(machine: &mut impl BatchStateMachine) -> Result<Option<u64>, Violation> {
    match machine.digest().and_then(|digest| digest.map(Digest::compute).transpose()) {
        Ok(value) => Ok(value.map(|value| value.hash)),
        Err(error) => {
            Err(Violation { invariant: SAME_STATE, what: format!("a shard has no digest: {error}") })
        }
    }
}

/// Applies one entry, and returns the output of its command.
pub(super) fn apply_entry<S: BatchStateMachine>(
    machine: &mut S,
    at: Position,
    command: Option<S::Command>,
) -> Result<Option<S::Output>, StateMachineError> {
    let mut single: SingleEntry<S> = SingleEntry { entry: Some((at, command)), output: None };
    machine.apply_batch(&mut Batch::new(&mut single))?;
    Ok(single.output)
}

struct SingleEntry<S: BatchStateMachine> {
    entry: Option<BatchEntry<S>>,
    output: Option<S::Output>,
}

impl<S: BatchStateMachine> BatchSource<S> for SingleEntry<S> {
    fn next_entry(&mut self) -> Result<Option<BatchEntry<S>>, StateMachineError> {
        Ok(self.entry.take())
    }

    fn reply(&mut self, output: S::Output) {
        self.output = Some(output);
    }

    fn records(&mut self) -> Vec<RecordChange> {
        Vec::new()
    }
}
