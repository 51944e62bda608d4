//! The tables of our store, as operators see and correct them. This is public only for our other crates.

#![allow(missing_docs, reason = "the module is no part of the stable API")]

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::StateMachineError;
use crate::model::types::LogIndex;

/// A table or an index. `GET /raft/v1/tables` returns it to viewers, so it contains no data of a row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableInfo {
    pub name: String,
    /// `table`, `index`, `unique index`, `sequence`, `feed` or `outbox`.
    pub kind: String,
    /// The table of an index.
    pub table: Option<String>,
    /// The type of each part of the key. That of an index ends with the key of its table.
    pub key: Vec<String>,
    /// The names that the program gives to those parts, if it does.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub key_names: Vec<String>,
    pub is_correctable: bool,
    #[serde(flatten)]
    pub state: TableState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum TableState {
    Ready,
    /// The index begins once this version is in force.
    Waiting {
        version: u32,
    },
    /// The index has read this many older rows.
    Filling {
        rows: u64,
    },
    HasDuplicates {
        duplicates: u64,
    },
    /// The store has removed this many rows, and there are more.
    Dropping {
        rows: u64,
    },
    Dropped,
}

/// An operator's change of one row, or of several rows in one transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Correction {
    /// The version of the build that has encoded the values.
    pub version: u32,
    /// The fingerprint of the operator's certificate or token.
    pub caller: String,
    /// Before the switch, there is exactly one.
    pub rows: Vec<CorrectedRow>,
}

/// Without either value, this rebuilds the index in `table`. The log contains these fields, in this order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CorrectedRow {
    pub table: String,
    /// MessagePack, as in an export.
    pub key: Bytes,
    /// The value that the row must have, or `None` if it must not exist. A hash would differ between builds.
    pub old: Option<Bytes>,
    /// `None` deletes the row.
    pub new: Option<Bytes>,
}

/// The result of a [`Correction`], with the position of the row that is its cause. Only `Done` has changed
/// anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Corrected {
    Done,
    /// The row does not have the old value.
    Changed(usize),
    /// Another row has the same key in a unique index.
    Duplicate(usize),
    /// The table was dropped.
    Dropped(usize),
    /// Several rows and their index entries do not fit into one entry of the log.
    TooLarge,
}

/// Applies a correction. An error fails its entry, like that of a command.
pub type ApplyCorrection<'a> = &'a mut dyn FnMut(&Correction) -> Result<Corrected, StateMachineError>;

impl CorrectedRow {
    pub fn is_reindex(&self) -> bool {
        self.old.is_none() && self.new.is_none()
    }
}

impl Correction {
    /// Keys and values are the data of users, so they stay out of the node's log.
    pub fn log(&self, index: LogIndex) {
        for (table, count) in self.counts() {
            let action: &str = match count {
                _ if self.rows[0].is_reindex() => "rebuilds an index",
                1 => "has corrected a row",
                _ => &format!("has corrected {count} rows"),
            };
            tracing::warn!(%index, table, caller = self.caller, "an operator {action}");
        }
    }

    /// Returns the number of rows in each table.
    pub fn counts(&self) -> BTreeMap<&str, usize> {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        self.rows.iter().for_each(|row| *counts.entry(&row.table).or_default() += 1);
        counts
    }
}
