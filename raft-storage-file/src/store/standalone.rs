//! A store without a node.

use std::{fmt, io, sync::Arc};

use bytes::Bytes;
use raft_actor::{
    BatchStateMachine, ClusterTime, Digest, Encoding, FeedView, LogId, NodeId, Position, SnapshotView,
    StateMachine, StateMachineError,
    internal::{Backend, MachineInfo},
    state_machine::Records,
    types::Term,
};

use super::{Store, StoreError, StoreMachine, StoreResult, Transaction, View, opening::Place};
use crate::testing::simulated_disk::SimulatedDisk;

/// The store `S` on a disk in memory, for unit tests and for the [`simulation`](super::simulation). Needs the
/// feature `simulator` of `raft-service`.
///
/// It is also a [`StateMachine`], whose `apply` and `fire` take any [`Position`], and panic after an error.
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
        Standalone { machine, records: Records::new(), last: Position::default() }
    }

    /// Applies a command as the next entry, in the version [`Store::VERSION`]. Like a node, it first calls
    /// [`Store::fire`] if a deadline has passed. A time before that of the last entry counts as the latter.
    ///
    /// # Errors
    ///
    /// The error of `fire` or `apply`, whose changes are undone.
    pub fn apply_at(&mut self, time: ClusterTime, command: S::Command) -> StoreResult<S::Output> {
        self.advance_to(time)?;
        self.change(self.last, |tables, at| S::apply(tables, at, command))
    }

    /// Does the same as [`Standalone::apply_at`] for an entry without a command.
    ///
    /// # Errors
    ///
    /// The error of `fire`, whose changes are undone.
    pub fn advance_to(&mut self, time: ClusterTime) -> StoreResult<()> {
        let (id, time) = (LogId::new(Term(1), self.last.id.index.next()), time.max(self.last.time));
        self.last = Position::new(id).with_time(time).with_version(S::VERSION);
        self.begin_entry(self.last)
    }

    /// Does what a node does before the command of an entry.
    fn begin_entry(&mut self, at: Position) -> StoreResult<()> {
        self.change(at, |tables, at| tables.maintain(at))?;
        let deadline: Option<ClusterTime> = S::next_deadline(&self.view())?;
        match deadline {
            Some(deadline) if deadline <= at.time => self.change(at, S::fire),
            _ => Ok(()),
        }
    }

    /// Returns the current tables.
    pub fn view(&self) -> View<'_> {
        self.machine.new_view()
    }

    fn change<T>(
        &mut self,
        at: Position,
        change: impl FnOnce(&mut Transaction<'_>, Position) -> StoreResult<T>,
    ) -> StoreResult<T> {
        let (mut change, mut output) = (Some(change), None);
        let written = self.machine.write(|tables| {
            tables.enter_version(at.version);
            tables.start_in(at.version)?;
            output = change.take().map(|change| change(tables, at)).transpose()?;
            Ok(Vec::new())
        });
        written
            .map_err(|error| error.downcast().map_or_else(|it| StoreError::new(it.to_string()), |it| *it))?;
        // Otherwise, the next error would also undo this change.
        self.machine.commit()?;
        Ok(output.expect("a successful write has called its function"))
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
        self.change(at, |tables, at| S::apply(tables, at, command)).unwrap_or_else(StoreError::raise)
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        self.machine.next_deadline()
    }

    fn fire(&mut self, at: Position) {
        self.begin_entry(at).unwrap_or_else(StoreError::raise);
    }

    fn raise_counters(&mut self, floor: u64) {
        let raise = |tables: &mut Transaction<'_>, _| {
            tables.change_catalog(|catalog| catalog.floor = catalog.floor.max(floor))?;
            S::raise_counters(tables, floor)
        };
        self.change(Position::default(), raise).unwrap_or_else(StoreError::raise);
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
        self.change(self.last, |tables, _| tables.acknowledge_named(name, number))
            .unwrap_or_else(StoreError::raise);
    }
}
