//! The bodies of the routes for the rows of a store.
//!
//! A *line* is the JSON text of a line in an export. It travels as a string, so that no JSON library changes
//! its numbers or the order of its fields.

#![allow(missing_docs, reason = "the module is no part of the stable API")]

use serde::{Deserialize, Serialize};

pub const TABLES_PATH: &str = "/raft/v1/tables";
pub const ROWS_PATH: &str = "/raft/v1/tables/rows";
pub const CORRECT_PATH: &str = "/raft/v1/tables/correct";

/// The maximum number of rows in a page.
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
    /// Replaces all entries of the index with this name.
    Reindex(String),
}

#[derive(Debug, Serialize, Deserialize)]
pub struct RowChanged {
    /// The correction, as `replay` prints it.
    pub line: String,
}
