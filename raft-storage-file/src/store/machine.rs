//! Runs a store as a state machine.
//!
//! While a reader sees an unflushed commit, redb reuses no page, so each commit grows the file. Snapshots and
//! digests therefore flush after they have opened their view.

mod executor;

use std::{collections::BTreeMap, io, marker::PhantomData, sync::Arc, time::Duration};

use bytes::Bytes;
use raft_actor::{
    Batch, BatchStateMachine, ClusterTime, Digest, Encoding, FeedView, Queries, ReadError, SnapshotView,
    StateMachineError,
    entry::SnapshotMeta,
    internal::{
        AnswerInView, Backend, ChunkReader, ChunkStore, Corrected, KeyBackend, KeyRecords, MachineInfo,
        ReadView, SharedMonitor, VisitChunk, build_of, execution::Executor, is_first_application,
        outside_command, position_in,
    },
    state_machine::{RecordChange, Records},
};

use super::{
    Store, StoreQueries,
    capacities::{CAPACITIES_KEY, Capacities},
    database::{Database, chunks::Chunks},
    directory::{Directory, Lock, is_no_space_error},
    error::StoreError,
    export::Export,
    monitor::Monitor,
    opening::Place,
    queue_readers::QueueReaders,
    read_view::lend,
    run::{Uncommitted, next_deadline},
    scrub::Scrub,
    size::Size,
    snapshot,
    table::{Kind, Schema},
    transaction::{Transaction, View},
    unlisted,
};
use crate::store_format::Row;

/// redb tracks unflushed commits in memory, and log compaction can be rare.
const UNFLUSHED_BATCHES_MAX: u32 = 100_000;

/// Limits what a node applies again after a crash.
const UNFLUSHED_ENTRIES_MAX: u64 = 250_000;

/// The state machine around a [`Store`]. A remote client names it in `raft_actor_client::connect`.
pub struct StoreMachine<S> {
    latest: Latest,
    uncommitted: Uncommitted,
    directory: Directory,
    monitor: Arc<Monitor>,
    unflushed_batches: u32,
    unflushed_entries: u64,
    /// The free space that the next new database waits for, because the last one did not fit.
    needed_bytes: u64,
    /// See [`Place::sees_all_entries`].
    sees_all_entries: bool,
    /// See [`Place::is_offline`].
    is_offline: bool,
    store: PhantomData<fn() -> S>,
    _lock: Lock,
}

/// The state after the last batch. The node asks for these parts in methods that can't fail.
struct Latest {
    view: View<'static>,
    /// Whether the state contains the switch. From then on, only a run calls the application's rules.
    is_switched: bool,
    /// Until then, the application's deadline, and that of the store's own next step.
    deadline: Option<ClusterTime>,
    own_deadline: Option<ClusterTime>,
    queues: QueueReaders,
    database: Arc<Database>,
}

impl Latest {
    fn load<S: Store>(database: &Arc<Database>) -> Result<Latest, StoreError> {
        database.load_capacities(!database.position()?.is_empty())?;
        let members = stored_position(database)?.membership;
        database.set_members_version(members.version().min(S::VERSION));
        let view = View::frozen(database, Schema(S::TABLES))?;
        view.capacities.check_shapes(view.schema, &|table| view.has_rows(table))?;
        Latest::of::<S>(&view, database, S::LOGS_ROWS && members.logs_rows())
    }

    /// Returns the state of a database that has failed.
    fn unusable(database: Arc<Database>, schema: Schema) -> Latest {
        Latest {
            view: View::current(&database, schema),
            is_switched: false,
            deadline: None,
            own_deadline: None,
            queues: QueueReaders::default(),
            database,
        }
    }

    fn of<S: Store>(
        tables: &View<'_>,
        database: &Arc<Database>,
        is_switched: bool,
    ) -> Result<Latest, StoreError> {
        let deadline: Option<ClusterTime> = if is_switched { None } else { next_deadline::<S>(tables)? };
        let own_deadline: Option<ClusterTime> = tables.catalog()?.next_step();
        let mut view: View<'static> = View::current(database, tables.schema);
        view.catalog = tables.catalog.clone();
        let queues: QueueReaders = QueueReaders::of(tables, database)?;
        Ok(Latest { view, is_switched, deadline, own_deadline, queues, database: database.clone() })
    }
}

