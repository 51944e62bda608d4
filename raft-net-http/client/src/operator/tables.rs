//! Shows and corrects the rows of a store. These methods are public only for `raftctl`.

use std::io::Read;

use raft_actor::internal::TableInfo;
use raft_actor_protocol::internal::tables::{
    Batch, BatchChecked, CHECK_PATH, CORRECT_PATH, EXPORT_PATH, EXPORT_TYPE, ROWS_PATH, RowChange,
    RowChanged, RowsPage, RowsRequest, TABLES_PATH,
};

use super::{BACKUP_SILENCE_MAX, Operator};
use crate::http::ClientError;

impl Operator {
    #[doc(hidden)]
    pub fn tables(&self) -> Result<Vec<TableInfo>, ClientError> {
        self.repeat(|| self.http.get(TABLES_PATH))
    }

    #[doc(hidden)]
    pub fn rows(&self, request: &RowsRequest) -> Result<RowsPage, ClientError> {
        self.repeat(|| self.http.read(ROWS_PATH, request))
    }

    /// `query` names the tables.
    #[doc(hidden)]
    pub fn export_tables(&self, query: &str) -> Result<impl Read + use<>, ClientError> {
        let path: String = format!("{EXPORT_PATH}?{query}");
        Ok(self.repeat(|| self.http.open(&path, Some(EXPORT_TYPE), BACKUP_SILENCE_MAX))?.1)
    }

    #[doc(hidden)]
    pub fn check_rows(&self, batch: &Batch) -> Result<BatchChecked, ClientError> {
        self.repeat(|| self.http.read(CHECK_PATH, batch))
    }

    #[doc(hidden)]
    pub fn correct_row(&self, change: &RowChange) -> Result<RowChanged, ClientError> {
        self.post(CORRECT_PATH, change)
    }
}
