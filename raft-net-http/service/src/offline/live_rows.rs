//! Converts between lines and the rows of a running store, with the code of `export` and `import`.

use std::{panic::catch_unwind, thread};

use raft_actor::{
    LogIndex,
    internal::{
        Corrected, Correction,
        offline::{Origin, Token, Tokens},
    },
};
use raft_storage_file::internal::TableTypes;
use rmp::Marker;
use tokio::sync::oneshot;

use super::{
    PANICKED, Result, STACK_BYTES, correction,
    lines::{Line, Lines, in_field, pack},
    packing::{Packed, begin, set_count},
    tables::{read_key, write_row},
};

/// A correction that this build has not checked yet. Its key and its values are MessagePack.
pub(crate) struct Draft {
    pub(crate) table: String,
    pub(crate) key: Vec<u8>,
    pub(crate) old: Option<Vec<u8>>,
    pub(crate) new: Option<Vec<u8>>,
}

/// Runs a conversion. A deep value needs a large stack, and an HTTP worker also serves the other nodes.
pub(crate) async fn convert<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let (reply, result) = oneshot::channel();
    thread::Builder::new().stack_size(STACK_BYTES).spawn(move || drop(reply.send(work())))?;
    result.await.unwrap_or_else(|_| Err(PANICKED.into()))
}

fn written(write: impl FnOnce(&mut Lines<'_>) -> Result<()>) -> Result<String> {
    let mut text: Vec<u8> = Vec::new();
    write(&mut Lines { has_plain_floats: true, ..Lines::new(&mut text, false) })?;
    Ok(String::from_utf8(text)?.trim_end().to_owned())
}

/// Returns a stored value as this build would write it, if it can decode that.
pub(crate) fn recoded(table: &TableTypes, stored: &[u8]) -> Option<Vec<u8>> {
    catch_unwind(|| (table.recode)(stored, Origin::Row).ok()).ok()?
}

/// An undecodable row appears as it is stored.
pub(crate) fn row_line(table: &TableTypes, key: &[u8], value: &[u8]) -> Result<String> {
    written(|lines| match recoded(table, value) {
        Some(_) => write_row(table, key, value, lines),
        None => lines.write(&[("table", &pack(&table.name)), ("key", key), ("value", value)]),
    })
}

pub(crate) fn correction_line(index: LogIndex, correction: &Correction) -> Result<String> {
    let (packed, (name, result)) = (correction::packed(correction), correction::result(Corrected::Done));
    written(|lines| lines.write(&[("index", &pack(&index)), (correction::FIELD, &packed), (name, &result)]))
}

impl Draft {
    pub(crate) fn reindex(index: String) -> Draft {
        Draft { table: index, key: pack(&()), old: None, new: None }
    }

    /// Reads the line of a row, which can also have the value that it replaces.
    pub(crate) fn put(text: &str) -> Result<Draft> {
        Line::parse(text, |line| {
            line.allow(&["table", "key", "old", "value"])?;
            Draft::of(&line, ["old", "value"])
        })
    }

    /// Reads the line of a correction, and returns its opposite.
    pub(crate) fn undo(text: &str) -> Result<Draft> {
        Line::parse(text, |line| {
            let inner: Line<'_> = Line::new(line.number, line.raw(correction::FIELD)?)?;
            inner.allow(&["caller", "table", "key", "old", "value"])?;
            line.find("output").ok_or("the line has no `output`, so this correction has changed nothing")?;
            Draft::of(&inner, ["value", "old"])
        })
    }

    fn of(line: &Line<'_>, values: [&str; 2]) -> Result<Draft> {
        let [old, new] = values.map(|name| line.find(name).map(<[u8]>::to_vec));
        if old.is_none() && new.is_none() {
            return Err("the line needs `value`, `old` or both".into());
        }
        Ok(Draft { table: line.get("table")?, key: line.raw("key")?.to_vec(), old, new })
    }

    /// Checks the key and the values as an import does, and gives the values their stored form.
    pub(crate) fn imported(self, table: &TableTypes) -> Result<Draft> {
        read_key(table, &self.key)?;
        let import = |name: &str, value: Option<Vec<u8>>| {
            value.map(|it| (table.recode)(&it, Origin::Text).map_err(in_field(name))).transpose()
        };
        Ok(Draft { old: import("old", self.old)?, new: import("value", self.new)?, ..self })
    }
}

/// Returns a stored value with other fields. Each text counts as JSON if the type accepts that.
pub(crate) fn with_fields(table: &TableTypes, stored: &[u8], fields: &[(String, String)]) -> Result<Vec<u8>> {
    fields.iter().try_fold(
        recoded(table, stored).unwrap_or_else(|| stored.to_vec()),
        |value, (path, text)| {
            let names: Vec<&str> = if path.is_empty() { Vec::new() } else { path.split('.').collect() };
            let with = |new: &[u8]| -> Result<Vec<u8>> {
                let edited = replaced(&value, &names, new).ok_or("the row has no object at that place")?;
                Ok((table.recode)(&edited, Origin::Text)?)
            };
            let edited: Result<Vec<u8>> = match Packed::parse(text) {
                Ok(Packed(json)) => with(&json).or_else(|error| with(&pack(text)).or(Err(error))),
                Err(_) => with(&pack(text)),
            };
            edited.map_err(in_field(&format!("{:.80}", if path.is_empty() { "value" } else { path })))
        },
    )
}

/// Replaces the value at `path`. It adds the last field if that is missing, because serde can omit one.
fn replaced(value: &[u8], path: &[&str], new: &[u8]) -> Option<Vec<u8>> {
    let Some((name, rest)) = path.split_first() else { return Some(new.to_vec()) };
    let (mut tokens, mut out, mut is_found) = (Tokens(value), Vec::new(), false);
    let Token::Map(count) = tokens.next().ok()? else { return None };
    let start: usize = begin(Marker::Map32, &mut out);
    for _ in 0..count {
        let is_named: bool = tokens.peek().ok()? == Token::Str(name);
        out.extend(tokens.value().ok()?);
        let old: &[u8] = tokens.value().ok()?;
        if is_named {
            out.extend(replaced(old, rest, new)?)
        } else {
            out.extend(old)
        }
        is_found |= is_named;
    }
    if !is_found {
        out.extend([&pack(name), rest.is_empty().then_some(new)?].concat());
    }
    set_count(count as u32 + u32::from(!is_found), start, &mut out);
    Some(out)
}
