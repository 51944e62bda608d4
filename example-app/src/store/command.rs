//! The requests to the store, and its answers. Both have the names and the meaning of etcd's API.
//!
//! The HTTP API reads requests from JSON, with the functions in [`json`]. The log stores the same types in
//! postcard's format, which always contains every field.

use std::{cell::Cell, sync::Arc};

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, de};

use super::{AlarmKind, AlarmRequest, LeaseAction, LeaseReply, LeaseRequest, json, limits::OPERATIONS_MAX};

/// A request that may change the store. Every node executes it, in the order of the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Sets a key.
    Put(Put),
    /// Deletes a key or a range of keys.
    DeleteRange(DeleteRange),
    /// Evaluates comparisons, then executes one of two lists of operations.
    Txn(Txn),
    /// Deletes old versions.
    Compact(Compact),
    /// Creates, renews, reads or revokes a lease.
    Lease(LeaseAction, LeaseRequest),
    /// Reads or changes the active alarms.
    Alarm(AlarmRequest),
}

/// Sets a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Put {
    /// The key. It must not be empty.
    #[serde(deserialize_with = "json::bytes")]
    pub key: Bytes,
    /// The new value.
    #[serde(deserialize_with = "json::bytes")]
    pub value: Bytes,
    /// The lease that deletes the key when it expires. 0 means that there is none.
    #[serde(deserialize_with = "json::number")]
    pub lease: i64,
    /// Whether to return the previous version of the key.
    #[serde(alias = "prevKv", deserialize_with = "json::nullable")]
    pub prev_kv: bool,
    /// Keep the current value of the key. The key must exist, and `value` must be empty.
    #[serde(alias = "ignoreValue", deserialize_with = "json::nullable")]
    pub ignore_value: bool,
    /// Keep the current lease of the key. The key must exist, and `lease` must be 0.
    #[serde(alias = "ignoreLease", deserialize_with = "json::nullable")]
    pub ignore_lease: bool,
}

/// Reads a key or a range of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Range {
    /// The key, or the first key of the range. It must not be empty.
    #[serde(deserialize_with = "json::bytes")]
    pub key: Bytes,
    /// The end of the range, exclusive. If it is empty, only `key` is read. If it is a single zero byte, the
    /// range includes all keys from `key` on.
    #[serde(alias = "rangeEnd", deserialize_with = "json::bytes")]
    pub range_end: Bytes,
    /// The maximum number of pairs to return. 0 or less means no limit.
    #[serde(deserialize_with = "json::number")]
    pub limit: i64,
    /// The revision to read at. 0 or less means the current revision.
    #[serde(deserialize_with = "json::number")]
    pub revision: i64,
    /// The order of the pairs.
    #[serde(alias = "sortOrder", deserialize_with = "json::named")]
    pub sort_order: SortOrder,
    /// The field to sort by.
    #[serde(alias = "sortTarget", deserialize_with = "json::named")]
    pub sort_target: SortTarget,
    /// Whether to read from this node's own store, which may be stale.
    #[serde(deserialize_with = "json::nullable")]
    pub serializable: bool,
    /// Return only the keys, without values.
    #[serde(alias = "keysOnly", deserialize_with = "json::nullable")]
    pub keys_only: bool,
    /// Return only the number of keys.
    #[serde(alias = "countOnly", deserialize_with = "json::nullable")]
    pub count_only: bool,
    /// Omit keys that were last changed before this revision. 0 means no limit.
    #[serde(alias = "minModRevision", deserialize_with = "json::number")]
    pub min_mod_revision: i64,
    /// Omit keys that were last changed after this revision. 0 means no limit.
    #[serde(alias = "maxModRevision", deserialize_with = "json::number")]
    pub max_mod_revision: i64,
    /// Omit keys that were created before this revision. 0 means no limit.
    #[serde(alias = "minCreateRevision", deserialize_with = "json::number")]
    pub min_create_revision: i64,
    /// Omit keys that were created after this revision. 0 means no limit.
    #[serde(alias = "maxCreateRevision", deserialize_with = "json::number")]
    pub max_create_revision: i64,
}

/// The order of the pairs in a [`RangeReply`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
#[serde(rename_all = "UPPERCASE")]
pub enum SortOrder {
    /// Ascending, like [`SortOrder::Ascend`].
    #[default]
    None,
    Ascend,
    Descend,
}

/// The field of [`KeyValue`] by which the pairs in a [`RangeReply`] are sorted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the names are those of the fields")]
#[serde(rename_all = "UPPERCASE")]
pub enum SortTarget {
    #[default]
    Key,
    Version,
    Create,
    Mod,
    Value,
}

/// Deletes a key or a range of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeleteRange {
    /// The key, or the first key of the range. It must not be empty.
    #[serde(deserialize_with = "json::bytes")]
    pub key: Bytes,
    /// The end of the range. See [`Range::range_end`].
    #[serde(alias = "rangeEnd", deserialize_with = "json::bytes")]
    pub range_end: Bytes,
    /// Whether to return the deleted pairs.
    #[serde(alias = "prevKv", deserialize_with = "json::nullable")]
    pub prev_kv: bool,
}