impl<S: Store> StoreMachine<S> {
    /// Once a leader has responded, pass `repairs`, and this may replace an unusable database.
    #[doc(hidden)]
    pub fn open(
        place: &Place,
        repairs: Option<&mut Vec<String>>,
    ) -> Result<StoreMachine<S>, StateMachineError> {
        let (schema, build) = (Schema(S::TABLES), build_of::<S>());
        schema.check(S::VERSION)?;
        let directory = place.directory(S::CACHE_BYTES, build);
        let load = |database: Arc<Database>| {
            let mut scrub = Scrub::new(schema, build);
            if database.health.failure().is_some() {
                return Ok((Latest::unusable(database, schema), scrub));
            }
            let position: SnapshotMeta = stored_position(&database)?;
            let checks: bool = checks_declarations((place.sees_all_entries, place.is_offline), &position);
            if checks {
                let view = View::frozen(&database, schema)?;
                view.catalog()?.check((schema, S::VERSION), &position, &|table| view.has_rows(table))?;
            }
            let latest = Latest::load::<S>(&database)?;
            if checks {
                database.capacities().check_names(schema, &|table| latest.view.has_rows(table))?;
            }
            if !place.is_offline {
                scrub.begin(&database)?;
            }
            Ok((latest, scrub))
        };
        let opened = place.open(&directory, repairs, load);
        let (lock, (latest, scrub)) = opened.map_err(|error| directory.storage_error("open", error))?;
        let monitor = Monitor::new(directory.clone(), latest.database.clone(), schema, scrub);
        let (unflushed_batches, needed_bytes, store) = (0, 0, PhantomData);
        let mut machine = StoreMachine {
            latest,
            uncommitted: Uncommitted::default(),
            directory,
            monitor,
            unflushed_batches,
            unflushed_entries: 0,
            needed_bytes,
            sees_all_entries: place.sees_all_entries,
            is_offline: place.is_offline,
            store,
            _lock: lock,
        };
        match machine.store_capacities() {
            Err(error) if error.downcast_ref::<StoreError>().is_none_or(|it| !it.is_damage()) => {
                Err(machine.directory.storage_error("open", error))
            }
            _ => Ok(machine),
        }
    }

    /// Stores the shapes of the keys and the capacity of each new queue, before a build declares others.
    /// After the switch, only the leader does that.
    fn store_capacities(&mut self) -> Result<(), StateMachineError> {
        if self.latest.is_switched {
            return Ok(());
        }
        let database = self.latest.database.clone();
        let version = known_version::<S>(&database.position()?)?;
        let stored = database.capacities();
        let shaped = Arc::new(stored.with_shapes(Schema(S::TABLES)));
        if shaped != stored || stored.in_version(version, Schema(S::TABLES)).is_some() {
            self.write(|tables| {
                tables.view.capacities = shaped.clone();
                tables.enter_version(version);
                Ok(Vec::new())
            })?;
            database.flush()?;
        }
        Ok(())
    }

