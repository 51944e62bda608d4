//! The commands `get`, `put`, `del` and `compact`: sends the requests and formats the responses.

use base64::{Engine, engine::general_purpose::STANDARD};
use raft_actor_client::{ClientError, HttpClient};
use raftctl::internal::table;
use serde::Deserialize;
use serde_json::{Value, json};

/// A response of etcd's API. Other JSON, such as that of a proxy, must not count as a success.
#[derive(Deserialize)]
#[serde(try_from = "Value")]
struct EtcdResponse(Value);

impl TryFrom<Value> for EtcdResponse {
    type Error = &'static str;

    fn try_from(json: Value) -> Result<EtcdResponse, &'static str> {
        let is_valid: bool = ["member_id", "revision"].iter().any(|field| json["header"][field].is_string());
        is_valid.then_some(EtcdResponse(json)).ok_or("etcd's field `header` is missing")
    }
}

/// The options of `get`.
#[derive(Clone, Debug, Default)]
pub struct Get {
    /// The key, or the prefix of the keys.
    pub key: String,
    /// Whether to read all keys that start with `key`.
    pub prefix: bool,
    /// The maximum number of keys. 0 means no limit.
    pub limit: i64,
    /// The revision to read at. 0 means the current revision.
    pub revision: i64,
    /// Whether the node may read from its own store, which may be stale.
    pub serializable: bool,
}

/// Reads keys.
pub fn get(client: &HttpClient, get: &Get, as_json: bool) -> Result<String, ClientError> {
    let (key, range_end) = span(&get.key, get.prefix);
    let request = json!({
        "key": key, "range_end": range_end, "limit": get.limit.to_string(),
        "revision": get.revision.to_string(), "serializable": get.serializable,
    });
    let EtcdResponse(answer) = client.read("/v3/kv/range", &request)?;
    if as_json {
        return Ok(format!("{answer}\n"));
    }
    let empty = Vec::new();
    let pairs = answer["kvs"].as_array().unwrap_or(&empty);
    if pairs.is_empty() {
        return Ok(format!("no keys found at revision {}\n", number(&answer["header"]["revision"])));
    }
    let row = |kv: &Value| {
        let numbers = ["version", "create_revision", "mod_revision"].map(|field| number(&kv[field]));
        [vec![text(&kv["key"]), text(&kv["value"])], numbers.to_vec()].concat()
    };
    let rows: Vec<Vec<String>> = pairs.iter().map(row).collect();
    let mut output = table(&["KEY", "VALUE", "VERSION", "CREATED", "CHANGED"], &rows);
    if answer["more"] == true {
        output.push_str(&format!("{} of {}\n", rows.len(), number(&answer["count"])));
    }
    Ok(output)
}

/// Sets a key.
pub fn put(client: &HttpClient, key: &str, value: &str, as_json: bool) -> Result<String, ClientError> {
    let request = json!({ "key": STANDARD.encode(key), "value": STANDARD.encode(value) });
    let EtcdResponse(answer) = client.write("/v3/kv/put", &request)?;
    if as_json {
        return Ok(format!("{answer}\n"));
    }
    Ok(format!("set at revision {}\n", number(&answer["header"]["revision"])))
}

/// Deletes a key, or all keys that start with it.
pub fn delete(client: &HttpClient, key: &str, prefix: bool, as_json: bool) -> Result<String, ClientError> {
    let (key, range_end) = span(key, prefix);
    let EtcdResponse(answer) =
        client.write("/v3/kv/deleterange", &json!({ "key": key, "range_end": range_end }))?;
    if as_json {
        return Ok(format!("{answer}\n"));
    }
    let revision = number(&answer["header"]["revision"]);
    Ok(format!("{} deleted at revision {revision}\n", number(&answer["deleted"])))
}

/// Deletes the history before `revision` on all nodes.
pub fn compact(client: &HttpClient, revision: i64, as_json: bool) -> Result<String, ClientError> {
    let request = json!({ "revision": revision.to_string(), "physical": true });
    let EtcdResponse(answer) = client.write("/v3/kv/compaction", &request)?;
    Ok(if as_json { format!("{answer}\n") } else { format!("compacted revision {revision}\n") })
}

/// Returns the encoded `key` and `range_end` of a request.
fn span(key: &str, prefix: bool) -> (String, String) {
    if !prefix {
        return (STANDARD.encode(key), String::new());
    }
    let mut end = key.as_bytes().to_vec();
    // Find the first key after all keys with this prefix: increment the last byte that is not 255, and drop
    // the bytes after it.
    while let Some(last) = end.pop() {
        if let Some(next) = last.checked_add(1) {
            end.push(next);
            break;
        }
    }
    let all_keys: &[u8] = b"\0";
    let first = if key.is_empty() { all_keys } else { key.as_bytes() };
    let end = if end.is_empty() { all_keys } else { &end };
    (STANDARD.encode(first), STANDARD.encode(end))
}

/// Formats a number from a response. If it is missing, it is 0.
fn number(value: &Value) -> String {
    value.as_str().unwrap_or("0").to_owned()
}

/// Formats a key or a value as text. Escapes bytes that are not valid text.
fn text(value: &Value) -> String {
    let bytes = STANDARD.decode(value.as_str().unwrap_or_default()).unwrap_or_default();
    match String::from_utf8(bytes) {
        Ok(text) if !text.chars().any(char::is_control) => text,
        Ok(text) => text.escape_default().to_string(),
        Err(error) => error.as_bytes().escape_ascii().to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_selects_only_keys_that_start_with_it() {
        let decoded = |key: &str| {
            let (first, end) = span(key, true);
            (STANDARD.decode(first).expect("base64"), STANDARD.decode(end).expect("base64"))
        };
        assert_eq!(decoded("ab"), (b"ab".to_vec(), b"ac".to_vec()));
        assert_eq!(decoded("a\u{7f}"), (b"a\x7f".to_vec(), b"a\x80".to_vec()));
        assert_eq!(decoded(""), (b"\0".to_vec(), b"\0".to_vec()), "everything");
    }

    #[test]
    fn binary_values_are_printed_escaped() {
        assert_eq!(text(&json!(STANDARD.encode("plain"))), "plain");
        assert_eq!(text(&json!(STANDARD.encode("two\nlines"))), "two\\nlines");
        assert_eq!(text(&json!(STANDARD.encode([0xff, 0x41]))), "\\xffA");
    }
}