/// Compacts the history of the keys. Afterwards, reads at earlier revisions fail.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Compact {
    /// The oldest revision that stays readable. It must be higher than that of the last compaction.
    #[serde(deserialize_with = "json::number")]
    pub revision: i64,
}

/// Executes `success` if all comparisons are true, or `failure` otherwise. All changes get the same revision.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[allow(missing_docs, reason = "the comment above explains the fields")]
pub struct Txn {
    #[serde(deserialize_with = "json::nullable")]
    pub compare: Vec<Compare>,
    #[serde(deserialize_with = "operations")]
    pub success: Vec<Operation>,
    #[serde(deserialize_with = "operations")]
    pub failure: Vec<Operation>,
}

/// One operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the types of the fields explain the operations")]
pub enum Operation {
    Range(Range),
    Put(Put),
    DeleteRange(DeleteRange),
    /// Its comparisons see the state before the outermost transaction.
    Txn(#[serde(deserialize_with = "nested")] Txn),
}

/// Reads a list of operations. In JSON, each one is an object that can also have unknown fields.
fn operations<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Operation>, D::Error> {
    #[derive(Deserialize)]
    struct Fields {
        #[serde(alias = "requestRange")]
        request_range: Option<Box<Range>>,
        #[serde(alias = "requestPut")]
        request_put: Option<Box<Put>>,
        #[serde(alias = "requestDeleteRange")]
        request_delete_range: Option<Box<DeleteRange>>,
        #[serde(alias = "requestTxn")]
        request_txn: Option<Box<Txn>>,
    }
    if !deserializer.is_human_readable() {
        return Vec::deserialize(deserializer);
    }
    let operation =
        |it: Fields| match (it.request_range, it.request_put, it.request_delete_range, it.request_txn) {
            (Some(range), None, None, None) => Ok(Operation::Range(*range)),
            (None, Some(put), None, None) => Ok(Operation::Put(*put)),
            (None, None, Some(delete), None) => Ok(Operation::DeleteRange(*delete)),
            (None, None, None, Some(txn)) => Ok(Operation::Txn(*txn)),
            _ => Err(de::Error::custom("an operation must contain exactly one request, such as request_put")),
        };
    json::nullable::<D, Vec<Fields>>(deserializer)?.into_iter().map(operation).collect()
}

/// Reads a nested transaction from the log. Rejects deeply nested ones, because they would overflow the
/// stack. The JSON parser has its own limit.
pub(super) fn nested<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<T, D::Error> {
    thread_local! {
        static DEPTH: Cell<usize> = const { Cell::new(0) };
    }
    let depth = DEPTH.get();
    if depth >= OPERATIONS_MAX {
        return Err(de::Error::custom("transactions are nested too deeply"));
    }
    DEPTH.set(depth + 1);
    let txn = T::deserialize(deserializer);
    DEPTH.set(depth);
    txn
}

/// One comparison of a transaction, for example "the version of `key` is greater than 3".
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Compare {
    /// The key. It must not be empty.
    #[serde(deserialize_with = "json::bytes")]
    pub key: Bytes,
    /// The end of the range. See [`Range::range_end`]. The comparison must be true for every key in the
    /// range.
    #[serde(alias = "rangeEnd", deserialize_with = "json::bytes")]
    pub range_end: Bytes,
    /// The comparison operator.
    #[serde(deserialize_with = "json::named")]
    pub result: Comparison,
    /// Which of the following fields to compare with the key. The others are ignored. For a key that does not
    /// exist, all numbers are 0 and there is no value.
    #[serde(deserialize_with = "json::named")]
    pub target: CompareTarget,
    /// See [`KeyValue::version`].
    #[serde(deserialize_with = "json::number")]
    pub version: i64,
    /// See [`KeyValue::create_revision`].
    #[serde(alias = "createRevision", deserialize_with = "json::number")]
    pub create_revision: i64,
    /// See [`KeyValue::mod_revision`].
    #[serde(alias = "modRevision", deserialize_with = "json::number")]
    pub mod_revision: i64,
    /// See [`KeyValue::value`].
    #[serde(deserialize_with = "json::bytes")]
    pub value: Bytes,
    /// See [`KeyValue::lease`].
    #[serde(deserialize_with = "json::number")]
    pub lease: i64,
}

/// A comparison operator. The value of the key is on the left.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Comparison {
    #[default]
    Equal,
    Greater,
    Less,
    NotEqual,
}

/// The field of [`Compare`] that is compared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the names are those of the fields")]
#[serde(rename_all = "UPPERCASE")]
pub enum CompareTarget {
    #[default]
    Version,
    Create,
    Mod,
    Value,
    Lease,
}