    #[doc(hidden)]
    pub fn view(&self) -> &View<'static> {
        &self.latest.view
    }

    #[doc(hidden)]
    pub fn declared_capacities() -> BTreeMap<&'static str, u64> {
        Schema(S::TABLES).queues().collect()
    }

    /// Returns a notice about the rows that this build can't reach.
    #[doc(hidden)]
    pub fn unlisted_tables(&self) -> Option<String> {
        unlisted::notice(&self.new_view())
    }

    /// Returns a view that has no errors of earlier reads.
    pub(super) fn new_view(&self) -> View<'static> {
        View::current(&self.latest.database, Schema(S::TABLES))
    }

    pub(super) fn export(&self, keys: Option<Chunks>) -> Result<SnapshotView, StoreError> {
        let database = &self.latest.database;
        let export = Export::new(database, View::frozen(database, Schema(S::TABLES))?);
        keys.into_iter().for_each(|keys| export.begin_with(keys));
        self.monitor.watch(&export);
        Ok(Box::new(move |writer| export.write_to(writer)))
    }

    /// Returns a snapshot that has only these tables. This is public only for `raft-service`.
    #[doc(hidden)]
    pub fn read_tables(&self, names: &[String]) -> Result<Box<dyn io::Read + Send>, StoreError> {
        let database = &self.latest.database;
        let export = Export::new(database, View::frozen(database, Schema(S::TABLES))?);
        export.limit_to(names);
        self.monitor.watch(&export);
        Ok(export.into_reader())
    }

    fn take_snapshot(&mut self, keys: Option<Chunks>) -> Result<SnapshotView, StateMachineError> {
        // The node has just flushed, but redb then frees pages in an unflushed commit of its own.
        let view = self.export(keys)?;
        self.latest.database.begin_flush()?;
        (self.unflushed_batches, self.unflushed_entries) = (0, 0);
        Ok(view)
    }

    /// Restores the rows of `reader`. Without one, they follow the chunks of `keys`.
    fn install<'a>(
        &mut self,
        records: &Records,
        mut keys: Option<&'a mut dyn ChunkReader>,
        mut reader: Option<snapshot::Reader<'a>>,
    ) -> Result<(), StateMachineError> {
        let position = position_in(records)?;
        let capacities: Capacities = self.latest.database.capacities().inherited();
        let checks: bool = checks_declarations((self.sees_all_entries, self.is_offline), &position);
        self.replace(records, (position.size_bytes, false), &capacities, &mut || {
            if let Some(chunk) = keys.as_mut().map(|keys| keys.next_chunk()).transpose()?.flatten() {
                return Ok(Some(chunk));
            }
            if let Some(rest) = keys.take() {
                reader = Some(snapshot::Reader::new(rest, Schema(S::TABLES))?);
            }
            let reader = reader.as_mut().ok_or("the snapshot has no rows")?;
            match reader.next_row()? {
                None if checks => reader.check_declarations(S::VERSION, &position).map(|()| None),
                // After the switch, only the leader stores the shapes of its keys.
                Some((key, value)) if key == CAPACITIES_KEY && !position.membership.logs_rows() => {
                    Ok(Some((key, Capacities::decode(&value)?.with_shapes(Schema(S::TABLES)).encode()?)))
                }
                row => Ok(row),
            }
        })
        .inspect_err(|error| self.directory.make_room(&self.latest.database, error))
    }

    /// Without `flushes`, the caller may be in the middle of a batch.
    pub(super) fn hash(&self, flushes: bool) -> Result<Digest, StoreError> {
        let (view, database) =
            (View::frozen(&self.latest.database, Schema(S::TABLES))?, self.latest.database.clone());
        Ok(Digest::of_bytes(move |writer| {
            if flushes {
                database.flush().map_err(io::Error::other)?;
            }
            snapshot::write_hashes(&view, writer)
        }))
    }

    /// Switches to a new file with these rows, and with `capacities` unless the rows have some. After an
    /// error, the current file is unchanged.
    fn replace(
        &mut self,
        records: &Records,
        (bytes, is_checked): (u64, bool),
        capacities: &Capacities,
        next_row: &mut dyn FnMut() -> Result<Option<Row>, StateMachineError>,
    ) -> Result<(), StateMachineError> {
        let free = self.directory.free_bytes();
        let mut capacities = Some(capacities.with_shapes(Schema(S::TABLES)).encode()?);
        let mut size = Size::default();
        let mut given = std::iter::from_fn(|| next_row().transpose())
            .fuse()
            .inspect(|row| row.iter().for_each(|(key, value)| size += Size::of_row(key, value.len())));
        let mut rows = || match given.next().transpose()? {
            Some(row) if row.0 == CAPACITIES_KEY => Ok(capacities.take().and(Some(row))),
            None => Ok(capacities.take().map(|own| (CAPACITIES_KEY.to_vec(), own))),
            row => Ok(row),
        };
        let _guard = self.monitor.replacing.lock();
        let needed = bytes.max(self.needed_bytes);
        let database = self.directory.replace(records, (needed, is_checked), &mut rows);
        let database = database.map_err(|error| self.directory.storage_error("replace", error));
        self.needed_bytes = match (database.as_ref().is_err_and(is_no_space_error), free) {
            (false, _) => 0,
            // Each attempt fills the disk, which the log may share. But another program may have taken the
            // space, so the next attempt never waits for more than the rows need.
            (true, Some(free)) if free >= needed => {
                given.take_while(Result::is_ok).for_each(drop);
                size.of_database().min(free + free / 16)
            }
            (true, _) => self.needed_bytes,
        };
        let database = Arc::new(database?);
        // A read would keep the old file on disk, including erased rows.
        let reason =
            "the node has ended the read, because it has replaced its database; try again".to_owned();
        self.latest.database.leases.end_all(&ReadError::Unreachable { reason });
        database.health.misfits.inherit(&self.latest.database.health.misfits);
        let mut scrub = Scrub::new(Schema(S::TABLES), self.directory.build);
        let loaded: Result<Latest, StoreError> = Latest::load::<S>(&database).and_then(|latest| {
            if self.is_offline { Ok(latest) } else { scrub.begin(&database).map(|()| latest) }
        });
        // An error would promise that the old file is still there. Instead, the next access fails.
        self.latest = loaded.unwrap_or_else(|error| {
            database.health.fail_with(error);
            Latest::unusable(database.clone(), Schema(S::TABLES))
        });
        self.monitor.follow(database, scrub);
        Ok(())
    }

    /// Stores the changes together with the records that `change` returns. It needs no fsync, because the
    /// log has the entries.
    pub(super) fn write(
        &mut self,
        mut change: impl FnMut(&mut Transaction<'_>) -> Result<Vec<RecordChange>, StateMachineError>,
    ) -> Result<(), StateMachineError> {
        let database = self.latest.database.clone();
        database.write(&mut |write| {
            let mut tables = Transaction::new(write, &database, Schema(S::TABLES))?;
            let records = change(&mut tables)?;
            database.end_batch(write, tables.change, &tables.capacities)?;
            database.set_members_version(tables.members_version);
            self.latest = Latest::of::<S>(&tables, &database, self.latest.is_switched)?;
            self.monitor.note_catalog(tables.catalog()?);
            Ok(records)
        })?;
        if database.file()?.is_backlog_long() {
            database.drain()?;
        }
        // Writes can fill the disk between two steps of the background work.
        self.monitor.limit_growth(true);
        database.leases.limit_growth(|| self.directory.free_bytes(), self.directory.cache_bytes);
        self.unflushed_batches += 1;
        if self.unflushed_batches > UNFLUSHED_BATCHES_MAX || self.unflushed_entries > UNFLUSHED_ENTRIES_MAX {
            (self.unflushed_batches, self.unflushed_entries) = (0, 0);
            database.begin_flush()?;
        }
        Ok(())
    }
}

