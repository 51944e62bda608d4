//! A state on disk, in typed tables. Needs the feature `store`.
//!
//! Applications use it as `raft_service::store`, which also starts the service. The book's guide *Build a
//! service with tables* has a complete program.

pub(crate) mod browse;
mod capacities;
mod catalog;
mod check;
mod correction;
mod cursor;
mod database;
mod directory;
pub(crate) mod dump;
mod entries;
mod error;
mod export;
mod file;
#[cfg(test)]
mod format_tests;
mod health;
mod index;
#[cfg(all(test, feature = "testkit"))]
mod index_tests;
mod key;
mod key_shapes;
#[cfg(test)]
mod key_tests;
mod key_words;
#[cfg(all(test, feature = "testkit"))]
mod lease_tests;
mod logged_rows;
mod machine;
mod misfits;
mod monitor;
pub(crate) mod opening;
mod overlay;
mod page;
mod queue;
mod queue_copies;
mod queue_readers;
mod read_view;
mod rehearsal;
mod run;
mod scan;
mod schedule;
#[cfg(all(test, feature = "testkit"))]
mod schedule_tests;
mod scrub;
mod sequence;
#[cfg(feature = "testkit")]
mod simulated;
mod size;
mod snapshot;
#[cfg(feature = "testkit")]
mod standalone;
mod steps;
mod table;
mod transaction;
mod turns;
mod unlisted;

use raft_actor::{ClusterTime, Position};
use serde::{Serialize, de::DeserializeOwned};

pub use self::{
    error::{NotReady, StoreError},
    index::Index,
    key::{CustomKey, Key, Prefix},
    machine::StoreMachine,
    page::{Cursor, MalformedCursor, Page},
    queue::{FeedTable, OutboxTable},
    scan::Scan,
    schedule::Schedule,
    sequence::Sequence,
    table::{AnyTable, Table},
    transaction::{Rows, Transaction, View},
};
#[cfg(feature = "testkit")]
pub use self::{simulated::simulation, standalone::Standalone};
#[doc(inline)]
pub use crate::{__store_newtype_key as newtype_key, __store_tables as tables};

/// The result of an access to the tables.
pub type StoreResult<T> = Result<T, StoreError>;

