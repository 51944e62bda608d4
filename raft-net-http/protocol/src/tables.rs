//! The bodies of the routes for the rows of a store.
//!
//! A *line* is the JSON text of a line in an export. It travels as a string, so that no JSON library changes
//! its numbers or the order of its fields.

#![allow(missing_docs, reason = "the module is no part of the stable API")]

use serde::{Deserialize, Serialize};

pub const TABLES_PATH: &str = "/raft/v1/tables";
pub const ROWS_PATH: &str = "/raft/v1/tables/rows";
pub const CORRECT_PATH: &str = "/raft/v1/tables/correct";
pub const CHECK_PATH: &str = "/raft/v1/tables/check";
/// Its query has `table` once for each table.
pub const EXPORT_PATH: &str = "/raft/v1/tables/export";
pub const EXPORT_TYPE: &str = "application/jsonl";

/// The maximum number of rows in a page, and of lines in a batch.
pub const PAGE_ROWS_MAX: usize = 1000;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RowsRequest {
    /// A table or an index.
    pub table: String,
    /// The first parts of its key, each as text.
    #[serde(default)]
    pub prefix: Vec<String>,
    /// Selects only the duplicates of a unique index.
    #[serde(default)]
    pub duplicates: bool,
    /// Selects only the rows that the node can't decode, or for which an index function panics.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub faulty: bool,
    /// The `next` of the previous page.
    pub after: Option<String>,
    /// Default: [`PAGE_ROWS_MAX`].
    pub limit: Option<usize>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct RowsPage {
    pub lines: Vec<String>,
    /// `None` on the last page. An earlier page can be empty.
    pub next: Option<String>,
    /// In an outbox, the events up to this number are delivered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delivered: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum RowChange {
    /// Each field has a path with dots, and its new value as JSON or text. The empty path is the whole value.
    Set {
        table: String,
        key: Vec<String>,
        fields: Vec<(String, String)>,
    },
    Delete {
        table: String,
        key: Vec<String>,
    },
    /// A line with `table` and `key`. The row must have the value `old`, and gets `value`. Each is absent for
    /// a row that does not exist.
    Put(String),
    /// A line from [`RowChanged`] or from `replay`.
    Undo(String),
    /// All or nothing.
    Batch(Batch),
    /// Replaces all entries of the index with this name.
    Reindex(String),
}

/// Lines for [`RowChange::Put`] or [`RowChange::Undo`], each with its number in the file.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Batch {
    pub is_undo: bool,
    pub lines: Vec<(u64, String)>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct RowChanged {
    /// The correction, as `replay` prints it, with a line for each row. It is empty if a batch has changed
    /// nothing because it is too large for one entry of the log.
    pub line: String,
}

/// What a [`Batch`] would meet.
#[derive(Debug, Serialize, Deserialize)]
pub struct BatchChecked {
    /// A batch has only one line until the store logs rows.
    pub lines_max: usize,
    /// For each line, its row, or why it is invalid.
    pub lines: Vec<Result<LineChecked, String>>,
}

/// The values are digests. `None` means that the row does not exist.
#[derive(Debug, Serialize, Deserialize)]
pub struct LineChecked {
    /// Identifies the table and the key, however the line spells them.
    pub row: String,
    pub stored: Option<u64>,
    pub old: Option<u64>,
    pub new: Option<u64>,
}