/// Returns whether a state must have the declarations of this build. Any build can write logged rows, so
/// `replay` checks only its final state.
fn checks_declarations((sees_all_entries, is_offline): (bool, bool), position: &SnapshotMeta) -> bool {
    sees_all_entries && !(is_offline && position.membership.logs_rows())
}

/// Returns the version in force, as far as this build knows it. An older build also applies the entry that
/// raises the version.
fn known_version<S: Store>(records: &Records) -> Result<u32, StateMachineError> {
    Ok(position_in(records)?.membership.version().min(S::VERSION))
}

/// Does the same for the records that a batch has changed.
fn version_in<S: Store>(records: &[RecordChange]) -> Result<u32, StateMachineError> {
    known_version::<S>(&records.iter().cloned().filter_map(|(key, value)| Some((key, value?))).collect())
}

fn stored_position(database: &Database) -> Result<SnapshotMeta, StoreError> {
    position_in(&database.position()?).map_err(|error| StoreError::new(error.to_string()))
}

impl<S> Drop for StoreMachine<S> {
    fn drop(&mut self) {
        self.monitor.note_damage();
        self.latest.database.close();
    }
}

impl<S: Store> BatchStateMachine for StoreMachine<S> {
    type Command = S::Command;
    type Output = S::Output;

    const ENCODING: Encoding = Encoding::MessagePack;
    const INFO: MachineInfo = MachineInfo {
        logs_requests: true,
        checks_commands: true,
        has_rows: true,
        key_records: KeyRecords::Packed,
        outbox_names: || Schema(S::TABLES).outboxes().map(|outbox| outbox.identity().0).collect(),
        check_correction: |correction| Schema(S::TABLES).check_correction(correction),
        ..MachineInfo::DEFAULT
    };

