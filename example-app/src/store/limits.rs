//! Limits for the size of a request, for the work that it can cause, and for the size of its answer.
//!
//! Every node applies every command, and the result must be the same everywhere. So these limits are
//! constants instead of settings: a node with different limits would end up with a different store.

use super::{Command, KeyValue, LeaseAction, Operation, Put, StoreError, Txn};

/// The maximum work for one command or one read-only transaction, in visits. Looking at a key is one visit,
/// and takes about 0.1 µs. Comparing and sorting large values costs additional visits.
pub const VISITS_MAX: u64 = 100_000;

/// The maximum number of entries in each list of a transaction, as in etcd.
pub const OPERATIONS_MAX: usize = 128;

/// The maximum number of comparisons and operations in a transaction, including all nested transactions.
pub const ALL_OPERATIONS_MAX: usize = 1024;

/// The maximum size of the answer to a command, in bytes of keys and values. An answer with a single pair may
/// be larger. The limit is lower than that for reads, because client sessions store these answers.
pub const COMMAND_ANSWER_BYTES_MAX: u64 = 4 << 20;

/// The maximum size of the answer to a read, in bytes of keys and values. An answer with a single pair may be
/// larger, so every key can be read.
pub const READ_ANSWER_BYTES_MAX: u64 = 16 << 20;

/// How many changes one compaction handles. This takes some milliseconds, and other commands wait for it.
pub const COMPACTION_STEP: usize = 10_000;

/// The approximate memory for a version of a key, in addition to the key and its value.
pub const VERSION_BYTES: u64 = 200;

/// The approximate memory for a lease.
pub const LEASE_BYTES: u64 = 200;

/// The approximate memory for a pair in an answer, in addition to its key and value.
const PAIR_BYTES: u64 = 128;

/// The work that a request may still cause.
#[derive(Debug)]
pub(super) struct Budget {
    pub(super) visits: u64,
    pairs: u64,
    answer_bytes: u64,
    pub(super) answer_bytes_max: u64,
}

impl Budget {
    pub(super) fn for_command() -> Budget {
        Budget { visits: VISITS_MAX, pairs: 0, answer_bytes: 0, answer_bytes_max: COMMAND_ANSWER_BYTES_MAX }
    }

    pub(super) fn unlimited() -> Budget {
        Budget { visits: u64::MAX, answer_bytes_max: u64::MAX, ..Budget::for_command() }
    }

    pub(super) fn for_read() -> Budget {
        Budget { answer_bytes_max: READ_ANSWER_BYTES_MAX, ..Budget::for_command() }
    }

    /// Uses up visits. Returns an error if too few are left.
    pub(super) fn visit(&mut self, visits: u64) -> Result<(), StoreError> {
        self.visits = self.visits.checked_sub(visits).ok_or(StoreError::TooManyKeys)?;
        Ok(())
    }

    /// Adds a pair to the answer. Returns an error if the answer becomes too large.
    pub(super) fn answer(&mut self, kv: &KeyValue) -> Result<(), StoreError> {
        self.pairs += 1;
        self.answer_bytes += answer_bytes(kv);
        check_answer(self.pairs, self.answer_bytes, self.answer_bytes_max)
    }
}

/// Returns an error if one of the three lists of a transaction is too long.
pub(super) fn check_operation_lists(lengths: [usize; 3]) -> Result<(), StoreError> {
    let is_too_long = lengths.iter().any(|length| *length > OPERATIONS_MAX);
    if is_too_long { Err(StoreError::TooManyOperations) } else { Ok(()) }
}

/// Returns an error if a transaction and its nested transactions have too many comparisons and operations.
pub(super) fn check_operations_in_total(count: usize) -> Result<(), StoreError> {
    if count > ALL_OPERATIONS_MAX { Err(StoreError::TooManyOperations) } else { Ok(()) }
}

/// Returns the size of a pair in an answer.
pub(super) fn answer_bytes(kv: &KeyValue) -> u64 {
    (kv.key.len() + kv.value.len()) as u64 + PAIR_BYTES
}

/// Returns an error if an answer exceeds the limit and has more than one pair.
pub(super) fn check_answer(pairs: u64, bytes: u64, bytes_max: u64) -> Result<(), StoreError> {
    if pairs > 1 && bytes > bytes_max { Err(StoreError::AnswerTooLarge) } else { Ok(()) }
}

impl Command {
    /// Returns the memory that the command needs at most.
    pub fn bytes(&self) -> u64 {
        match self {
            Command::Put(put) => put_bytes(put),
            Command::Txn(txn) => txn_bytes(txn),
            Command::Lease(LeaseAction::Grant, _) => LEASE_BYTES,
            Command::DeleteRange(_) | Command::Compact(_) | Command::Lease(..) | Command::Alarm(_) => 0,
        }
    }
}

fn put_bytes(put: &Put) -> u64 {
    (put.key.len() + put.value.len()) as u64 + VERSION_BYTES
}

fn txn_bytes(txn: &Txn) -> u64 {
    let operations = txn.success.iter().chain(&txn.failure);
    operations
        .map(|operation| match operation {
            Operation::Put(put) => put_bytes(put),
            Operation::Txn(txn) => txn_bytes(txn),
            Operation::Range(_) | Operation::DeleteRange(_) => 0,
        })
        .sum()
}
