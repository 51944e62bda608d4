//! A state on disk, in typed tables. Needs the feature `redb`.
//!
//! Implement [`Store`], and start the service with [`builder`]. The book's guide *Keep the state in a
//! database* has a complete program.

mod capacities;
mod cursor;
mod database;
mod directory;
mod error;
mod export;
mod file;
mod health;
mod import;
mod key;
mod key_shape;
mod machine;
mod monitor;
pub(crate) mod offline;
mod opening;
mod queue;
mod queue_copies;
mod queue_readers;
mod scratch;
mod scrub;
#[cfg(feature = "simulator")]
mod simulated;
mod size;
mod snapshot;
#[cfg(feature = "simulator")]
mod standalone;
mod table;
mod transaction;
mod unlisted;

use raft_actor::{ClusterTime, Position};
use serde::{Serialize, de::DeserializeOwned};

pub use self::{
    error::StoreError,
    key::{CustomKey, Key, Prefix},
    machine::StoreMachine,
    queue::{FeedTable, OutboxTable},
    table::{AnyTable, Table},
    transaction::{Rows, Transaction, View},
};
use self::{opening::Place, table::Schema};
#[cfg(feature = "simulator")]
pub use self::{simulated::simulation, standalone::Standalone};
#[doc(inline)]
pub use crate::__store_newtype_key as newtype_key;
use crate::{
    Service, ServiceBuilder, initial_state::InitialState, offline::program::Program, single::start::Machine,
};

/// The result of an access to the tables.
pub type StoreResult<T> = Result<T, StoreError>;

/// A [`Service`] that runs the store `S`. Its reads get a [`View`].
pub type StoreService<S> = Service<View<'static>, StoreMachine<S>>;

/// Returns a builder with the defaults of [`Service::start`]. The service keeps its database in the directory
/// `store` of the data directory.
pub fn builder<S: Store>() -> ServiceBuilder<View<'static>, StoreMachine<S>> {
    let machine = Machine::OnDisk(|settings, repairs| StoreMachine::open(&Place::of(settings)?, repairs));
    let mut builder = ServiceBuilder::new(machine, StoreMachine::view, |_| {
        Program::stored::<StoreMachine<S>>(S::VERSION, Box::new(offline::Tables::of::<S>()))
    });
    builder.setup.initial_state =
        Some(|settings, _| Ok(InitialState::of_store(&settings.data, &Schema(S::TABLES).queues().collect())));
    builder.setup.unlisted_tables = |machine| unlisted::notice(&machine.new_view());
    builder
}

/// Your tables, and the code that applies commands to them.
///
/// The contract of [`StateMachine`](crate::StateMachine) applies. The functions have no `self`, because the
/// tables are the whole state.
pub trait Store: 'static {
    /// A command that clients can submit.
    type Command: Serialize + DeserializeOwned + Send + 'static;

    /// The result of a command, including any mistake of the client.
    type Output: Serialize + DeserializeOwned + Send + 'static;

    /// All tables, with at most one [`FeedTable`], and one outbox from [`OutboxTable::new`]. An access to
    /// another one fails.
    const TABLES: &[&dyn AnyTable];

    /// See [`StateMachine::version`](crate::StateMachine::version). Default: 1.
    const VERSION: u32 = 1;

    /// The size of the database's cache. A node needs two while it installs a snapshot. Default: 64 MiB.
    const CACHE_BYTES: usize = 64 << 20;

    /// Applies a committed command. Its changes stay whatever the output is, so check before you write.
    ///
    /// # Errors
    ///
    /// After damage, the node replaces its database. Any other error of the transaction fails the command.
    /// This holds even if this function ignores the error.
    fn apply(tables: &mut Transaction<'_>, at: Position, command: Self::Command)
    -> StoreResult<Self::Output>;

    /// See [`StateMachine::since`](crate::StateMachine::since).
    fn since(command: &Self::Command) -> u32 {
        let _ = command;
        1
    }

    /// See [`StateMachine::erased_outputs`](crate::StateMachine::erased_outputs).
    fn erased_outputs(command: &Self::Command) -> Option<impl Fn(&Self::Output) -> bool> {
        let _ = command;
        None::<fn(&Self::Output) -> bool>
    }

    /// See [`StateMachine::is_retryable`](crate::StateMachine::is_retryable).
    fn is_retryable(output: &Self::Output) -> bool {
        let _ = output;
        false
    }

    /// See [`StateMachine::next_deadline`](crate::StateMachine::next_deadline). Keep the deadlines in a table
    /// whose keys begin with the time, and return the first one.
    fn next_deadline(tables: &View<'_>) -> StoreResult<Option<ClusterTime>> {
        let _ = tables;
        Ok(None)
    }

    /// See [`StateMachine::fire`](crate::StateMachine::fire).
    fn fire(tables: &mut Transaction<'_>, at: Position) -> StoreResult<()> {
        let _ = (tables, at);
        Ok(())
    }

    /// See [`StateMachine::raise_counters`](crate::StateMachine::raise_counters). It must be idempotent.
    fn raise_counters(tables: &mut Transaction<'_>, floor: u64) -> StoreResult<()> {
        let _ = (tables, floor);
        Ok(())
    }
}

/// The [`Queries`](crate::Queries) of a store, for [`Service::with_queries`].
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
