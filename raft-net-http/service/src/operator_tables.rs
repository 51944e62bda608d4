//! Serves the admin routes for the tables of a store.

use std::fmt::Display;

use futures_util::future::LocalBoxFuture;
use raft_actor::{
    LogIndex, Node, ReadError, Sessions, WriteError,
    internal::{Corrected, Correction, SharedMonitor, TableInfo, TableState},
};
use raft_actor_admin::{Admin, internal::Tables};
use raft_actor_client::{
    ApiError,
    error::ErrorKind,
    internal::tables::{PAGE_ROWS_MAX, RowChange, RowChanged, RowsPage, RowsRequest},
};
use raft_storage_file::{
    internal::{Dump, SelectError, Selected, Selection, TableTypes},
    store::{Store, StoreMachine},
};

use crate::{
    leading::state_in,
    offline::{
        correction::refusal,
        live_rows::{Draft, convert, correction_line, recoded, row_line, with_fields},
    },
};

/// The node without the type of its store.
trait Replica: Send + Sync {
    fn select(
        &self,
        selection: Selection,
    ) -> LocalBoxFuture<'_, Result<Result<Selected, SelectError>, ReadError>>;

    fn submit(&self, correction: Correction)
    -> LocalBoxFuture<'_, Result<(LogIndex, Corrected), WriteError>>;

    fn logs_commands(&self) -> LocalBoxFuture<'_, bool>;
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
}

struct OperatorTables {
    replica: Box<dyn Replica>,
    database: SharedMonitor,
    dump: Dump,
    /// That of the build.
    version: u32,
    entry_bytes_max: usize,
}

pub(crate) fn serve<S: Store>(
    admin: &Admin,
    node: &Node<Sessions<StoreMachine<S>>>,
    database: SharedMonitor,
    entry_bytes_max: usize,
) {
    let (replica, dump) = (Box::new(node.clone()), Dump::of::<S>());
    admin.serve_tables(Box::new(OperatorTables {
        replica,
        database,
        dump,
        version: S::VERSION,
        entry_bytes_max,
    }));
}

impl Tables for OperatorTables {
    fn list(&self) -> Vec<TableInfo> {
        self.database.tables()
    }

