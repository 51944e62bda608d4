//! Turns the requests of operators into corrections, and explains their results.

use base64::{Engine, prelude::BASE64_STANDARD};
use raft_actor::{
    Encoding, LogIndex, WriteError,
    internal::{Corrected, CorrectedRow, Correction, TableInfo, TableState, offline::unused_index},
};
use raft_actor_client::{
    ApiError,
    error::ErrorKind,
    internal::tables::{Batch, BatchChecked, LineChecked, PAGE_ROWS_MAX, RowChange, RowChanged, RowsRequest},
};
use raft_storage_file::internal::{Dump, TableTypes};

use super::{OperatorTables, invalid, unavailable, unknown};
use crate::offline::{
    correction::refusal,
    live_rows::{convert, correction_lines, imported, read_line, recoded, with_fields},
};

const SEQUENCE_ONLY_RISES: &str = "a sequence can only rise, because its ids must never repeat";

/// A row that fits its table.
struct Draft {
    row: CorrectedRow,
    stored_key: Vec<u8>,
    is_sequence: bool,
}

/// Only this node checks the permission. The log does not, so that later builds replay it alike.
fn correctable(dump: Dump, tables: &[TableInfo], name: &str) -> Result<TableTypes, ApiError> {
    let info: &TableInfo = tables.iter().find(|it| it.name == name).ok_or_else(|| unknown(name))?;
    let advice: String = match (dump.table(name), &info.table) {
        _ if matches!(info.state, TableState::Dropping { .. } | TableState::Dropped) => {
            "it was dropped".to_owned()
        }
        (Some(table), _) if info.is_correctable || table.is_sequence => return Ok(table),
        (_, Some(table)) => format!("an index follows its table, `{table}`"),
        _ if info.kind == "table" => "the program must declare it with `.correctable()`".to_owned(),
        _ => format!("only commands can change the events of this {}", info.kind),
    };
    Err(conflict(format!("`{name}` is not correctable; {advice}")))
}

impl Draft {
    fn of_line(dump: Dump, tables: &[TableInfo], line: &str, is_undo: bool) -> Result<Draft, ApiError> {
        let row: CorrectedRow = read_line(line, is_undo).map_err(invalid)?;
        let types: TableTypes = correctable(dump, tables, &row.table)?;
        let (stored_key, row) = imported(&types, row).map_err(invalid)?;
        Draft { row, stored_key, is_sequence: types.is_sequence }.checked(dump)
    }

    /// A restore continues each sequence above a number that grows with the date. Higher ids would repeat.
    fn checked(self, dump: Dump) -> Result<Draft, ApiError> {
        let limit: u64 = unused_index(LogIndex(0)).0;
        match self.is_sequence.then(|| self.digests(dump)) {
            Some([old, new]) if new < old => Err(conflict(SEQUENCE_ONLY_RISES)),
            Some([_, Some(new)]) if new > limit => Err(conflict(format!(
                "a sequence can rise to at most {limit} today, or a restore could repeat its ids"
            ))),
            _ => Ok(self),
        }
    }

    /// Returns those of the old and the new value.
    fn digests(&self, dump: Dump) -> [Option<u64>; 2] {
        [&self.row.old, &self.row.new].map(|it| it.as_ref().map(|it| dump.row_digest(&self.stored_key, it)))
    }
}

impl OperatorTables {
    pub(super) async fn check_batch(&self, batch: Batch) -> Result<BatchChecked, ApiError> {
        let (dump, drafts) = (self.dump, self.drafts(batch).await?);
        let keys: Vec<Vec<u8>> = drafts.iter().flatten().map(|it| it.stored_key.clone()).collect();
        let mut stored = self.replica.row_digests(keys).await?.map_err(unavailable)?.into_iter();
        let compare = move |draft: Result<Draft, ApiError>| {
            let draft: Draft = draft.map_err(|error| error.message)?;
            let ([old, new], stored) = (draft.digests(dump), stored.next().flatten());
            if draft.is_sequence && new < stored {
                return Err(format!("{SEQUENCE_ONLY_RISES}; it is at {}", stored.unwrap_or_default()));
            }
            let old: Option<u64> = if draft.is_sequence { stored.filter(|_| stored != new) } else { old };
            Ok(LineChecked { row: BASE64_STANDARD.encode(draft.stored_key), stored, old, new })
        };
        let lines = convert(move || Ok(drafts.into_iter().map(compare).collect())).await.map_err(invalid)?;
        Ok(BatchChecked {
            lines_max: if self.replica.logs_commands().await { 1 } else { PAGE_ROWS_MAX },
            lines,
        })
    }

