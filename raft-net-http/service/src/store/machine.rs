//! Runs a store as a state machine.
//!
//! While a reader sees an unflushed commit, redb reuses no page, so each commit grows the file. Snapshots and
//! digests therefore flush after they have opened their view.

use std::{io, marker::PhantomData, sync::Arc};

use raft_actor::{
    Batch, BatchStateMachine, ClusterTime, Digest, Encoding, FeedView, Queries, SnapshotView,
    StateMachineError,
    state_machine::{RecordChange, Records, outside_command},
};
use raft_net_http::Settings;

use super::{
    Store, StoreQueries,
    database::Database,
    directory::Directory,
    error::StoreError,
    key::row_key,
    queue::QueueReader,
    snapshot,
    table::{Kind, Schema},
    transaction::{Transaction, View},
};

/// redb tracks unflushed commits in memory, and log compaction can be rare.
const UNFLUSHED_BATCHES_MAX: u32 = 100_000;

/// The state machine around a [`Store`]. A remote client names it in [`raft_actor_client::connect`].
pub struct StoreMachine<S> {
    latest: Latest,
    directory: Directory,
    unflushed_batches: u32,
    store: PhantomData<fn() -> S>,
}

/// The state after the last batch. The node asks for these parts in methods that can't fail.
struct Latest {
    view: View<'static>,
    deadline: Option<ClusterTime>,
    feed: Option<QueueReader>,
    outbox: Option<QueueReader>,
    database: Arc<Database>,
}

impl Latest {
    fn load<S: Store>(database: Database) -> Result<Latest, StoreError> {
        let database = Arc::new(database);
        Latest::of::<S>(&View::frozen(&database, Schema(S::TABLES))?, &database)
    }

    fn of<S: Store>(tables: &View<'_>, database: &Arc<Database>) -> Result<Latest, StoreError> {
        Ok(Latest {
            view: View::current(database, tables.schema),
            deadline: tables.confirm(S::next_deadline(tables))?,
            feed: QueueReader::of(Kind::Feed, tables, database)?,
            outbox: QueueReader::of(Kind::Outbox, tables, database)?,
            database: database.clone(),
        })
    }

    /// Decodes the first row of each table, so that a build with other types usually fails at its start.
    fn check_types(self) -> Result<Latest, StoreError> {
        for table in self.view.schema.0 {
            let first = self.view.scan(&row_key(table.identity().0, &()), None)?.next().transpose()?;
            first.map(|(key, value)| self.view.schema.hash_row(&key, &value)).transpose()?;
        }
        Ok(self)
    }
}

impl<S: Store> StoreMachine<S> {
    pub(super) fn open(
        settings: &Settings,
        repairs: Option<&mut Vec<String>>,
    ) -> Result<StoreMachine<S>, StateMachineError> {
        Schema(S::TABLES).check()?;
        let directory = Directory { path: settings.data.join("store"), cache_bytes: S::CACHE_BYTES };
        let latest = directory.open(settings, repairs, |database| Latest::load::<S>(database)?.check_types());
        let latest = latest.map_err(|error| directory.storage_error("open", error))?;
        Ok(StoreMachine { latest, directory, unflushed_batches: 0, store: PhantomData })
    }

    pub(super) fn view(&self) -> &View<'static> {
        &self.latest.view
    }

    /// Stores the changes together with the records that `change` returns. It needs no fsync, because the
    /// log has the commands.
    fn write(
        &mut self,
        mut change: impl FnMut(&mut Transaction<'_>) -> Result<Vec<RecordChange>, StateMachineError>,
    ) -> Result<(), StateMachineError> {
        let database = self.latest.database.clone();
        database.write(&mut |write| {
            let mut tables = Transaction::new(write, &database, Schema(S::TABLES))?;
            let records = change(&mut tables)?;
            self.latest = Latest::of::<S>(&tables, &database)?;
            Ok(records)
        })?;
        self.unflushed_batches += 1;
        if self.unflushed_batches > UNFLUSHED_BATCHES_MAX { self.sync() } else { Ok(()) }
    }
}

impl<S: Store> BatchStateMachine for StoreMachine<S> {
    type Command = S::Command;
    type Output = S::Output;

    const ENCODING: Encoding = Encoding::MessagePack;

