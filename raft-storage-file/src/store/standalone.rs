//! A store without a node.

use std::{fmt, io, panic::resume_unwind, sync::Arc, time::SystemTime, vec};

use bytes::Bytes;
use raft_actor::{
    BatchStateMachine, ClusterTime, Config, Digest, Encoding, FeedView, LogId, LogIndex, NodeId, Position,
    SnapshotView, StateMachine, StateMachineError,
    internal::{
        Backend, MachineInfo,
        execution::{Executor, HEADER_BYTES_MAX, RowSource, RunSetup, Work},
    },
    state_machine::{RecordChange, Records},
    types::Term,
};

use super::{
    Store, StoreError, StoreMachine, StoreResult, Transaction, View,
    opening::Place,
    run::{Fault, Running, keeps_changes, next_deadline},
    schedule::millis_of,
};
use crate::testing::simulated_disk::SimulatedDisk;

/// The start of 2026, where each simulation begins, too.
const DEFAULT_START: u64 = 1_767_225_600_000;

/// The store `S` on a disk in memory, for unit tests and for the [`simulation`](super::simulation). Needs the
/// feature `simulator` of `raft-service`.
///
/// As in a cluster with the default settings, each command, due key and `fire` is a transaction of limited
/// size. It is also a [`StateMachine`], whose `apply` and `fire` take any [`Position`], and panic after an
/// error.
///
/// ```
/// # use {raft_actor::*, raft_storage_file::store::{self, *}};
/// # store::tables! { const MAP: Table<u64, u64> = Table::new("map"); }
/// # struct Map;
/// # impl Store for Map {
/// #     type Command = (u64, u64); type Output = (); const TABLES: &[&dyn AnyTable] = TABLES;
/// #     fn apply(tables: &mut Transaction, _: Position, (key, value): (u64, u64)) -> StoreResult<()> {
/// #         tables.insert(MAP, &key, &value)
/// #     }
/// #     fn is_refusal(_: &()) -> bool { false }
/// # }
/// let mut store = Standalone::<Map>::new();
/// store.apply_at(ClusterTime(0), (1, 10))?;
/// assert_eq!(store.view().get(MAP, &1)?, Some(10));
/// # Ok::<(), StoreError>(())
/// ```
pub struct Standalone<S> {
    pub(super) machine: StoreMachine<S>,
    /// The records that the next restore stores.
    pub(super) records: Records,
    /// The entry of the last call of `apply_at` or `advance_to`.
    last: Position,
    /// The date at the cluster time 0.
    start: u64,
}

impl<S: Store> Standalone<S> {
    /// Creates an empty store.
    ///
    /// # Panics
    ///
    /// [`Store::TABLES`] is invalid, or [`Store::next_deadline`] fails.
    #[track_caller]
    pub fn new() -> Standalone<S> {
        let place = Place::standalone(Arc::new(SimulatedDisk::new()), NodeId(1));
        let machine = StoreMachine::open(&place, None).unwrap_or_else(|error| panic!("{error}"));
        Standalone { machine, records: Records::new(), last: Position::default(), start: DEFAULT_START }
    }

    /// Creates an empty store whose [date](Transaction::now) is this one, plus the time of each entry.
    /// [`Standalone::new`] starts at the beginning of 2026, in UTC.
    ///
    /// # Panics
    ///
    /// The same as [`Standalone::new`].
    #[track_caller]
    pub fn starting_at(date: SystemTime) -> Standalone<S> {
        Standalone { start: millis_of(date), ..Standalone::new() }
    }

    /// Applies a command as the next entry, in the version [`Store::VERSION`]. Like a node, it first calls
    /// [`Store::fire`] if a deadline has passed, and runs all due keys. A time before that of the last entry
    /// counts as the latter.
    ///
    /// # Errors
    ///
    /// The error of `fire`, a due key or `apply`, whose changes are undone. So are those of a refusal.
    pub fn apply_at(&mut self, time: ClusterTime, command: S::Command) -> StoreResult<S::Output> {
        if self.advance(time)? {
            self.last.id.index = self.last.id.index.next();
        }
        self.command(self.last, command)
    }

