//! The rows that one read sees while commands continue.
//!
//! A commit makes the next batch copy its pages again. So a lease begins on the open transaction, and gets a
//! commit only if it still exists before the next batch. Nobody can stop the function of a read, but the
//! store can take the rows away from it.

use std::{
    any::Any,
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

use raft_actor::{ReadError, internal::ReadView};
use redb::{ReadOnlyTable, ReadableTable};

use super::{
    cursor::{Bounds, PageSource, read_page},
    database::{Database, Usage},
    directory::Directory,
    error::StoreError,
    table::Schema,
    transaction::View,
    turns::{Ticket, Turns},
};
use crate::store_format::{Raw, Row, verified_value};

/// The leases of one database.
#[derive(Default)]
pub(super) struct Leases {
    all: Mutex<Vec<Weak<Lease>>>,
    turns: Arc<Turns>,
}

pub(super) struct Lease {
    /// The error says why the lease has ended.
    held: Mutex<Result<Held, ReadError>>,
    /// `None` if the read never waits for others.
    ticket: Option<Ticket>,
}

#[derive(Clone)]
struct Held {
    database: Arc<Database>,
    /// `None` while no batch has begun since the lease.
    commit: Option<Arc<Commit>>,
}

/// redb reuses no page that these rows need.
pub(super) struct Commit {
    pub(super) rows: ReadOnlyTable<Raw, Raw>,
    pub(super) usage: Usage,
}

struct Lent(View<'static>, Arc<Lease>);

/// Returns a view of the state after the last batch.
pub(super) fn lend(
    database: &Arc<Database>,
    schema: Schema,
    wait_max: Option<Duration>,
) -> Arc<dyn ReadView> {
    let held = Mutex::new(Ok(Held { database: database.clone(), commit: None }));
    let lease = Arc::new(Lease { held, ticket: wait_max.map(|it| database.leases.turns.ticket(it)) });
    database.leases.list().push(Arc::downgrade(&lease));
    Arc::new(Lent(View::leased(lease.clone(), database, schema), lease))
}

impl Leases {
    fn list(&self) -> MutexGuard<'_, Vec<Weak<Lease>>> {
        let mut all = self.all.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|lease| lease.strong_count() > 0);
        all
    }

    fn live(&self) -> Vec<Arc<Lease>> {
        self.list().iter().filter_map(Weak::upgrade).collect()
    }

    /// Must precede each change of the rows. Calls `commit` if a lease still uses the open transaction.
    pub(super) fn leave_transaction(
        &self,
        commit: impl FnOnce() -> Result<Commit, StoreError>,
    ) -> Result<(), StoreError> {
        let mut leases: Vec<Arc<Lease>> = self.live();
        leases.retain(|lease| lease.lock().as_ref().is_ok_and(|held| held.commit.is_none()));
        if !leases.is_empty() {
            let commit: Arc<Commit> = Arc::new(commit()?);
            for lease in leases {
                lease.lock().iter_mut().for_each(|held| held.commit = Some(commit.clone()));
            }
        }
        Ok(())
    }

    pub(super) fn end_all(&self, error: &ReadError) {
        self.live().iter().for_each(|lease| lease.end(error.clone()));
    }

    /// Ends the leases during which the file has grown by half of the free space.
    pub(super) fn limit_growth(&self, directory: &Directory) {
        let leases: Vec<Arc<Lease>> = self.live();
        let Some(free) = leases.first().and_then(|_| directory.free_bytes()) else { return };
        for lease in leases {
            if let Ok(Held { database, commit: Some(commit) }) = lease.held()
                && database.growth_since(commit.usage, directory.cache_bytes).0 > free / 2
            {
                let reason = "the node has ended the read, because its disk is almost full; free space, or \
                              read fewer rows";
                lease.end(ReadError::Unreachable { reason: reason.to_owned() });
            }
        }
    }
}

impl Lease {
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let value = self.fetch(|Held { database, commit }| match commit {
            Some(commit) => database.health.guard(|| verified_value(&commit.rows, key)),
            None => database.get(key),
        })?;
        self.ticket.iter().for_each(|ticket| ticket.count(1, value.as_ref().map_or(0, Vec::len)));
        Ok(value)
    }

    fn fetch<T>(&self, read: impl Fn(&Held) -> Result<T, StoreError>) -> Result<T, StoreError> {
        if self.ticket.as_ref().is_some_and(|ticket| self.lock().is_ok() && !ticket.wait()) {
            self.end(ReadError::Overloaded);
        }
        let before: Held = self.held()?;
        let result: Result<T, StoreError> = read(&before);
        let after: Held = self.held()?;
        // If the lease has got its commit meanwhile, the result can be from a later batch.
        if before.commit.is_none() && after.commit.is_some() { read(&after) } else { result }
    }

    fn held(&self) -> Result<Held, StoreError> {
        self.lock().clone().map_err(|error| StoreError::ended(&error))
    }

    fn end(&self, error: ReadError) {
        let mut held = self.lock();
        let earlier: Option<Result<Held, ReadError>> =
            held.is_ok().then(|| std::mem::replace(&mut *held, Err(error)));
        drop(held);
        drop(earlier);
        self.ticket.iter().for_each(Ticket::leave);
    }

    fn lock(&self) -> MutexGuard<'_, Result<Held, ReadError>> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PageSource for Lease {
    fn page(
        &self,
        bounds: Bounds<'_>,
        is_forward: bool,
        rows_max: usize,
    ) -> Result<VecDeque<Row>, StoreError> {
        let rows: VecDeque<Row> = self.fetch(|Held { database, commit }| match commit {
            Some(it) => database.health.guard(|| read_page(it.rows.range(bounds)?, is_forward, rows_max)),
            None => database.page(bounds, is_forward, rows_max),
        })?;
        let bytes: usize = rows.iter().map(|(_, value)| value.len()).sum();
        self.ticket.iter().for_each(|ticket| ticket.count(rows.len().max(1), bytes));
        Ok(rows)
    }
}

impl ReadView for Lent {
    fn state(&self) -> &dyn Any {
        &self.0
    }

    fn end(&self, error: ReadError) {
        self.1.end(error);
    }

    fn finish(&self) -> Option<ReadError> {
        self.1.ticket.iter().for_each(Ticket::leave);
        self.1.lock().as_ref().err().cloned()
    }
}