    fn apply_batch(&mut self, batch: &mut Batch<'_, Self>) -> Result<(), StateMachineError> {
        let mut deadline = self.latest.deadline;
        self.write(|tables| {
            while let Some((at, command)) = batch.next_entry()? {
                if deadline.is_some_and(|deadline| deadline <= at.time) {
                    deadline = outside_command(|| {
                        S::fire(tables, at)?;
                        tables.confirm(S::next_deadline(tables))
                    })?;
                }
                if let Some(command) = command {
                    let output = S::apply(tables, at, command)?;
                    // Before the reply, so that an error here fails the command that has caused it.
                    deadline = tables.confirm(S::next_deadline(tables))?;
                    batch.reply(output);
                }
            }
            Ok(batch.records().collect())
        })
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        self.latest.deadline
    }

    fn load_records(&mut self) -> Result<Option<Records>, StateMachineError> {
        Ok(Some(self.latest.database.records()?))
    }

    fn return_to_last_commit(&mut self) -> Result<Option<Records>, StateMachineError> {
        // The failed batch has aborted the pending transaction.
        let database = self.latest.database.clone();
        self.latest = Latest::of::<S>(&View::frozen(&database, Schema(S::TABLES))?, &database)?;
        self.load_records()
    }

    fn sync(&mut self) -> Result<(), StateMachineError> {
        self.unflushed_batches = 0;
        self.latest.database.flush().map_err(|error| self.directory.storage_error("flush", error.into()))
    }

    fn version(&self) -> u32 {
        S::VERSION
    }

    fn since(command: &S::Command) -> u32 {
        S::since(command)
    }

    fn snapshot(&mut self) -> Result<Option<SnapshotView>, StateMachineError> {
        // The node has just flushed, but redb then frees pages in an unflushed commit of its own.
        let view = View::frozen(&self.latest.database, Schema(S::TABLES))?;
        self.sync()?;
        Ok(Some(Box::new(move |writer| snapshot::write(&view, writer))))
    }

    fn restore(&mut self, records: &Records, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let mut reader = snapshot::Reader::new(reader, Schema(S::TABLES))?;
        let database = self.directory.replace(records, &mut || reader.next_row());
        let database = database.map_err(|error| self.directory.storage_error("replace", error))?;
        match Latest::load::<S>(database) {
            Ok(latest) => std::mem::replace(&mut self.latest, latest).database.discard(),
            // An error would promise that the old file is still there. Instead, the node's `sync` fails next.
            Err(error) => drop(self.latest.database.health.fail_with(error)),
        }
        Ok(())
    }

    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let mut reader = snapshot::Reader::new(reader, Schema(S::TABLES))?;
        while reader.next_row()?.is_some() {}
        Ok(())
    }

    fn digest(&mut self) -> Result<Option<Digest>, StateMachineError> {
        let view = View::frozen(&self.latest.database, Schema(S::TABLES))?;
        // The reader must not keep the file of a stopped node locked.
        let database = Arc::downgrade(&self.latest.database);
        Ok(Some(Digest::of_bytes(move |writer| {
            database.upgrade().map_or(Ok(()), |it| it.flush_concurrently()).map_err(io::Error::other)?;
            snapshot::write_hashes(&view, writer)
        })))
    }

    fn change_feed(&self) -> Option<FeedView<'_>> {
        self.latest.feed.as_ref().map(QueueReader::view).or_else(|| self.outbox_view())
    }

    fn outbox_view(&self) -> Option<FeedView<'_>> {
        self.latest.outbox.as_ref().map(QueueReader::view)
    }

    fn raise_counters(&mut self, floor: u64) -> Result<(), StateMachineError> {
        self.write(|tables| Ok(S::raise_counters(tables, floor).map(|()| Vec::new())?))
    }
}

impl<S: StoreQueries> Queries for StoreMachine<S> {
    type Query = S::Query;
    type Answer = S::Answer;

    fn answer(&self, query: S::Query) -> S::Answer {
        self.answer_at(ClusterTime(0), query)
    }

    fn answer_at(&self, now: ClusterTime, query: S::Query) -> S::Answer {
        // A new view has no errors of earlier reads.
        let view = View::current(&self.latest.database, Schema(S::TABLES));
        let answer = view.confirm(S::answer(&view, now, query));
        // A query can fail only by a panic, which the node turns into an error for the client.
        answer.unwrap_or_else(|error| panic!("{error}"))
    }
}