    /// Does the same as [`Standalone::apply_at`] for an entry without a command.
    ///
    /// # Errors
    ///
    /// The error of `fire` or a due key, whose changes are undone.
    pub fn advance_to(&mut self, time: ClusterTime) -> StoreResult<()> {
        self.advance(time).map(drop)
    }

    /// Returns whether a tick has taken the new position.
    fn advance(&mut self, time: ClusterTime) -> StoreResult<bool> {
        let (id, time) = (LogId::new(Term(1), self.last.id.index.next()), time.max(self.last.time));
        self.last = Position::new(id).with_time(time).with_version(S::VERSION);
        self.own_work(self.last)
    }

    /// Does what a leader does before a request. Returns whether `fire` or a due key has changed a row.
    fn own_work(&mut self, at: Position) -> StoreResult<bool> {
        self.run(at, |running| Ok(Ok(running.own(Work::Step, at)?.unwrap_or_default())))?;
        let mut has_fired: bool = false;
        self.run(at, |running| {
            if next_deadline::<S>(running.tables)?.is_none_or(|due| due > at.time) {
                return Ok(Ok(Vec::new()));
            }
            Ok(running.fire(at)?.inspect(|rows| has_fired = !rows.is_empty()))
        })?;
        loop {
            let due = self.view().first_due()?.filter(|it| it.0.0 <= self.date_at(at));
            let Some((_, name, key)) = due else { return Ok(has_fired) };
            self.run(at, |running| running.call_key(at, name, &key))?;
            has_fired = true;
        }
    }

    fn date_at(&self, at: Position) -> u64 {
        self.start.saturating_add(at.time.0)
    }

    /// Returns the current tables.
    pub fn view(&self) -> View<'_> {
        self.machine.new_view()
    }

    fn command(&mut self, at: Position, command: S::Command) -> StoreResult<S::Output> {
        let (mut command, mut output) = (Some(command), None);
        self.transact(at, &mut |tables| {
            let at: Position = at.with_version(tables.version()?);
            let command: S::Command = command.take().expect("a transaction runs once");
            Ok(keeps_changes::<S>(output.insert(S::apply(tables, at, command)?)))
        })?;
        Ok(output.expect("a transaction without a fault has an output"))
    }

    fn transact(
        &mut self,
        at: Position,
        body: &mut dyn FnMut(&mut Transaction<'_>) -> StoreResult<bool>,
    ) -> StoreResult<()> {
        self.run(at, |running| running.transact(WORK, running.entry_bytes_max - HEADER_BYTES_MAX, body))
    }

    /// Follows the version of `at`, runs `work`, and applies the rows of both at once.
    pub(super) fn run(
        &mut self,
        at: Position,
        mut work: impl FnMut(&mut Running<'_, '_>) -> StoreResult<Result<Vec<u8>, Fault>>,
    ) -> StoreResult<()> {
        let entry_bytes_max = Config::default().entry_bytes_max() as usize;
        let setup =
            RunSetup { is_fresh: true, entry_bytes_max, date: self.date_at(at), progress: Arc::default() };
        let (mut entries, mut fault): (Vec<Bytes>, Option<Fault>) = Default::default();
        let catalog_at: Position = Position::new(LogId::new(at.id.term, CATALOG)).with_version(at.version);
        let ran = self.machine.in_run(&setup, &mut |running| {
            entries.extend(running.own(Work::Catalog, catalog_at)?.map(Bytes::from));
            work(running)?.map_or_else(|it| fault = Some(it), |rows| entries.push(rows.into()));
            Ok(())
        });
        ran.and_then(|()| self.machine.write_rows(&mut AtOnce(entries.into_iter())))
            .map_err(|error| error.downcast().map_or_else(|it| StoreError::new(it.to_string()), |it| *it))?;
        fault.map_or(Ok(()), |fault| Err(fault.unwrap_or_else(|panic| resume_unwind(panic))))
    }
}