    fn apply_batch(&mut self, batch: &mut Batch<'_, Self>) -> Result<(), StateMachineError> {
        let (mut deadline, mut has_new_version, mut entries) = (self.latest.deadline, false, 0);
        let (mut time, mut own_deadline): (ClusterTime, Option<ClusterTime>) = Default::default();
        self.write(|tables| {
            let mut may_end_with_members = false;
            while let Some((at, command)) = batch.next_entry()? {
                entries += 1;
                may_end_with_members = command.is_none();
                (tables.compares_rows, tables.view.members_version) = (is_first_application(), at.version);
                let is_new_version: bool = tables.enter_version(at.version);
                (has_new_version, time) = (has_new_version || is_new_version, at.time);
                if outside_command(|| tables.maintain(at))? || is_new_version {
                    // The deadline can depend on the room in the outbox, and on an index.
                    deadline = outside_command(|| next_deadline::<S>(tables))?;
                }
                if deadline.is_some_and(|deadline| deadline <= at.time) {
                    deadline = outside_command(|| {
                        tables.fire_plain(|tables| S::fire(tables, at))?;
                        next_deadline::<S>(tables)
                    })?;
                }
                if let Some(command) = command {
                    let output = S::apply(tables, at, command)?;
                    // Before the reply, so that an error here fails the command that has caused it.
                    deadline = next_deadline::<S>(tables)?;
                    batch.reply(output);
                } else if let Some((outbox, number)) = batch.acknowledgement() {
                    tables.acknowledge_named(&outbox, number, &[])?;
                    deadline = next_deadline::<S>(tables)?;
                } else {
                    batch.correct(&mut |correction| {
                        let corrected: Corrected = tables.correct(correction)?;
                        deadline = next_deadline::<S>(tables)?;
                        if corrected == Corrected::Done {
                            correction.log(at.id.index);
                        }
                        Ok(corrected)
                    })?;
                }
            }
            let records = Vec::from_iter(batch.records());
            // The entry that raises the version has the old one, and the next entry may meet another build.
            if may_end_with_members {
                let version: u32 = version_in::<S>(&records)?;
                tables.view.members_version = version;
                has_new_version |= tables.enter_version(version);
                own_deadline = tables.own_deadline(version, time)?;
            }
            Ok(records)
        })?;
        self.unflushed_entries += entries;
        self.latest.own_deadline = own_deadline.or(self.latest.own_deadline);
        // After a crash, another build might otherwise store its capacities for this version.
        if has_new_version {
            self.latest.database.flush()?;
        }
        Ok(())
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        self.latest.deadline.into_iter().chain(self.latest.own_deadline).min()
    }

    fn load_records(&mut self) -> Result<Option<Records>, StateMachineError> {
        match self.latest.database.records() {
            // The monitor tells the node why the database is empty.
            Err(error) if error.is_damage() => Ok(Some(Records::new())),
            records => Ok(Some(records?)),
        }
    }

    fn backend(&mut self) -> Option<&mut dyn Backend> {
        Some(self)
    }

    fn sync(&mut self) -> Result<(), StateMachineError> {
        (self.unflushed_batches, self.unflushed_entries) = (0, 0);
        self.latest.database.sync().map_err(|error| self.directory.storage_error("flush", error.into()))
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

    fn is_undone(output: &Self::Output) -> Option<bool> {
        Some(S::is_refusal(output))
    }

    fn is_retryable(output: &Self::Output) -> bool {
        S::is_retryable(output)
    }

    fn encode_command(command: &S::Command) -> Result<Bytes, StateMachineError> {
        Encoding::MessagePack.encode_unchanged(command)
    }

    fn snapshot(&mut self) -> Result<Option<SnapshotView>, StateMachineError> {
        self.take_snapshot(None).map(Some)
    }

    fn restore(&mut self, records: &Records, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        self.install(records, None, Some(snapshot::Reader::new(reader, Schema(S::TABLES))?))
    }

    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let mut reader = snapshot::Reader::new(reader, Schema(S::TABLES))?;
        while reader.next_row()?.is_some() {}
        Ok(())
    }

    fn digest(&mut self) -> Result<Option<Digest>, StateMachineError> {
        Ok(Some(self.hash(true)?))
    }

    fn change_feed(&self) -> Option<FeedView<'_>> {
        self.latest.queues.of_kind(Kind::Feed).or_else(|| self.outbox_view())
    }

    fn outbox_view(&self) -> Option<FeedView<'_>> {
        self.latest.queues.of_kind(Kind::Outbox)
    }

    fn named_outbox(&self, name: &str) -> Option<FeedView<'_>> {
        self.latest.queues.outbox(name)
    }

    fn raise_counters(&mut self, floor: u64) -> Result<(), StateMachineError> {
        self.write(|tables| {
            // Another node may have raised them already.
            tables.compares_rows = false;
            tables.change_catalog(|catalog| catalog.floor = catalog.floor.max(floor))?;
            let raised = S::raise_counters(tables, floor);
            Ok(tables.confirm(raised).map(|()| Vec::new())?)
        })
    }
}

