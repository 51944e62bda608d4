//! Transactions: comparisons, and two lists of operations, of which one is executed.

use std::ops::RangeBounds;

use super::{
    Compare, CompareTarget, Comparison, DeleteRange, KeyValue, Operation, Reply, Response, Store, StoreError,
    Txn, TxnReply,
    command::check_key,
    limits::{Budget, check_operation_lists, check_operations_in_total},
    range::span,
    version_at,
};

impl Txn {
    /// Returns an error if every store would reject the transaction.
    pub(super) fn check(&self) -> Result<(), StoreError> {
        check_operations_in_total(self.check_operations()?)?;
        changes(&self.success)?;
        changes(&self.failure)?;
        Ok(())
    }

    /// Checks each comparison and operation, including nested ones. Returns their number.
    fn check_operations(&self) -> Result<usize, StoreError> {
        let lengths = [self.compare.len(), self.success.len(), self.failure.len()];
        check_operation_lists(lengths)?;
        self.compare.iter().try_for_each(|compare| check_key(&compare.key))?;
        let mut count = lengths.iter().sum();
        for operation in self.success.iter().chain(&self.failure) {
            match operation {
                Operation::Range(range) => range.check()?,
                Operation::Put(put) => put.check()?,
                Operation::DeleteRange(delete) => check_key(&delete.key)?,
                Operation::Txn(txn) => count += txn.check_operations()?,
            }
        }
        Ok(count)
    }

    /// Returns whether the transaction only reads, so that it does not need to enter the log.
    pub fn only_reads(&self) -> bool {
        self.all(&|operation| matches!(operation, Operation::Range(_)))
    }

    /// Returns whether the transaction only reads, and all reads accept this node's own store, which may be
    /// stale.
    pub fn is_serializable(&self) -> bool {
        self.all(&|operation| matches!(operation, Operation::Range(range) if range.serializable))
    }

    fn all(&self, holds: &dyn Fn(&Operation) -> bool) -> bool {
        self.success.iter().chain(&self.failure).all(|operation| match operation {
            Operation::Txn(txn) => txn.all(holds),
            other => holds(other),
        })
    }
}

/// A change that an operation may make.
#[derive(Clone, Copy)]
enum Change<'a> {
    Put(&'a [u8]),
    Delete(&'a DeleteRange),
}

impl Change<'_> {
    /// Returns whether the two changes overlap in a key. As in etcd, two deletions never conflict.
    fn conflicts_with(self, other: Change<'_>) -> bool {
        match (self, other) {
            (Change::Put(key), Change::Put(other)) => key == other,
            (Change::Put(key), Change::Delete(delete)) | (Change::Delete(delete), Change::Put(key)) => {
                span(&delete.key, &delete.range_end)
                    .is_some_and(|span| RangeBounds::<[u8]>::contains(&span, key))
            }
            (Change::Delete(_), Change::Delete(_)) => false,
        }
    }
}

/// Returns all changes that these operations may make, or an error if two of them conflict.
fn changes(operations: &[Operation]) -> Result<Vec<Change<'_>>, StoreError> {
    let mut all: Vec<Change<'_>> = Vec::new();
    for operation in operations {
        let new = match operation {
            Operation::Range(_) => Vec::new(),
            Operation::Put(put) => vec![Change::Put(&put.key)],
            Operation::DeleteRange(delete) => vec![Change::Delete(delete)],
            // Only one of the two lists is executed, so both may change the same key.
            Operation::Txn(txn) => [changes(&txn.success)?, changes(&txn.failure)?].concat(),
        };
        if new.iter().any(|new| all.iter().any(|earlier| new.conflicts_with(*earlier))) {
            return Err(StoreError::DuplicateKey);
        }
        all.extend(new);
    }
    Ok(all)
}

impl Store {
    /// Executes a transaction. If it returns an error, the caller undoes all changes.
    pub(super) fn txn(&mut self, txn: Txn, budget: &mut Budget) -> Result<TxnReply, StoreError> {
        let succeeded = self.compare(&txn.compare, budget)?;
        let operations = if succeeded { txn.success } else { txn.failure };
        let mut replies = Vec::with_capacity(operations.len());
        for operation in operations {
            replies.push(match operation {
                Operation::Range(range) => Reply::Range(self.range(range, budget)?),
                Operation::Put(put) => Reply::Put(self.put(put, budget)?),
                Operation::DeleteRange(delete) => Reply::DeleteRange(self.delete_range(&delete, budget)?),
                Operation::Txn(txn) => Reply::Txn(self.txn(txn, budget)?),
            });
        }
        Ok(TxnReply { succeeded, replies })
    }

    /// Executes a transaction that only reads. See [`Txn::only_reads`].
    pub fn read_txn(&self, txn: &Txn) -> Response {
        let result = txn.check().and_then(|()| self.execute_reads(txn, &mut Budget::for_read()));
        Response { revision: self.revision, result: result.map(Reply::Txn) }
    }

    fn execute_reads(&self, txn: &Txn, budget: &mut Budget) -> Result<TxnReply, StoreError> {
        let succeeded = self.compare(&txn.compare, budget)?;
        let mut replies = Vec::new();
        for operation in if succeeded { &txn.success } else { &txn.failure } {
            match operation {
                Operation::Range(range) => replies.push(Reply::Range(self.range(range.clone(), budget)?)),
                Operation::Txn(txn) => replies.push(Reply::Txn(self.execute_reads(txn, budget)?)),
                // The caller has checked that there are no such operations.
                Operation::Put(_) | Operation::DeleteRange(_) => {}
            }
        }
        Ok(TxnReply { succeeded, replies })
    }

    /// Returns whether all comparisons are true.
    fn compare(&self, comparisons: &[Compare], budget: &mut Budget) -> Result<bool, StoreError> {
        for comparison in comparisons {
            if !self.holds(comparison, budget)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn holds(&self, compare: &Compare, budget: &mut Budget) -> Result<bool, StoreError> {
        budget.visit(1)?;
        let mut is_any = false;
        for versions in self.versions_in(&compare.key, &compare.range_end) {
            budget.visit(1)?;
            // Nested transactions also compare the state before the outermost transaction, as in etcd.
            let Some(kv) = version_at(versions, self.revision) else { continue };
            if compare.target == CompareTarget::Value {
                budget.visit(compare.value.len().min(kv.value.len()) as u64 / 1024)?;
            }
            if !compare.holds_for(kv) {
                return Ok(false);
            }
            is_any = true;
        }
        // A missing key has no value, which differs from an empty value, and all its numbers are 0.
        let holds_for_none =
            || compare.target != CompareTarget::Value && compare.holds_for(&KeyValue::default());
        Ok(is_any || holds_for_none())
    }
}

impl Compare {
    fn holds_for(&self, kv: &KeyValue) -> bool {
        let ordering = match self.target {
            CompareTarget::Version => kv.version.cmp(&self.version),
            CompareTarget::Create => kv.create_revision.cmp(&self.create_revision),
            CompareTarget::Mod => kv.mod_revision.cmp(&self.mod_revision),
            CompareTarget::Value => kv.value.cmp(&self.value),
            CompareTarget::Lease => kv.lease.cmp(&self.lease),
        };
        match self.result {
            Comparison::Equal => ordering.is_eq(),
            Comparison::Greater => ordering.is_gt(),
            Comparison::Less => ordering.is_lt(),
            Comparison::NotEqual => ordering.is_ne(),
        }
    }
}
