//! The rows that one read sees while commands continue.
//!
//! A commit makes the next batch copy its pages again. So a lease begins on the open transaction, and gets a
//! commit only if it still exists before the next batch. Nobody can stop the function of a read, but the
//! store can take the rows away from it.

use std::{
    collections::VecDeque,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use raft_actor::ReadError;
use redb::{ReadOnlyTable, ReadableTable};

use super::{Database, Usage};
use crate::{
    store::{
        cursor::{Bounds, PageSource, read_page},
        error::StoreError,
        turns::{Ticket, Turns},
    },
    store_format::{Raw, Row, verified_value},
};

/// The leases of one database.
#[derive(Default)]
pub(in crate::store) struct Leases {
    all: Mutex<Vec<Weak<Lease>>>,
    turns: Arc<Turns>,
}

pub(in crate::store) struct Lease {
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
pub(in crate::store) struct Commit {
    pub(in crate::store) rows: ReadOnlyTable<Raw, Raw>,
    pub(in crate::store) usage: Usage,
}

impl Leases {
    fn list(&self) -> MutexGuard<'_, Vec<Weak<Lease>>> {
        let mut all = self.all.lock();
        all.retain(|lease| lease.strong_count() > 0);
        all
    }

    fn live(&self) -> Vec<Arc<Lease>> {
        self.list().iter().filter_map(Weak::upgrade).collect()
    }

    /// Must precede each change of the rows. Calls `commit` if a lease still uses the open transaction.
    pub(in crate::store) fn leave_transaction(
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

    pub(in crate::store) fn end_all(&self, error: &ReadError) {
        self.live().iter().for_each(|lease| lease.end(error.clone()));
    }

    /// Ends the leases during which the file has grown by half of the free space.
    pub(in crate::store) fn limit_growth(&self, free_bytes: impl Fn() -> Option<u64>, cache_bytes: usize) {
        let leases: Vec<Arc<Lease>> = self.live();
        let Some(free) = leases.first().and_then(|_| free_bytes()) else { return };
        for lease in leases {
            if let Ok(Held { database, commit: Some(commit) }) = lease.held()
                && database.growth_since(commit.usage, cache_bytes).0 > free / 2
            {
                let reason = "the node has ended the read, because its disk is almost full; free space, or \
                              read fewer rows";
                lease.end(ReadError::Unreachable { reason: reason.to_owned() });
            }
        }
    }
}

impl Lease {
    /// Leases the state after the last batch.
    pub(in crate::store) fn new(database: &Arc<Database>, wait_max: Option<Duration>) -> Arc<Lease> {
        let held = Mutex::new(Ok(Held { database: database.clone(), commit: None }));
        let lease = Arc::new(Lease { held, ticket: wait_max.map(|it| database.leases.turns.ticket(it)) });
        database.leases.list().push(Arc::downgrade(&lease));
        lease
    }

    /// Passes the turn on, and returns why the lease has ended, if it has.
    pub(in crate::store) fn finish(&self) -> Option<ReadError> {
        self.ticket.iter().for_each(Ticket::leave);
        self.lock().as_ref().err().cloned()
    }

    pub(in crate::store) fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let value = self.fetch(|Held { database, commit }| match commit {
            Some(commit) => database.health.guard(|| verified_value(&commit.rows, key)),
            None => database.get(key),
        })?;
        self.ticket.iter().for_each(|ticket| ticket.count(1, value.as_ref().map_or(0, Vec::len)));
        Ok(value)
    }

    fn fetch<T>(&self, read: impl Fn(&Held) -> Result<T, StoreError>) -> Result<T, StoreError> {
        if self
            .ticket
            .as_ref()
            .is_some_and(|ticket| ticket.needs_turn() && self.lock().is_ok() && !ticket.wait())
        {
            self.end(ReadError::Overloaded);
        }
        let before: Held = self.held()?;
        let result: Result<T, StoreError> = read(&before);
        let has_commit: bool = self.lock().as_ref().map_err(StoreError::ended)?.commit.is_some();
        // If the lease has got its commit meanwhile, the result can be from a later batch.
        if before.commit.is_none() && has_commit { read(&self.held()?) } else { result }
    }

    fn held(&self) -> Result<Held, StoreError> {
        self.lock().clone().map_err(|error| StoreError::ended(&error))
    }

    pub(in crate::store) fn end(&self, error: ReadError) {
        let mut held = self.lock();
        let earlier: Option<Result<Held, ReadError>> =
            held.is_ok().then(|| std::mem::replace(&mut *held, Err(error)));
        drop(held);
        drop(earlier);
        self.ticket.iter().for_each(Ticket::leave);
    }

    fn lock(&self) -> MutexGuard<'_, Result<Held, ReadError>> {
        self.held.lock()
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
