//! A state on disk, in typed tables. Needs the feature `redb`.
//!
//! Implement [`Store`], and start the service with [`builder`]. The [crate's page](crate) begins with a
//! complete program.
//!
//! [`Service::follow`] reads a [`FeedTable`], and [`Service::deliver_outbox`] delivers an [`OutboxTable`].
//! [`Service::with_queries`] serves the [`StoreQueries`], and a [`Conversion`](crate::Conversion) moves a
//! backup into or out of a store.

use std::process;

use raft_actor::StateMachineError;
use raft_actor_client::ApiError;
#[doc(inline)]
pub use raft_storage_file::store::{
    AnyTable, Cursor, CustomKey, FeedTable, Index, Key, MalformedCursor, NotReady, OutboxTable, Page, Prefix,
    Rows, Scan, Schedule, Sequence, Store, StoreError, StoreMachine, StoreQueries, StoreResult, Table,
    Transaction, View, newtype_key, tables,
};
#[cfg(feature = "simulator")]
#[doc(inline)]
pub use raft_storage_file::store::{Standalone, simulation};
use raft_storage_file::{
    disk::{Disk, Lock, RealDisk},
    internal::{Layout, Place},
};

use crate::{
    Done, Error, ErrorKind, Service, ServiceBuilder, Settings, initial_state::InitialState,
    offline::program::Program, operator_tables, single::start::Machine, storage,
};

/// A [`Service`] that runs the store `S`. Its reads get a [`View`].
///
/// ```
/// # use raft_service::{Position, store::{self, AnyTable, Store, StoreResult, Table, Transaction}};
/// # store::tables! { const NOTES: Table<u64, String> = Table::new("notes"); }
/// # struct Notes;
/// # impl Store for Notes {
/// #     type Command = (); type Output = (); const TABLES: &[&dyn AnyTable] = TABLES;
/// #     fn apply(_: &mut Transaction, _: Position, (): ()) -> StoreResult<()> { Ok(()) }
/// #     fn is_refusal(_: &()) -> bool { false }
/// # }
/// use raft_service::{Error, store::StoreService, web};
///
/// async fn show(raft: StoreService<Notes>, id: web::Path<u64>) -> Result<Option<String>, Error> {
///     // The first `?` is for the read, and the second for the closure's `StoreError`.
///     Ok(raft.read(move |tables| tables.get(NOTES, &*id)).await??)
/// }
/// ```
pub type StoreService<S> = Service<View<'static>, StoreMachine<S>>;

/// Returns a builder with the defaults of [`Service::start`]. The service keeps its database in the directory
/// `store` of the data directory.
pub fn builder<S: Store>() -> ServiceBuilder<View<'static>, StoreMachine<S>> {
    let machine = Machine::OnDisk(|settings, repairs| StoreMachine::open(&place(settings)?, repairs));
    let mut builder = ServiceBuilder::new(machine, StoreMachine::view, |_| Program::stored::<S>());
    builder.setup.initial_state = Some(|settings, _| {
        Ok(InitialState::of_store(&settings.data, &StoreMachine::<S>::declared_capacities()))
    });
    builder.setup.unlisted_tables = StoreMachine::unlisted_tables;
    builder.setup.serve_tables = operator_tables::serve::<S>;
    builder
}

/// Fails if the data directory belongs to another node or to a running process.
fn place(settings: &Settings) -> Result<Place, StateMachineError> {
    storage::check_log(settings)?;
    // The node locks its log only later, and release 0.1.3 does not lock the directory of its store.
    let lock = RealDisk.lock_read_only(&Layout::of(&settings.data.join("raft")).lock());
    if matches!(lock, Ok(Lock::InUse { by }) if by != process::id().to_string()) {
        storage::open_log(settings, Default::default())?;
    }
    Ok(Place::on_real_disk(&settings.data, settings.node_id, settings.raft.self_repair))
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Error {
        if error.is_temporary() {
            return Error::new(ErrorKind::Unavailable, error.to_string());
        }
        if error.is_malformed_cursor() {
            return Error::new(ErrorKind::Invalid, error.to_string());
        }
        // The cause can quote paths and stored values, which a client must not see.
        tracing::error!("a read has failed: {error}");
        let message = "this node cannot read or decode a row; use another node, and see the log of this one";
        // The handler may have written before it read.
        ApiError { done: Done::Maybe, ..ApiError::new(ErrorKind::Unavailable, message) }.into()
    }
}

impl From<NotReady> for Error {
    fn from(error: NotReady) -> Error {
        Error::new(ErrorKind::Unavailable, error.to_string())
    }
}

impl From<MalformedCursor> for Error {
    fn from(error: MalformedCursor) -> Error {
        Error::new(ErrorKind::Invalid, error.to_string())
    }
}