/// The overlay tells the two entries of a run apart by these indexes, and a caller can pass any other one.
const CATALOG: LogIndex = LogIndex(u64::MAX);
const WORK: LogIndex = LogIndex(0);

/// The rows of the only run.
struct AtOnce(vec::IntoIter<Bytes>);

impl RowSource for AtOnce {
    fn next_rows(&mut self) -> Result<Option<(LogIndex, Option<Bytes>)>, StateMachineError> {
        Ok(self.0.next().map(|rows| (CATALOG, Some(rows))))
    }

    fn records(&mut self) -> Vec<RecordChange> {
        Vec::new()
    }
}

impl<S: Store> Default for Standalone<S> {
    fn default() -> Standalone<S> {
        Standalone::new()
    }
}

impl<S> fmt::Debug for Standalone<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Standalone")
    }
}

impl<S: Store> StateMachine for Standalone<S> {
    type Command = S::Command;
    type Output = S::Output;

    const ENCODING: Encoding = StoreMachine::<S>::ENCODING;
    const INFO: MachineInfo = StoreMachine::<S>::INFO;

    fn apply(&mut self, at: Position, command: S::Command) -> S::Output {
        self.command(at, command).unwrap_or_else(StoreError::raise)
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        let tables: View<'_> = self.view();
        let deadlines = next_deadline::<S>(&tables).and_then(|own| {
            let key = tables.first_due()?.map(|(date, ..)| ClusterTime(date.0.saturating_sub(self.start)));
            Ok([own, key, tables.catalog()?.next_step()])
        });
        deadlines.unwrap_or_else(StoreError::raise).into_iter().flatten().min()
    }

    fn fire(&mut self, at: Position) {
        self.own_work(at).unwrap_or_else(StoreError::raise);
    }

    fn raise_counters(&mut self, floor: u64) {
        self.machine.raise_counters(floor).unwrap_or_else(|error| panic!("{error}"));
    }

    fn version(&self) -> u32 {
        S::VERSION
    }

    fn since(command: &S::Command) -> u32 {
        S::since(command)
    }

    fn erased_outputs(command: &Self::Command) -> Option<impl Fn(&Self::Output) -> bool> {
        S::erased_outputs(command)
    }

    fn is_retryable(output: &Self::Output) -> bool {
        S::is_retryable(output)
    }

    fn encode_command(command: &S::Command) -> Result<Bytes, StateMachineError> {
        Encoding::MessagePack.encode_unchanged(command)
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        Some(self.machine.export(None).unwrap_or_else(StoreError::raise))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        self.machine.restore(&self.records, reader)
    }

    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        StoreMachine::<S>::check_snapshot(reader)
    }

    /// Returns `None` if the database has failed.
    fn digest(&self) -> Option<Digest> {
        let value = self.machine.hash(false).map_err(Into::into).and_then(Digest::compute);
        self.machine.monitor()?.failure().is_none().then(|| {
            Digest::of_bytes(move |writer| {
                writer.write_all(&value.map_err(io::Error::other)?.hash.to_le_bytes())
            })
        })
    }

    fn change_feed(&self) -> Option<FeedView<'_>> {
        self.machine.change_feed()
    }

    fn outbox_view(&self) -> Option<FeedView<'_>> {
        self.machine.outbox_view()
    }

    fn named_outbox(&self, name: &str) -> Option<FeedView<'_>> {
        self.machine.named_outbox(name)
    }

    fn acknowledge_outbox(&mut self, name: &str, number: u64) {
        self.transact(self.last, &mut |tables| tables.acknowledge_named(name, number, &[]).map(|()| true))
            .unwrap_or_else(StoreError::raise);
    }
}
