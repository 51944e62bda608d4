//! The tables of a store, and the notices about them.

use futures_util::future::LocalBoxFuture;
use raft_actor::internal::{ProblemKind, TableInfo, TableState};
use raft_actor_protocol::{
    ApiError,
    internal::tables::{RowChange, RowChanged, RowsPage, RowsRequest},
};

/// The store of this node. Only `raft-service` knows the types of its rows.
pub trait Tables: Send + Sync {
    /// Describes the local replica, without blocking.
    fn list(&self) -> Vec<TableInfo>;

    /// Reads one page, with a linearizable read.
    fn rows(&self, request: RowsRequest) -> LocalBoxFuture<'_, Result<RowsPage, ApiError>>;

    /// Changes a row through the log. `caller` names the operator's credential.
    fn correct(&self, change: RowChange, caller: String) -> LocalBoxFuture<'_, Result<RowChanged, ApiError>>;
}

/// Viewers see these, so they have only counts.
pub(super) fn notices(tables: &[TableInfo]) -> impl Iterator<Item = (String, String)> {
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
    all.into_iter()
        .filter(|(_, texts)| !texts.is_empty())
        .map(|(kind, texts)| (kind.name().to_owned(), texts.join(" ")))
}
