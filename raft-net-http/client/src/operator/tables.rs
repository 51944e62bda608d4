//! Shows and corrects the rows of a store. These methods are public only for `raftctl`.

use raft_actor::internal::TableInfo;
use raft_actor_protocol::internal::tables::{
    CORRECT_PATH, ROWS_PATH, RowChange, RowChanged, RowsPage, RowsRequest, TABLES_PATH,
};

use super::Operator;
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

    #[doc(hidden)]
    pub fn correct_row(&self, change: &RowChange) -> Result<RowChanged, ClientError> {
        self.post(CORRECT_PATH, change)
    }
}