/// Your tables, and the code that applies commands to them.
///
/// Only the leader calls `apply` and `fire`, and the log carries the rows that they change. So they may read
/// the clock or draw random numbers. A command can run twice although only one run counts, so they must have
/// no other effect. The functions have no `self`, because the tables are the whole state.
///
/// ```
/// # mod raft_service { pub use {raft_actor::*, raft_storage_file::store}; }
/// use raft_service::Position;
/// use raft_service::store::{self, AnyTable, Store, StoreResult, Table, Transaction};
///
/// store::tables! { const MAP: Table<String, String> = Table::new("map"); }
///
/// struct Map;
///
/// impl Store for Map {
///     type Command = (String, String);
///     type Output = ();
///     const TABLES: &[&dyn AnyTable] = TABLES;
///
///     fn apply(tables: &mut Transaction, _: Position, (key, value): Self::Command) -> StoreResult<()> {
///         tables.insert(MAP, &key, &value)
///     }
///
///     fn is_refusal(_: &()) -> bool {
///         false
///     }
/// }
/// ```
pub trait Store: 'static {
    /// A command that clients can submit.
    type Command: PartialEq + Serialize + DeserializeOwned + Send + 'static;

    /// The result of a command, including any mistake of the client.
    type Output: Serialize + DeserializeOwned + Send + 'static;

    /// All tables, indexes, sequences and schedules, as [`tables!`] lists them. An access to another one
    /// fails. There is at most one [`FeedTable`], and one outbox from [`OutboxTable::new`].
    const TABLES: &[&dyn AnyTable];

    /// The version of the schema. Raise it for a new index, queue or schedule, for a drop, and before rows
    /// use a new field or variant. It begins once all members have it and its indexes are ready. Default: 1.
    const VERSION: u32 = 1;

    /// The size of the database's cache. A node needs two while it installs a snapshot. Default: 64 MiB.
    const CACHE_BYTES: usize = 64 << 20;

    /// With `false`, the store behaves like one of release 0.2.0. This is public only for our tests of old
    /// logs.
    #[doc(hidden)]
    const LOGS_ROWS: bool = true;

    /// Runs a command as one transaction. A [refusal](Store::is_refusal), a [retryable](Store::is_retryable)
    /// output, an error or a panic leaves no change. The changes can have four times `command_bytes_max`.
    ///
    /// # Errors
    ///
    /// Pass on each [`StoreError`]. Except for a duplicate, it fails the command even if this function
    /// ignores it. After damage, the node replaces its database.
    fn apply(tables: &mut Transaction<'_>, at: Position, command: Self::Command)
    -> StoreResult<Self::Output>;

    /// Returns whether an output refuses its command, which undoes all its changes. Most stores return
    /// `output.is_err()`, and `commands!` generates `Output::is_err`. Return `false` for an output whose
    /// changes must stay, such as a counted failed login.
    fn is_refusal(output: &Self::Output) -> bool;

    /// See [`StateMachine::since`](raft_actor::StateMachine::since).
    fn since(command: &Self::Command) -> u32 {
        let _ = command;
        1
    }

    /// See [`StateMachine::erased_outputs`](raft_actor::StateMachine::erased_outputs).
    fn erased_outputs(command: &Self::Command) -> Option<impl Fn(&Self::Output) -> bool> {
        let _ = command;
        None::<fn(&Self::Output) -> bool>
    }

    /// See [`StateMachine::is_retryable`](raft_actor::StateMachine::is_retryable). Such an output also undoes
    /// its command.
    fn is_retryable(output: &Self::Output) -> bool {
        let _ = output;
        false
    }

    /// See [`StateMachine::next_deadline`](raft_actor::StateMachine::next_deadline). Keep the deadlines in an
    /// [`Index`] whose keys begin with the time, and return the first one. For dates, use a [`Schedule`].
    fn next_deadline(tables: &View<'_>) -> StoreResult<Option<ClusterTime>> {
        let _ = tables;
        Ok(None)
    }

    /// See [`StateMachine::fire`](raft_actor::StateMachine::fire). It is a transaction with an entry of its
    /// own. After an error or a panic, it changes nothing, raises an alarm, and runs again a second later.
    fn fire(tables: &mut Transaction<'_>, at: Position) -> StoreResult<()> {
        let _ = (tables, at);
        Ok(())
    }

    /// See [`StateMachine::raise_counters`](raft_actor::StateMachine::raise_counters). Every node runs it, so
    /// it must be deterministic and idempotent. A [`Sequence`] does not need it.
    fn raise_counters(tables: &mut Transaction<'_>, floor: u64) -> StoreResult<()> {
        let _ = (tables, floor);
        Ok(())
    }
}

/// The [`Queries`](raft_actor::Queries) of a store, for `Service::with_queries`.
///
/// ```
/// # use {raft_actor::*, raft_storage_file::store::{self, *}};
/// # store::tables! { const NOTES: Table<u64, String> = Table::new("notes"); }
/// # struct Notes;
/// # impl Store for Notes {
/// #     type Command = (); type Output = (); const TABLES: &[&dyn AnyTable] = TABLES;
/// #     fn apply(_: &mut Transaction, _: Position, (): ()) -> StoreResult<()> { Ok(()) }
/// #     fn is_refusal(_: &()) -> bool { false }
/// # }
/// impl StoreQueries for Notes {
///     type Query = u64;
///     type Answer = Option<String>;
///
///     fn answer(tables: &View, _: ClusterTime, id: u64) -> StoreResult<Option<String>> {
///         tables.get(NOTES, &id)
///     }
/// }
/// ```
pub trait StoreQueries: Store {
    /// A query that clients can send.
    type Query: Serialize + DeserializeOwned + Send + 'static;

    /// The answer to a query.
    type Answer: Serialize + DeserializeOwned + Send + 'static;

    /// Answers a query at the cluster time `now`.
    ///
    /// # Errors
    ///
    /// After any error of the view, the query fails, even if this function ignores the error.
    fn answer(tables: &View<'_>, now: ClusterTime, query: Self::Query) -> StoreResult<Self::Answer>;
}
