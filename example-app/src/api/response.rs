//! Converts the answers of the store to etcd's JSON, which omits zero, false and empty fields.

use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use serde_json::{Value, json};

use crate::store::{
    AlarmKind, KeyValue, Reply,
    json::{is_default, write_bytes, write_number},
};

/// etcd's `ResponseHeader`. Inside a transaction, it contains only the revision.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Header {
    #[serde(serialize_with = "write_number", skip_serializing_if = "is_default")]
    pub(super) cluster_id: u64,
    #[serde(serialize_with = "write_number", skip_serializing_if = "is_default")]
    pub(super) member_id: u64,
    #[serde(serialize_with = "write_number", skip_serializing_if = "is_default")]
    pub(super) revision: i64,
    #[serde(serialize_with = "write_number", skip_serializing_if = "is_default")]
    pub(super) raft_term: u64,
}

/// Returns the answer to a request as JSON.
pub(super) fn body(header: Header, reply: &Reply) -> String {
    json(&ReplyJson::new(header, reply))
}

/// Returns the answer to a request as a message of a stream.
pub(super) fn message(header: Header, reply: &Reply) -> String {
    json(&Message { result: ReplyJson::new(header, reply) })
}

/// A message of a stream. Each one is a line.
#[derive(Serialize)]
pub(super) struct Message<T> {
    pub(super) result: T,
}

/// Returns the total size of all keys and values in an answer, in bytes.
pub(super) fn size_of(reply: &Reply) -> usize {
    let size_of_pairs = |pairs: &[Arc<KeyValue>]| pairs.iter().map(|pair| pair.size()).sum::<usize>();
    match reply {
        Reply::Put(reply) => size_of_pairs(reply.prev_kv.as_slice()),
        Reply::Range(reply) => size_of_pairs(&reply.kvs),
        Reply::DeleteRange(reply) => size_of_pairs(&reply.prev_kvs),
        Reply::Txn(reply) => reply.replies.iter().map(size_of).sum(),
        Reply::Lease(reply) => reply.keys.iter().map(Bytes::len).sum(),
        Reply::Compact | Reply::Alarms(_) => 0,
    }
}

/// Returns any answer as JSON.
pub(super) fn json(answer: &impl Serialize) -> String {
    // This fails only for maps with keys that are not strings, and answers contain none.
    serde_json::to_string(answer).expect("answers consist of strings, numbers and lists")
}

/// Removes the fields of an object that are zero, false or empty. Frequent answers have structs instead,
/// because those are faster.
pub(super) fn without_defaults(mut object: Value) -> Value {
    let defaults = [Value::Null, json!(false), json!("0"), json!([])];
    if let Value::Object(fields) = &mut object {
        fields.retain(|_, value| !defaults.contains(value));
    }
    object
}

/// A version of a key. If it deleted the key, most fields are 0.
#[derive(Serialize)]
pub(super) struct PairJson<'a> {
    #[serde(serialize_with = "write_bytes")]
    key: &'a Bytes,
    #[serde(serialize_with = "write_number", skip_serializing_if = "is_default")]
    create_revision: i64,
    #[serde(serialize_with = "write_number")]
    mod_revision: i64,
    #[serde(serialize_with = "write_number", skip_serializing_if = "is_default")]
    version: i64,
    #[serde(serialize_with = "write_bytes", skip_serializing_if = "Bytes::is_empty")]
    value: &'a Bytes,
    #[serde(serialize_with = "write_number", skip_serializing_if = "is_default")]
    lease: i64,
}

impl<'a> From<&'a Arc<KeyValue>> for PairJson<'a> {
    fn from(kv: &'a Arc<KeyValue>) -> PairJson<'a> {
        PairJson {
            key: &kv.key,
            create_revision: kv.create_revision,
            mod_revision: kv.mod_revision,
            version: kv.version,
            value: &kv.value,
            lease: kv.lease,
        }
    }
}

