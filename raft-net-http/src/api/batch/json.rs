//! A batch in JSON, with one item or result per line.

use actix_web::web::Bytes;
use raft_actor_protocol::internal::batch::{ItemHead, ResultHead};
use serde::{
    Deserialize,
    de::{DeserializeOwned, IgnoredAny},
};

use super::{Item, invalid};

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with the field `body`")]
struct Line {
    #[serde(rename = "body")]
    _body: IgnoredAny,
    shard: Option<u32>,
    session: Option<u64>,
    sequence: Option<u64>,
    lowest_awaited: Option<u64>,
    consistency: Option<String>,
}

pub(super) fn items(batch: &Bytes) -> impl Iterator<Item = Item> {
    let lines = batch.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii().is_empty());
    lines.map(|line| {
        let Line { shard, session, sequence, lowest_awaited, consistency, .. } = serde_json::from_slice(line)
            .map_err(|error| invalid(format!("cannot read the item: {error}")))?;
        let body = body_of(line).ok_or_else(|| invalid("an item must be an object with the field `body`"))?;
        Ok((ItemHead { shard, session, sequence, lowest_awaited, consistency }, batch.slice_ref(body)))
    })
}

/// Returns the text of the field `body`. A `Value` would round large numbers. `RawValue` needs a feature that
/// changes how the application decodes a `Value`, also in stored commands.
fn body_of(line: &[u8]) -> Option<&[u8]> {
    let (mut rest, mut separator) = (line, b'{');
    loop {
        let (name, _) = take::<String>(&mut rest, separator)?;
        let (_, text) = take::<IgnoredAny>(&mut rest, b':')?;
        if name == "body" {
            return Some(text);
        }
        separator = b',';
    }
}

/// Removes `separator` and a value from `rest`. Returns the value and its text.
fn take<'a, T: DeserializeOwned>(rest: &mut &'a [u8], separator: u8) -> Option<(T, &'a [u8])> {
    *rest = rest.trim_ascii_start().strip_prefix(&[separator])?;
    let mut values = serde_json::Deserializer::from_slice(rest).into_iter();
    Some((values.next()?.ok()?, rest.split_off(..values.byte_offset())?))
}

pub(super) fn write_result(chunk: &mut Vec<u8>, head: &ResultHead, content: &[u8]) {
    let leader = head.leader.map(|leader| format!(r#""leader":{leader},"#)).unwrap_or_default();
    let name = if head.is_error { "error" } else { "result" };
    chunk.extend(format!(r#"{{"index":{},{leader}"{name}":"#, head.index).bytes());
    // An application's raw JSON can have line breaks between its tokens.
    chunk.extend(content.iter().filter(|byte| !b"\r\n".contains(byte)));
    chunk.extend(b"}\n");
}
