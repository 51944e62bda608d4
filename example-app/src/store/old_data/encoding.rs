//! The commands and the outputs of the first release. Types whose encoding is unchanged are not repeated.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::super::{
    Command, Compact, Compare, CompareTarget, Comparison, DeleteRange, DeleteRangeReply, KeyValue, Operation,
    Put, PutReply, Range, RangeReply, Reply, Response, StoreError, Txn, TxnReply, command::nested,
};

#[derive(Deserialize)]
enum FirstCommand {
    Put(Put),
    DeleteRange(DeleteRange),
    Txn(FirstTxn),
    Compact(Compact),
}

#[derive(Deserialize)]
struct FirstTxn {
    compare: Vec<FirstCompare>,
    success: Vec<FirstOperation>,
    failure: Vec<FirstOperation>,
}

#[derive(Deserialize)]
enum FirstOperation {
    Range(Range),
    Put(Put),
    DeleteRange(DeleteRange),
    Txn(#[serde(deserialize_with = "nested")] FirstTxn),
}

#[derive(Deserialize)]
struct FirstCompare {
    key: Bytes,
    range_end: Bytes,
    result: Comparison,
    operand: Operand,
}

#[derive(Deserialize)]
enum Operand {
    Version(i64),
    Create(i64),
    Mod(i64),
    Value(Bytes),
    Lease(i64),
}

pub(crate) fn decode_command(bytes: &[u8]) -> Result<Command, raft_actor::internal::PostcardError> {
    Ok(match postcard::from_bytes(bytes)? {
        FirstCommand::Put(put) => Command::Put(put),
        FirstCommand::DeleteRange(delete) => Command::DeleteRange(delete),
        FirstCommand::Txn(first) => Command::Txn(txn(first)),
        FirstCommand::Compact(compact) => Command::Compact(compact),
    })
}

fn txn(first: FirstTxn) -> Txn {
    let operation = |operation| match operation {
        FirstOperation::Range(range) => Operation::Range(range),
        FirstOperation::Put(put) => Operation::Put(put),
        FirstOperation::DeleteRange(delete) => Operation::DeleteRange(delete),
        FirstOperation::Txn(first) => Operation::Txn(txn(first)),
    };
    Txn {
        compare: first.compare.into_iter().map(compare).collect(),
        success: first.success.into_iter().map(operation).collect(),
        failure: first.failure.into_iter().map(operation).collect(),
    }
}

fn compare(FirstCompare { key, range_end, result, operand }: FirstCompare) -> Compare {
    let rest = Compare { key, range_end, result, ..Compare::default() };
    match operand {
        Operand::Version(version) => Compare { target: CompareTarget::Version, version, ..rest },
        Operand::Create(create_revision) => {
            Compare { target: CompareTarget::Create, create_revision, ..rest }
        }
        Operand::Mod(mod_revision) => Compare { target: CompareTarget::Mod, mod_revision, ..rest },
        Operand::Value(value) => Compare { target: CompareTarget::Value, value, ..rest },
        Operand::Lease(lease) => Compare { target: CompareTarget::Lease, lease, ..rest },
    }
}

#[derive(Serialize, Deserialize)]
struct FirstResponse {
    revision: i64,
    term: u64,
    /// An error is a position in [`ERRORS`].
    result: Result<FirstReply, usize>,
}

const ERRORS: [StoreError; 9] = [
    StoreError::EmptyKey,
    StoreError::ValueProvided,
    StoreError::LeaseProvided,
    StoreError::KeyNotFound,
    StoreError::LeaseNotFound,
    StoreError::DuplicateKey,
    StoreError::TooManyOperations,
    StoreError::FutureRevision,
    StoreError::Compacted,
];

#[derive(Serialize, Deserialize)]
enum FirstReply {
    Put { revision: i64, prev_kv: Option<Pair> },
    Range { revision: i64, kvs: Vec<Pair>, more: bool, count: i64 },
    DeleteRange { revision: i64, deleted: i64, prev_kvs: Vec<Pair> },
    Txn { succeeded: bool, replies: Vec<FirstReply> },
    Compact,
}

/// The first five fields of [`KeyValue`].
type Pair = (Bytes, i64, i64, i64, Bytes);

/// Returns `None` for a response that no command of the first release can have.
pub(crate) fn encode_output(term: u64, response: &Response) -> Option<Bytes> {
    let result = match &response.result {
        Ok(reply) => Ok(first_reply(reply)?),
        Err(error) => Err(ERRORS.iter().position(|known| known == error)?),
    };
    postcard::to_vec(&FirstResponse { revision: response.revision, term, result }).ok().map(Bytes::from)
}

fn first_reply(reply: &Reply) -> Option<FirstReply> {
    let pair = |kv: &Arc<KeyValue>| {
        (kv.key.clone(), kv.create_revision, kv.mod_revision, kv.version, kv.value.clone())
    };
    Some(match *reply {
        Reply::Put(PutReply { revision, ref prev_kv }) => {
            FirstReply::Put { revision, prev_kv: prev_kv.as_ref().map(pair) }
        }
        Reply::Range(RangeReply { revision, ref kvs, more, count }) => {
            FirstReply::Range { revision, kvs: kvs.iter().map(pair).collect(), more, count }
        }
        Reply::DeleteRange(DeleteRangeReply { revision, deleted, ref prev_kvs }) => {
            FirstReply::DeleteRange { revision, deleted, prev_kvs: prev_kvs.iter().map(pair).collect() }
        }
        Reply::Txn(TxnReply { succeeded, ref replies }) => {
            FirstReply::Txn { succeeded, replies: replies.iter().map(first_reply).collect::<Option<_>>()? }
        }
        Reply::Compact => FirstReply::Compact,
        Reply::Lease(_) | Reply::Alarms(_) => return None,
    })
}

/// Converts an output to today's encoding.
pub(crate) fn convert_output(bytes: &[u8]) -> Option<Bytes> {
    let FirstResponse { revision, result, .. } = postcard::from_bytes(bytes).ok()?;
    let result = match result {
        Ok(first) => Ok(reply(first)),
        Err(position) => Err(*ERRORS.get(position)?),
    };
    postcard::to_vec(&Response { revision, result }).ok().map(Bytes::from)
}

fn reply(first: FirstReply) -> Reply {
    let kv = |(key, create_revision, mod_revision, version, value): Pair| {
        Arc::new(KeyValue { key, create_revision, mod_revision, version, value, lease: 0, order: 0 })
    };
    match first {
        FirstReply::Put { revision, prev_kv } => Reply::Put(PutReply { revision, prev_kv: prev_kv.map(kv) }),
        FirstReply::Range { revision, kvs, more, count } => {
            Reply::Range(RangeReply { revision, kvs: kvs.into_iter().map(kv).collect(), more, count })
        }
        FirstReply::DeleteRange { revision, deleted, prev_kvs } => {
            let prev_kvs = prev_kvs.into_iter().map(kv).collect();
            Reply::DeleteRange(DeleteRangeReply { revision, deleted, prev_kvs })
        }
        FirstReply::Txn { succeeded, replies } => {
            Reply::Txn(TxnReply { succeeded, replies: replies.into_iter().map(reply).collect() })
        }
        FirstReply::Compact => Reply::Compact,
    }
}