    pub(super) async fn change(&self, change: RowChange, caller: String) -> Result<RowChanged, ApiError> {
        let single =
            |is_undo: bool, line: String| self.rows_of(Batch { is_undo, lines: vec![(1, line)] }, &[]);
        let numbers: Vec<u64> = match &change {
            RowChange::Batch(batch) => batch.lines.iter().map(|(number, _)| *number).collect(),
            _ => Vec::new(),
        };
        let rows: Vec<CorrectedRow> = match change {
            RowChange::Set { fields, .. } if fields.is_empty() => Err(invalid("name a field to set")),
            RowChange::Set { table, key, fields } => self.edit(table, key, Some(fields)).await,
            RowChange::Delete { table, key } => self.edit(table, key, None).await,
            RowChange::Put(line) => single(false, line).await,
            RowChange::Undo(line) => single(true, line).await,
            RowChange::Batch(batch) => self.rows_of(batch, &numbers).await,
            RowChange::Reindex(index) => self.reindex(index).await,
        }?;
        let tables: Vec<TableInfo> = self.database.tables();
        let is_plain = |row: &CorrectedRow| {
            tables.iter().any(|it| it.name == row.table && it.kind == "table" && it.is_correctable)
        };
        let bytes: usize = rows.iter().flat_map(|it| it.old.iter().chain(&it.new)).map(|it| it.len()).sum();
        if rows.len() > 1 || !rows.iter().all(is_plain) || bytes > self.entry_bytes_max / 4 {
            self.require_switch().await?;
        }
        let correction = Correction { version: self.version, caller, rows };
        let index: LogIndex = match self.replica.submit(correction.clone()).await {
            Ok((_, Corrected::TooLarge)) | Err(WriteError::TooLarge { .. }) if correction.rows.len() > 1 => {
                return Ok(RowChanged { line: String::new() });
            }
            Ok((index, Corrected::Done)) => index,
            Ok((_, refused)) => return Err(self.explain(&correction, refused, &numbers)),
            Err(error) => return Err(error.into()),
        };
        let line = convert(move || correction_lines(index, Some(&correction.caller), &correction.rows)).await;
        let applied = |it| ApiError::new(ErrorKind::AnswerGone, format!("cannot print entry {index}: {it}"));
        Ok(RowChanged { line: line.map_err(applied)? })
    }

    async fn drafts(
        &self,
        Batch { is_undo, lines }: Batch,
    ) -> Result<Vec<Result<Draft, ApiError>>, ApiError> {
        if !(1..=PAGE_ROWS_MAX).contains(&lines.len()) {
            return Err(invalid(format_args!("a batch has from 1 to {PAGE_ROWS_MAX} lines")));
        }
        let (dump, tables): (Dump, Vec<TableInfo>) = (self.dump, self.database.tables());
        let read =
            move || Ok(lines.iter().map(|(_, line)| Draft::of_line(dump, &tables, line, is_undo)).collect());
        convert(read).await.map_err(invalid)
    }

    async fn rows_of(&self, batch: Batch, numbers: &[u64]) -> Result<Vec<CorrectedRow>, ApiError> {
        let drafts = self.drafts(batch).await?.into_iter().enumerate();
        drafts
            .map(|(position, it)| it.map(|it| it.row).map_err(|it| in_line(numbers.get(position), it)))
            .collect()
    }

