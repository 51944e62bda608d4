//! Serves the admin routes for the tables of a store.

mod corrections;

use std::{fmt::Display, io::Read, sync::Arc};

use actix_web::web::Bytes;
use futures_util::{
    StreamExt,
    future::LocalBoxFuture,
    stream::{LocalBoxStream, poll_fn},
};
use raft_actor::{
    LogIndex, Node, ReadError, Sessions, WriteError,
    internal::{Corrected, Correction, SharedMonitor, TableInfo, TableState},
};
use raft_actor_admin::{Admin, internal::Tables};
use raft_actor_client::{
    ApiError,
    error::ErrorKind,
    internal::tables::{Batch, BatchChecked, PAGE_ROWS_MAX, RowChange, RowChanged, RowsPage, RowsRequest},
};
use raft_storage_file::{
    internal::{Dump, SelectError, Selected, Selection, TableTypes},
    store::{Store, StoreMachine, StoreResult},
};
use tokio::sync::Semaphore;

use crate::{
    leading::state_in,
    offline::live_rows::{convert, row_line, stream},
};

/// As text in a request, a byte of a row can take this many.
const TEXT_BYTES_PER_BYTE: usize = 8;

type Reading<'a, T> = LocalBoxFuture<'a, Result<StoreResult<T>, ReadError>>;

/// The node without the type of its store.
trait Replica: Send + Sync {
    fn select(
        &self,
        selection: Selection,
    ) -> LocalBoxFuture<'_, Result<Result<Selected, SelectError>, ReadError>>;

    fn submit(&self, correction: Correction)
    -> LocalBoxFuture<'_, Result<(LogIndex, Corrected), WriteError>>;

    fn logs_commands(&self) -> LocalBoxFuture<'_, bool>;

    /// Takes stored keys.
    fn row_digests(&self, keys: Vec<Vec<u8>>) -> Reading<'_, Vec<Option<u64>>>;

    fn read_tables(&self, names: Vec<String>) -> Reading<'_, Box<dyn Read + Send>>;
}

impl<S: Store> Replica for Node<Sessions<StoreMachine<S>>> {
    fn select(
        &self,
        selection: Selection,
    ) -> LocalBoxFuture<'_, Result<Result<Selected, SelectError>, ReadError>> {
        Box::pin(self.read_for_operator("raftctl table", move |seen| {
            state_in(seen, StoreMachine::<S>::view).select(&selection)
        }))
    }

    fn submit(
        &self,
        correction: Correction,
    ) -> LocalBoxFuture<'_, Result<(LogIndex, Corrected), WriteError>> {
        Box::pin(self.correct(correction))
    }

    fn logs_commands(&self) -> LocalBoxFuture<'_, bool> {
        Box::pin(async { self.status().await.logs_commands })
    }

    fn row_digests(&self, keys: Vec<Vec<u8>>) -> Reading<'_, Vec<Option<u64>>> {
        Box::pin(self.read_for_operator("raftctl table", move |seen| {
            keys.iter().map(|key| state_in(seen, StoreMachine::<S>::view).row_digest(key)).collect()
        }))
    }

    /// The view of an ordinary read would end at `request_timeout_ms`.
    fn read_tables(&self, names: Vec<String>) -> Reading<'_, Box<dyn Read + Send>> {
        Box::pin(self.read(move |sessions| sessions.machine().read_tables(&names)))
    }
}

struct OperatorTables {
    replica: Box<dyn Replica>,
    database: SharedMonitor,
    dump: Dump,
    /// That of the build.
    version: u32,
    entry_bytes_max: usize,
    /// A stream of whole tables occupies a core, so there is one at a time.
    streams: Arc<Semaphore>,
}

pub(crate) fn serve<S: Store>(
    admin: &Admin,
    node: &Node<Sessions<StoreMachine<S>>>,
    database: SharedMonitor,
) {
    let (replica, dump) = (Box::new(node.clone()), Dump::of::<S>());
    admin.serve_tables(Box::new(OperatorTables {
        replica,
        database,
        dump,
        version: S::VERSION,
        entry_bytes_max: node.config().entry_bytes_max() as usize,
        streams: Arc::new(Semaphore::new(1)),
    }));
}

