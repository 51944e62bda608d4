//! The transaction that batches and reads share.

use std::sync::Arc;

use redb::WriteTransaction;
use self_cell::self_cell;

use crate::store_format::{ROWS, Raw};

type Rows<'a> = Option<redb::Table<'a, Raw, Raw>>;

self_cell!(
    struct WithRows {
        owner: Arc<WriteTransaction>,
        #[not_covariant]
        dependent: Rows,
    }
);

/// redb copies and hashes each page that a transaction changes. So batches share a transaction, until a
/// digest, a flush or a full cache needs its commit.
pub(super) struct Pending {
    /// Opening the table costs half as much as a lookup, so it stays open from one read to the next.
    write: WithRows,
    pub(super) evictions_at_start: u64,
}

impl Pending {
    pub(super) fn new(write: WriteTransaction, evictions_at_start: u64) -> Pending {
        Pending { write: WithRows::new(Arc::new(write), |_| None), evictions_at_start }
    }

    pub(super) fn read<T>(
        &mut self,
        read: impl FnOnce(&redb::Table<'_, Raw, Raw>) -> Result<T, redb::Error>,
    ) -> Result<T, redb::Error> {
        self.write.with_dependent_mut(|write, rows| match rows {
            Some(rows) => read(rows),
            None => read(rows.insert(write.open_table(ROWS)?)),
        })
    }

    /// Lets a batch open the rows. redb opens a table only once.
    pub(super) fn close_rows(&mut self) {
        self.write.with_dependent_mut(|_, rows| *rows = None);
    }

    pub(super) fn write(&self) -> &Arc<WriteTransaction> {
        self.write.borrow_owner()
    }

    pub(super) fn into_write(self) -> WriteTransaction {
        Arc::into_inner(self.write.into_owner()).expect("only a running batch shares the transaction")
    }
}
