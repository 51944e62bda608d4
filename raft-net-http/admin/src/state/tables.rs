//! The tables of a store, and the notices about them.

use actix_web::web::Bytes;
use futures_util::{future::LocalBoxFuture, stream::LocalBoxStream};
use raft_actor::internal::{Problem, ProblemKind, TableInfo, TableState};
use raft_actor_protocol::{
    ApiError,
    internal::tables::{Batch, BatchChecked, RowChange, RowChanged, RowsPage, RowsRequest},
};

/// The store of this node. Only `raft-service` knows the types of its rows.
pub trait Tables: Send + Sync {
    /// Describes the local replica, without blocking.
    fn list(&self) -> Vec<TableInfo>;

    /// Reads one page, with a linearizable read.
    fn rows(&self, request: RowsRequest) -> LocalBoxFuture<'_, Result<RowsPage, ApiError>>;

    /// Returns the lines of an export with only these tables, from one linearizable view.
    fn export(
        &self,
        tables: Vec<String>,
    ) -> LocalBoxFuture<'_, Result<LocalBoxStream<'static, Bytes>, ApiError>>;

    /// The limit for a request with corrections, which depends on the size of an entry.
    fn body_bytes_max(&self) -> usize;

    /// Compares lines with their rows, and changes nothing.
    fn check(&self, batch: Batch) -> LocalBoxFuture<'_, Result<BatchChecked, ApiError>>;

    /// Changes rows through the log. `caller` names the operator's credential.
    fn correct(&self, change: RowChange, caller: String) -> LocalBoxFuture<'_, Result<RowChanged, ApiError>>;
}

/// Viewers see these, so they have only counts.
pub(super) fn notices(tables: &[TableInfo]) -> impl Iterator<Item = Problem> {
    let (mut changes, mut problems): (Vec<String>, Vec<String>) = Default::default();
    for TableInfo { name, state, .. } in tables {
        match state {
            TableState::Filling { rows } => {
                changes.push(format!("The index `{name}` is filling, and has read {rows} rows."));
            }
            TableState::Dropping { rows } => {
                changes.push(format!("`{name}` is dropped, and {rows} of its rows are removed so far."));
            }
            TableState::HasDuplicates { duplicates } => problems.push(format!(
                "The unique index `{name}` is not ready, because it has duplicates: {duplicates}. List them \
                 with `raftctl table duplicates {name}`, and change or delete those rows."
            )),
            TableState::Ready | TableState::Waiting { .. } | TableState::Dropped => {}
        }
    }
    let all = [(ProblemKind::TablesAreChanging, changes), (ProblemKind::IndexHasDuplicates, problems)];
    all.into_iter().filter(|(_, texts)| !texts.is_empty()).map(|(kind, texts)| kind.with(texts.join(" ")))
}