impl Tables for OperatorTables {
    fn list(&self) -> Vec<TableInfo> {
        self.database.tables()
    }

    fn rows(&self, request: RowsRequest) -> LocalBoxFuture<'_, Result<RowsPage, ApiError>> {
        Box::pin(async {
            let Selected { table, rows, next, delivered } = self.select(request).await?;
            let table: TableTypes = self.dump.table(table).ok_or_else(|| unknown(table))?;
            let lines =
                convert(move || rows.iter().map(|(key, value)| row_line(&table, key, value)).collect());
            let lines: Vec<String> =
                lines.await.map_err(|it| ApiError::new(ErrorKind::Conflict, it.to_string()))?;
            Ok(RowsPage { lines, next: next.map(|it| it.to_string()), delivered })
        })
    }

    fn export(
        &self,
        names: Vec<String>,
    ) -> LocalBoxFuture<'_, Result<LocalBoxStream<'static, Bytes>, ApiError>> {
        Box::pin(async {
            let tables = names.iter().map(|name| self.dump.table(name).ok_or_else(|| unknown(name)));
            let tables: Vec<TableTypes> = tables.collect::<Result<_, _>>()?;
            let busy = "this node already sends whole tables to another client; try again later, or use \
                        another node";
            let permit = self.streams.clone().try_acquire_owned().map_err(|_| unavailable(busy))?;
            let snapshot = self.replica.read_tables(names).await?.map_err(unavailable)?;
            let mut pieces = stream((self.dump, tables), snapshot, permit).map_err(unavailable)?;
            Ok(poll_fn(move |task| pieces.poll_recv(task)).boxed_local())
        })
    }

    fn body_bytes_max(&self) -> usize {
        self.entry_bytes_max.saturating_mul(TEXT_BYTES_PER_BYTE).max(4 << 20)
    }

    fn check(&self, batch: Batch) -> LocalBoxFuture<'_, Result<BatchChecked, ApiError>> {
        Box::pin(self.check_batch(batch))
    }

    fn correct(&self, change: RowChange, caller: String) -> LocalBoxFuture<'_, Result<RowChanged, ApiError>> {
        Box::pin(self.change(change, caller))
    }
}

impl OperatorTables {
    async fn select(&self, request: RowsRequest) -> Result<Selected, ApiError> {
        let RowsRequest { table: name, prefix, duplicates, faulty, after, limit } = request;
        let limit: usize = limit.unwrap_or(PAGE_ROWS_MAX);
        if !(1..=PAGE_ROWS_MAX).contains(&limit) {
            return Err(invalid(format_args!("`limit` must be from 1 to {PAGE_ROWS_MAX}")));
        }
        let after = after.map(|it| it.parse()).transpose().map_err(invalid)?;
        let selection = Selection {
            name: name.clone(),
            prefix,
            only_duplicates: duplicates,
            only_faulty: faulty,
            entry_bytes_max: self.entry_bytes_max,
            after,
            limit,
        };
        self.replica.select(selection).await?.map_err(|error| match error {
            SelectError::Unknown => unknown(&name),
            SelectError::Invalid(cause) => invalid(cause),
            SelectError::Incomplete(TableState::Dropping { .. } | TableState::Dropped) => {
                ApiError::new(ErrorKind::Conflict, format!("`{name}` was dropped"))
            }
            SelectError::Incomplete(_) => {
                let message = format!("the index `{name}` is not filled yet; see `raftctl table`");
                ApiError::new(ErrorKind::Conflict, message)
            }
            SelectError::Store(error) => unavailable(error),
        })
    }
}

fn unavailable(cause: impl Display) -> ApiError {
    ApiError::new(ErrorKind::Unavailable, cause.to_string())
}

fn invalid(cause: impl Display) -> ApiError {
    ApiError::new(ErrorKind::Invalid, cause.to_string())
}

fn unknown(name: &str) -> ApiError {
    ApiError::new(ErrorKind::NotFound, format!("no table or index is named {name:.80?}; see `raftctl table`"))
}