/// The answer to any request. Each request sets only some of the fields, and the others are omitted.
#[derive(Default, Serialize)]
struct ReplyJson<'a> {
    header: Header,
    #[serde(skip_serializing_if = "Option::is_none")]
    prev_kv: Option<PairJson<'a>>,
    #[serde(serialize_with = "write_number", skip_serializing_if = "is_default")]
    deleted: i64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    prev_kvs: Vec<PairJson<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    kvs: Vec<PairJson<'a>>,
    #[serde(skip_serializing_if = "is_default")]
    more: bool,
    #[serde(serialize_with = "write_number", skip_serializing_if = "is_default")]
    count: i64,
    #[serde(skip_serializing_if = "is_default")]
    succeeded: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    responses: Vec<OperationJson<'a>>,
    #[serde(rename = "ID", serialize_with = "write_number", skip_serializing_if = "is_default")]
    id: i64,
    #[serde(rename = "TTL", serialize_with = "write_number", skip_serializing_if = "is_default")]
    ttl: i64,
    #[serde(rename = "grantedTTL", serialize_with = "write_number", skip_serializing_if = "is_default")]
    granted_ttl: i64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    keys: Vec<KeyJson<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    alarms: Vec<AlarmJson>,
}

#[derive(Serialize)]
struct KeyJson<'a>(#[serde(serialize_with = "write_bytes")] &'a Bytes);

#[derive(Serialize)]
struct AlarmJson {
    #[serde(rename = "memberID", serialize_with = "write_number", skip_serializing_if = "is_default")]
    member: i64,
    alarm: &'static str,
}

impl From<&(i64, AlarmKind)> for AlarmJson {
    fn from((member, kind): &(i64, AlarmKind)) -> AlarmJson {
        AlarmJson { member: *member, alarm: kind.name() }
    }
}

impl<'a> ReplyJson<'a> {
    fn new(header: Header, reply: &'a Reply) -> ReplyJson<'a> {
        let json = ReplyJson { header, ..ReplyJson::default() };
        match reply {
            Reply::Put(reply) => ReplyJson { prev_kv: reply.prev_kv.as_ref().map(PairJson::from), ..json },
            Reply::Range(reply) => {
                let kvs = reply.kvs.iter().map(PairJson::from).collect();
                ReplyJson { kvs, more: reply.more, count: reply.count, ..json }
            }
            Reply::DeleteRange(reply) => {
                let prev_kvs = reply.prev_kvs.iter().map(PairJson::from).collect();
                ReplyJson { deleted: reply.deleted, prev_kvs, ..json }
            }
            Reply::Txn(reply) => {
                let responses = reply.replies.iter().filter_map(OperationJson::new).collect();
                ReplyJson { succeeded: reply.succeeded, responses, ..json }
            }
            Reply::Lease(reply) => {
                let keys = reply.keys.iter().map(KeyJson).collect();
                ReplyJson { id: reply.id, ttl: reply.ttl, granted_ttl: reply.granted_ttl, keys, ..json }
            }
            Reply::Alarms(alarms) => {
                ReplyJson { alarms: alarms.iter().map(AlarmJson::from).collect(), ..json }
            }
            Reply::Compact => json,
        }
    }
}

/// The answer to one operation of a transaction.
#[derive(Serialize)]
enum OperationJson<'a> {
    #[serde(rename = "response_range")]
    Range(ReplyJson<'a>),
    #[serde(rename = "response_put")]
    Put(ReplyJson<'a>),
    #[serde(rename = "response_delete_range")]
    DeleteRange(ReplyJson<'a>),
    #[serde(rename = "response_txn")]
    Txn(ReplyJson<'a>),
}

impl<'a> OperationJson<'a> {
    fn new(reply: &'a Reply) -> Option<OperationJson<'a>> {
        let json = |revision| ReplyJson::new(Header { revision, ..Header::default() }, reply);
        Some(match reply {
            Reply::Range(range) => OperationJson::Range(json(range.revision)),
            Reply::Put(put) => OperationJson::Put(json(put.revision)),
            Reply::DeleteRange(delete) => OperationJson::DeleteRange(json(delete.revision)),
            Reply::Txn(_) => OperationJson::Txn(json(0)),
            // A transaction cannot contain other commands.
            Reply::Compact | Reply::Lease(_) | Reply::Alarms(_) => return None,
        })
    }
}