    /// Reads a row, and changes its fields. Without any, it deletes the row.
    async fn edit(
        &self,
        table: String,
        words: Vec<String>,
        fields: Option<Vec<(String, String)>>,
    ) -> Result<Vec<CorrectedRow>, ApiError> {
        let types: TableTypes = correctable(self.dump, &self.database.tables(), &table)?;
        let key: Vec<u8> = types.parse_key(&words).map_err(invalid)?;
        let request = RowsRequest { table: table.clone(), prefix: words, ..RowsRequest::default() };
        let old: Option<Vec<u8>> = self.select(request).await?.rows.pop().map(|(_, value)| value);
        // A sequence has no row until its first id.
        if old.is_none() && !(types.is_sequence && fields.is_some()) {
            return Err(ApiError::new(ErrorKind::NotFound, format!("`{table}` has no row with this key")));
        }
        let edited = convert(move || {
            let stored: &[u8] = old.as_deref().unwrap_or(&[0]);
            let new: Option<Vec<u8>> = fields.map(|it| with_fields(&types, stored, &it)).transpose()?;
            let (is_decodable, stored_key) = (recoded(&types, stored).is_some(), types.stored_key(&key)?);
            let row =
                CorrectedRow { table, key: key.into(), old: old.map(Into::into), new: new.map(Into::into) };
            Ok((is_decodable, Draft { row, stored_key, is_sequence: types.is_sequence }))
        });
        let (is_decodable, draft): (bool, Draft) = edited.await.map_err(invalid)?;
        if !is_decodable {
            self.require_switch().await?;
        }
        Ok(vec![draft.checked(self.dump)?.row])
    }

    async fn reindex(&self, name: String) -> Result<Vec<CorrectedRow>, ApiError> {
        let info: TableInfo =
            self.database.tables().into_iter().find(|it| it.name == name).ok_or_else(|| unknown(&name))?;
        let problem: &str = match info.state {
            _ if info.table.is_none() => "is no index",
            TableState::Waiting { .. } => "has not begun to fill",
            TableState::Dropping { .. } | TableState::Dropped => "was dropped",
            _ => {
                self.require_switch().await?;
                let key = Encoding::encode_row_value(&()).map_err(invalid)?.into();
                return Ok(vec![CorrectedRow { table: name, key, old: None, new: None }]);
            }
        };
        Err(conflict(format!("`{name}` {problem}; see `raftctl table`")))
    }

    /// Precedes a correction that release 0.2.0 could not apply.
    async fn require_switch(&self) -> Result<(), ApiError> {
        let message: &str =
            "this correction needs a store that logs rows; upgrade all members, and remove `version_max`";
        if self.replica.logs_commands().await { Err(conflict(message)) } else { Ok(()) }
    }

    /// `numbers` are those of the lines, if the rows come from a file.
    fn explain(&self, correction: &Correction, refused: Corrected, numbers: &[u64]) -> ApiError {
        let reason: &str = refusal(refused).unwrap_or_default();
        let (Corrected::Changed(position) | Corrected::Duplicate(position) | Corrected::Dropped(position)) =
            refused
        else {
            return conflict(reason);
        };
        let Some(CorrectedRow { table, old, .. }) = correction.rows.get(position) else {
            return conflict(reason);
        };
        let is_unique = |it: &TableInfo| it.kind == "unique index" && it.table.as_ref() == Some(table);
        let message: String = match refused {
            Corrected::Changed(_) if self.dump.table(table).is_some_and(|it| it.is_sequence) => {
                format!("{SEQUENCE_ONLY_RISES}; it has passed this value")
            }
            Corrected::Changed(_) if old.is_none() => {
                "the row exists; to replace it, put its current value into `old`".to_owned()
            }
            Corrected::Changed(_) => format!("{reason}; read it again"),
            Corrected::Duplicate(_) => {
                let indexes =
                    self.database.tables().into_iter().filter(is_unique).map(|it| format!("`{}`", it.name));
                format!("{reason}: {}", Vec::from_iter(indexes).join(" or "))
            }
            _ => reason.to_owned(),
        };
        in_line(numbers.get(position), conflict(message))
    }
}

fn conflict(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorKind::Conflict, message.into())
}

fn in_line(number: Option<&u64>, error: ApiError) -> ApiError {
    match number {
        Some(number) => ApiError { message: format!("line {number}: {}", error.message), ..error },
        None => error,
    }
}