    fn rows(&self, request: RowsRequest) -> LocalBoxFuture<'_, Result<RowsPage, ApiError>> {
        Box::pin(async {
            let Selected { table, rows, next } = self.select(request).await?;
            let table: TableTypes = self.dump.table(table).ok_or_else(|| unknown(table))?;
            let lines =
                convert(move || rows.iter().map(|(key, value)| row_line(&table, key, value)).collect());
            let lines: Vec<String> =
                lines.await.map_err(|it| ApiError::new(ErrorKind::Conflict, it.to_string()))?;
            Ok(RowsPage { lines, next: next.map(|it| it.to_string()) })
        })
    }

    fn correct(&self, change: RowChange, caller: String) -> LocalBoxFuture<'_, Result<RowChanged, ApiError>> {
        Box::pin(async {
            let Draft { table, key, old, new } = match change {
                RowChange::Set { fields, .. } if fields.is_empty() => Err(invalid("name a field to set")),
                RowChange::Set { table, key, fields } => self.edit(table, key, Some(fields)).await,
                RowChange::Delete { table, key } => self.edit(table, key, None).await,
                RowChange::Put(line) => self.import(line, Draft::put).await,
                RowChange::Undo(line) => self.import(line, Draft::undo).await,
                RowChange::Reindex(index) => self.reindex(index).await,
            }?;
            let (key, old, new) = (key.into(), old.map(Into::into), new.map(Into::into));
            let correction = Correction { version: self.version, caller, table, key, old, new };
            let (index, corrected) = self.replica.submit(correction.clone()).await?;
            self.check_result(&correction, corrected)?;
            let line = convert(move || correction_line(index, &correction)).await;
            let applied =
                |it| ApiError::new(ErrorKind::AnswerGone, format!("cannot print entry {index}: {it}"));
            Ok(RowChanged { line: line.map_err(applied)? })
        })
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
            SelectError::Store(error) => ApiError::new(ErrorKind::Unavailable, error.to_string()),
        })
    }

    /// Only this node checks the permission. The log does not, so that later builds replay it alike.
    fn correctable(&self, name: &str) -> Result<TableTypes, ApiError> {
        let info: TableInfo =
            self.list().into_iter().find(|it| it.name == name).ok_or_else(|| unknown(name))?;
        let advice: String = match (self.dump.table(name), info.table) {
            (Some(table), _) if info.is_correctable => return Ok(table),
            (_, Some(table)) => format!("an index follows its table, `{table}`"),
            _ if info.kind == "table" => "the program must declare it with `.correctable()`".to_owned(),
            _ => format!("no {} is", info.kind),
        };
        Err(ApiError::new(ErrorKind::Conflict, format!("`{name}` is not correctable; {advice}")))
    }

    /// Reads a row, and changes its fields. Without any, it deletes the row.
    async fn edit(
        &self,
        table: String,
        words: Vec<String>,
        fields: Option<Vec<(String, String)>>,
    ) -> Result<Draft, ApiError> {
        let types: TableTypes = self.correctable(&table)?;
        let key: Vec<u8> = types.parse_key(&words).map_err(invalid)?;
        let request = RowsRequest { table: table.clone(), prefix: words, ..RowsRequest::default() };
        let missing = || ApiError::new(ErrorKind::NotFound, format!("`{table}` has no row with this key"));
        let (_, old) = self.select(request).await?.rows.pop().ok_or_else(missing)?;
        let edited = convert(move || {
            let new: Option<Vec<u8>> = fields.map(|it| with_fields(&types, &old, &it)).transpose()?;
            Ok((recoded(&types, &old).is_some(), Draft { table, key, old: Some(old), new }))
        });
        let (is_decodable, draft): (bool, Draft) = edited.await.map_err(invalid)?;
        if is_decodable { Ok(draft) } else { self.after_switch(draft).await }
    }

    async fn reindex(&self, name: String) -> Result<Draft, ApiError> {
        let info: TableInfo =
            self.list().into_iter().find(|it| it.name == name).ok_or_else(|| unknown(&name))?;
        let problem: &str = match info.state {
            _ if info.table.is_none() => "is no index",
            TableState::Waiting { .. } => "has not begun to fill",
            TableState::Dropping { .. } | TableState::Dropped => "was dropped",
            _ => return self.after_switch(Draft::reindex(name)).await,
        };
        Err(ApiError::new(ErrorKind::Conflict, format!("`{name}` {problem}; see `raftctl table`")))
    }

    /// Refuses a correction that release 0.2.0 could not apply.
    async fn after_switch(&self, draft: Draft) -> Result<Draft, ApiError> {
        let message: &str =
            "this correction needs a store that logs rows; upgrade all members, and remove `version_max`";
        match self.replica.logs_commands().await {
            true => Err(ApiError::new(ErrorKind::Conflict, message)),
            false => Ok(draft),
        }
    }

    async fn import(
        &self,
        line: String,
        read: fn(&str) -> crate::offline::Result<Draft>,
    ) -> Result<Draft, ApiError> {
        let draft: Draft = convert(move || read(&line)).await.map_err(invalid)?;
        let types: TableTypes = self.correctable(&draft.table)?;
        convert(move || draft.imported(&types)).await.map_err(invalid)
    }

    fn check_result(&self, correction: &Correction, corrected: Corrected) -> Result<(), ApiError> {
        let Some(reason) = refusal(corrected) else { return Ok(()) };
        let is_unique =
            |it: &TableInfo| it.kind == "unique index" && it.table.as_ref() == Some(&correction.table);
        let message: String = match corrected {
            Corrected::Changed if correction.old.is_none() => {
                "the row exists; to replace it, put its current value into `old`".to_owned()
            }
            Corrected::Changed => format!("{reason}; read it again"),
            Corrected::Duplicate => {
                let indexes = self.list().into_iter().filter(is_unique).map(|it| format!("`{}`", it.name));
                format!("{reason}: {}", Vec::from_iter(indexes).join(" or "))
            }
            Corrected::Done | Corrected::Dropped => reason.to_owned(),
        };
        Err(ApiError::new(ErrorKind::Conflict, message))
    }
}

fn invalid(cause: impl Display) -> ApiError {
    ApiError::new(ErrorKind::Invalid, cause.to_string())
}

fn unknown(name: &str) -> ApiError {
    ApiError::new(ErrorKind::NotFound, format!("no table or index is named {name:.80?}; see `raftctl table`"))
}
