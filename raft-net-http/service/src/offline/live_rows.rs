//! Converts between lines and the rows of a running store, with the code of `export` and `import`.

use std::{
    io::{self, BufWriter, Read, Write},
    panic::catch_unwind,
    thread,
};

use actix_web::web::Bytes;
use raft_actor::{
    LogIndex,
    internal::{
        Corrected, CorrectedRow,
        offline::{Origin, Token, Tokens},
    },
};
use raft_storage_file::internal::{Dump, Item, TableTypes};
use rmp::Marker;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

use super::{
    PANICKED, Result, STACK_BYTES, correction, exactness,
    lines::{Line, Lines, in_field, pack},
    packing::{Packed, begin, set_count},
    tables::{read_key, write_columns, write_row},
};

/// The size of the pieces of a stream, and how many of them wait for a slow client.
const PIECE_BYTES: usize = 64 << 10;
const PIECES_MAX: usize = 8;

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
    let recode = table.recode;
    catch_unwind(|| recode(stored, Origin::Row).ok()).ok()?
}

/// An undecodable row appears as it is stored.
pub(crate) fn row_line(table: &TableTypes, key: &[u8], value: &[u8]) -> Result<String> {
    written(|lines| match recoded(table, value) {
        Some(_) => write_row(table, key, value, lines),
        None => lines.write(&[("table", &pack(&table.name)), ("key", key), ("value", value)]),
    })
}

/// Returns the lines that `table undo` reads.
pub(crate) fn correction_lines(
    index: LogIndex,
    caller: Option<&str>,
    rows: &[CorrectedRow],
) -> Result<String> {
    let (index, (name, result)) = (pack(&index), correction::result(Corrected::Done));
    written(|lines| {
        rows.iter().try_for_each(|row| {
            lines.write(&[
                ("index", &index),
                (correction::FIELD, &correction::packed(caller, row)),
                (name, &result),
            ])
        })
    })
}

/// Converts a snapshot with these tables on a thread of its own. The last line is `end` or an `error`.
pub(crate) fn stream(
    (dump, tables): (Dump, Vec<TableTypes>),
    mut snapshot: Box<dyn Read + Send>,
    permit: OwnedSemaphorePermit,
) -> io::Result<mpsc::Receiver<Bytes>> {
    let (pieces, received) = mpsc::channel(PIECES_MAX);
    let convert = move || {
        let mut out = BufWriter::with_capacity(PIECE_BYTES, Pieces(pieces));
        let mut lines = Lines { has_plain_floats: true, ..Lines::new(&mut out, false) };
        let converted: Result<()> = write_columns(&tables, &mut lines).and_then(|()| {
            dump.read(&mut snapshot, &mut |item| match item {
                Item::Row(table, key, value) => write_row(table, key, value, &mut lines),
                _ => Ok(()),
            })
        });
        drop((snapshot, permit));
        let (name, value) =
            converted.map_or_else(|it| ("error", pack(&it.to_string())), |()| ("end", pack(&true)));
        // This fails only if the client has left.
        let _ = lines.write(&[(name, &value)]);
    };
    thread::Builder::new().name("raft-tables".to_owned()).stack_size(STACK_BYTES).spawn(convert)?;
    Ok(received)
}

struct Pieces(mpsc::Sender<Bytes>);

impl Write for Pieces {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.blocking_send(Bytes::copy_from_slice(bytes)).map(|()| bytes.len()).map_err(io::Error::other)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads the line of a row, which can also have the value that it replaces. To undo, it reads the line of a
/// correction, and returns its opposite. [`imported`] checks the values.
pub(crate) fn read_line(text: &str, is_undo: bool) -> Result<CorrectedRow> {
    let row_in = |line: &Line<'_>, values: [&str; 2]| -> Result<CorrectedRow> {
        let [old, new] = values.map(|name| line.find(name).map(Bytes::copy_from_slice));
        if old.is_none() && new.is_none() {
            return Err("the line needs `value`, `old` or both".into());
        }
        Ok(CorrectedRow {
            table: line.get("table")?,
            key: Bytes::copy_from_slice(line.raw("key")?),
            old,
            new,
        })
    };
    Line::parse(text, |line| {
        if !is_undo {
            line.allow(&["table", "key", "old", "value"])?;
            return row_in(&line, ["old", "value"]);
        }
        let inner: Line<'_> = Line::new(
            line.number,
            line.raw(correction::FIELD)
                .map_err(|it| format!("{it}; to undo a command, use `replay --changes`"))?,
        )?;
        inner.allow(&["caller", "table", "key", "old", "value"])?;
        line.find("output").ok_or("the line has no `output`, so this correction has changed nothing")?;
        row_in(&inner, ["value", "old"])
    })
}

/// Checks the key and the values as an import does. Returns the stored key, and the row with stored values.
pub(crate) fn imported(table: &TableTypes, row: CorrectedRow) -> Result<(Vec<u8>, CorrectedRow)> {
    let key: Vec<u8> = read_key(table, &row.key)?;
    let old = row.old.map(|it| (table.recode)(&it, Origin::Text).map_err(in_field("old"))).transpose()?;
    let new = row.new.map(|it| as_typed(table, &it).map_err(in_field("value"))).transpose()?;
    Ok((key, CorrectedRow { old: old.map(Into::into), new: new.map(Into::into), ..row }))
}

/// Returns the stored form of a value, unless its type would change it.
fn as_typed(table: &TableTypes, typed: &[u8]) -> Result<Vec<u8>> {
    let stored: Vec<u8> = (table.recode)(typed, Origin::Text)?;
    Ok(exactness::check(typed, &stored).map(|()| stored)?)
}

/// Returns a stored value with other fields. Each text counts as JSON if the type keeps that.
pub(crate) fn with_fields(table: &TableTypes, stored: &[u8], fields: &[(String, String)]) -> Result<Vec<u8>> {
    fields.iter().try_fold(
        recoded(table, stored).unwrap_or_else(|| stored.to_vec()),
        |value, (path, text)| {
            let names: Vec<&str> = if path.is_empty() { Vec::new() } else { path.split('.').collect() };
            let with = |new: &[u8]| -> Result<Vec<u8>> {
                as_typed(table, &replaced(&value, &names, new).ok_or("the row has no object at that place")?)
            };
            let edited: Result<Vec<u8>> = match as_json(text) {
                Ok(json) => with(&json).or_else(|error| with(&pack(text)).or(Err(error))),
                Err(typo) if text.starts_with(['{', '[', '"']) => {
                    with(&pack(text)).map_err(|_| format!("this is not valid JSON: {typo}").into())
                }
                Err(_) => with(&pack(text)),
            };
            edited.map_err(in_field(&format!("{:.80}", if path.is_empty() { "value" } else { path })))
        },
    )
}

/// serde_json would read an integer beyond 64 bits as a float.
fn as_json(text: &str) -> serde_json::Result<Vec<u8>> {
    let Packed(json) = Packed::parse(text)?;
    let integer =
        text.parse::<u128>().map(|it| pack(&it)).or_else(|_| text.parse::<i128>().map(|it| pack(&it)));
    Ok(integer.ok().filter(|_| text != "-0").unwrap_or(json))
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