impl Command {
    /// Returns an error if every store would reject the command. The API checks this first, to keep such
    /// commands out of the log.
    pub fn check(&self) -> Result<(), StoreError> {
        match self {
            Command::Put(put) => put.check(),
            Command::DeleteRange(delete) => check_key(&delete.key),
            Command::Txn(txn) => txn.check(),
            Command::Lease(action, request) => request.check(*action),
            Command::Compact(_) | Command::Alarm(_) => Ok(()),
        }
    }
}

impl Put {
    pub(super) fn check(&self) -> Result<(), StoreError> {
        check_key(&self.key)?;
        if self.ignore_value && !self.value.is_empty() {
            return Err(StoreError::ValueProvided);
        }
        if self.ignore_lease && self.lease != 0 {
            return Err(StoreError::LeaseProvided);
        }
        Ok(())
    }
}

impl Range {
    /// Returns an error if every store would reject the request.
    pub fn check(&self) -> Result<(), StoreError> {
        check_key(&self.key)
    }
}

/// Returns an error if the key is empty.
pub(super) fn check_key(key: &Bytes) -> Result<(), StoreError> {
    if key.is_empty() { Err(StoreError::EmptyKey) } else { Ok(()) }
}

/// A version of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyValue {
    /// The key.
    pub key: Bytes,
    /// The revision at which the key was created. If a deleted key is set again, it gets a new one.
    pub create_revision: i64,
    /// The revision at which the key was last set.
    pub mod_revision: i64,
    /// The number of times the key has been set since it was created, starting at 1. In the store, 0 means
    /// that this version deleted the key.
    pub version: i64,
    /// The value.
    pub value: Bytes,
    /// The lease that deletes the key when it expires, or 0.
    pub lease: i64,
    /// The position among the changes of this revision, starting at 0.
    pub order: u32,
}

/// The answer to a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Response {
    /// The revision of the store after the request.
    pub revision: i64,
    /// The result. A command that failed has not changed anything.
    pub result: Result<Reply, StoreError>,
}

/// The result of one operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the types of the fields explain the results")]
pub enum Reply {
    Put(PutReply),
    Range(RangeReply),
    DeleteRange(DeleteRangeReply),
    Txn(TxnReply),
    Compact,
    Lease(LeaseReply),
    /// The alarms, with the nodes that they are about.
    Alarms(Vec<(i64, AlarmKind)>),
}

/// The result of setting a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutReply {
    /// The revision at which the key was set.
    pub revision: i64,
    /// The previous version, if the request asked for it and the key existed.
    pub prev_kv: Option<Arc<KeyValue>>,
}

/// The result of reading keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeReply {
    /// The revision of the store at the time of the read.
    pub revision: i64,
    /// The pairs. The store shares their memory.
    pub kvs: Vec<Arc<KeyValue>>,
    /// Whether there are more pairs than `limit`.
    pub more: bool,
    /// The number of keys in the range, regardless of `limit` and filters.
    pub count: i64,
}

/// The result of deleting keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteRangeReply {
    /// The revision of the store after the deletion.
    pub revision: i64,
    /// The number of deleted keys.
    pub deleted: i64,
    /// The deleted pairs, if the request asked for them.
    pub prev_kvs: Vec<Arc<KeyValue>>,
}

/// The result of a transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnReply {
    /// Whether all comparisons were true.
    pub succeeded: bool,
    /// The result of each executed operation.
    pub replies: Vec<Reply>,
}

/// Why the store rejected a request. The store has not changed. Errors that etcd also has use the same text
/// as etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[allow(missing_docs, reason = "the texts explain the errors")]
pub enum StoreError {
    #[error("etcdserver: key is not provided")]
    EmptyKey,
    /// `ignore_value` keeps the current value, so there must be no new one.
    #[error("etcdserver: value is provided")]
    ValueProvided,
    /// `ignore_lease` keeps the current lease, so there must be no new one.
    #[error("etcdserver: lease is provided")]
    LeaseProvided,
    #[error("etcdserver: key not found")]
    KeyNotFound,
    #[error("etcdserver: requested lease not found")]
    LeaseNotFound,
    #[error("etcdserver: lease already exists")]
    LeaseExists,
    #[error("etcdserver: too large lease TTL")]
    TtlTooLarge,
    /// A transaction can change each key only once.
    #[error("etcdserver: duplicate key given in txn request")]
    DuplicateKey,
    #[error("etcdserver: too many operations in txn request")]
    TooManyOperations,
    #[error("etcdserver: mvcc: required revision is a future revision")]
    FutureRevision,
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted,
    #[error("etcdserver: the request covers too many keys: split it into smaller ranges")]
    TooManyKeys,
    #[error("etcdserver: the answer is too large: set a limit and read the keys in pages")]
    AnswerTooLarge,
    #[error("etcdserver: mvcc: database space exceeded")]
    NoSpace,
    #[error("etcdserver: corrupt cluster")]
    Corrupt,
}