impl<S: Store> Backend for StoreMachine<S> {
    fn monitor(&self) -> Option<SharedMonitor> {
        Some(self.monitor.clone())
    }

    fn view(&self, wait_max: Option<Duration>) -> Option<Arc<dyn ReadView>> {
        Some(lend(&self.latest.database, &self.latest.view, wait_max))
    }

    fn keys(&mut self) -> Option<&mut dyn KeyBackend> {
        Some(self)
    }

    fn executor(&mut self) -> Option<&mut dyn Executor> {
        S::LOGS_ROWS.then_some(self)
    }

    fn roll_back(&mut self) -> Result<(), StateMachineError> {
        // The failed batch has aborted the pending transaction.
        self.latest = Latest::load::<S>(&self.latest.database)?;
        Ok(())
    }

    fn rewrite(&mut self) -> Result<(), StateMachineError> {
        if !self.monitor.needs_rewrite() {
            return Ok(());
        }
        if self.directory.is_unmarked() {
            return Err("the directory has changed; mount its volume again".into());
        }
        let old = self.latest.database.clone();
        let view = View::frozen(&old, Schema(S::TABLES))?;
        let (mut rows, is_checked) = (view.raw_scan(&[], None)?, old.checked_build() == self.directory.build);
        let (records, mut chunks) = (old.records_without_chunks()?, Some(old.frozen_chunks()?));
        let mut next_row = || {
            if let Some(chunk) = chunks.as_mut().map(Chunks::next).transpose()?.flatten() {
                return Ok(Some(chunk));
            }
            chunks = None;
            Ok(rows.find(|row| !row.as_ref().is_ok_and(|it| it.0 == CAPACITIES_KEY)).transpose()?)
        };
        self.replace(&records, (old.size().in_pages, is_checked), &old.capacities(), &mut next_row)?;
        self.latest.database.copy_chunk_size(&old);
        tracing::warn!("this node has replaced the file of its database with a new one");
        Ok(())
    }
}

impl<S: Store> KeyBackend for StoreMachine<S> {
    fn chunks(&self) -> Arc<dyn ChunkStore> {
        self.latest.database.clone()
    }

    fn load_without_chunks(&mut self, visit: VisitChunk<'_>) -> Result<Records, StateMachineError> {
        let mut load = || -> Result<Records, StateMachineError> {
            let mut chunks: Chunks = self.latest.database.frozen_chunks()?;
            while let Some((name, chunk)) = chunks.next()? {
                visit(&name, &chunk)?;
            }
            Ok(self.latest.database.records_without_chunks()?)
        };
        match load() {
            // The monitor tells the node why the database is empty.
            Err(error) if error.downcast_ref().is_some_and(StoreError::is_damage) => Ok(Records::new()),
            records => records,
        }
    }

    fn snapshot_with_chunks(&mut self) -> Result<SnapshotView, StateMachineError> {
        self.take_snapshot(Some(self.latest.database.frozen_chunks()?))
    }

    fn restore_with_chunks(
        &mut self,
        records: &Records,
        snapshot: &mut dyn ChunkReader,
    ) -> Result<(), StateMachineError> {
        self.install(records, Some(snapshot), None)
    }
}

impl<S: StoreQueries> Queries for StoreMachine<S> {
    type Query = S::Query;
    type Answer = S::Answer;

    const ANSWER_IN_VIEW: Option<AnswerInView<S::Query, S::Answer>> =
        Some(|view, now, query| answer::<S>(view.downcast_ref().expect("a store's view"), now, query));

    fn answer(&self, query: S::Query) -> S::Answer {
        self.answer_at(ClusterTime(0), query)
    }

    fn answer_at(&self, now: ClusterTime, query: S::Query) -> S::Answer {
        answer::<S>(&self.new_view(), now, query)
    }
}

fn answer<S: StoreQueries>(view: &View<'static>, now: ClusterTime, query: S::Query) -> S::Answer {
    view.confirm(S::answer(view, now, query)).unwrap_or_else(StoreError::fail_query)
}
