//! Splits a state in memory into lines, and joins them again.
//!
//! The line `state` has the structs of the state with empty collections. Each item of those has its own line,
//! which names the collection by its path, such as `changes.events`.

use std::collections::{BTreeMap, HashMap};

use raft_actor::internal::offline::{Fault, Token, Tokens};
use rmp::Marker;

use super::{
    Result,
    lines::{Line, Lines, in_line, pack, shown},
    packing::{begin, set_count},
};

type Replace<'a, 'b> = &'b mut dyn FnMut(&str, Tokens<'a>, &mut Vec<u8>) -> Result<bool>;

/// Appends the next value to `out`. `replace` may append something else for a value, and then returns true.
/// Otherwise, the fields of a struct are visited.
fn rebuild<'a>(
    tokens: &mut Tokens<'a>,
    path: &str,
    out: &mut Vec<u8>,
    replace: Replace<'a, '_>,
) -> Result<()> {
    let before = *tokens;
    if replace(path, before, out)? {
        return Ok(tokens.value().map(drop)?);
    }
    let Token::Map(count) = tokens.next()? else {
        *tokens = before;
        out.extend(tokens.value()?);
        return Ok(());
    };
    out.extend(&before.0[..before.0.len() - tokens.0.len()]);
    for _ in 0..count {
        let key = tokens.peek()?;
        out.extend(tokens.value()?);
        match key {
            // Any other name could give two collections the same path.
            Token::Str(name) if !name.is_empty() && !name.contains('.') => {
                let path = if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") };
                rebuild(tokens, &path, out, replace)?;
            }
            _ => out.extend(tokens.value()?),
        }
    }
    Ok(())
}

/// Writes a state whose collections have headers of five bytes. `head` begins its first line.
pub(super) fn write(state: &[u8], head: &[(&str, &[u8])], lines: &mut Lines<'_>) -> Result<()> {
    let (mut structs, mut collections) = (Vec::new(), Vec::new());
    rebuild(&mut Tokens(state), "", &mut structs, &mut |path, tokens, out| {
        let marker = tokens.0.first().copied().map(Marker::from_u8);
        let Some(marker @ (Marker::Array32 | Marker::Map32)) = marker else { return Ok(false) };
        begin(marker, out);
        collections.push((pack(&path), tokens));
        Ok(true)
    })?;
    lines.write(&[head, &[("state", &structs)]].concat())?;
    for (field, mut tokens) in collections {
        match tokens.next()? {
            Token::Map(count) => (0..count).try_for_each(|_| {
                lines.write(&[("field", &field), ("key", tokens.value()?), ("value", tokens.value()?)])
            })?,
            Token::Array(count) => (0..count).try_for_each(|index| {
                lines.write(&[("field", &field), ("index", &pack(&index)), ("value", tokens.value()?)])
            })?,
            _ => {}
        }
    }
    Ok(())
}

/// The lines of one state, in any order.
#[derive(Default)]
pub(super) struct Rows {
    pub(super) structs: Option<(u64, Vec<u8>)>,
    fields: BTreeMap<String, Vec<Row>>,
}

struct Row {
    line: u64,
    /// An item without an index comes last.
    index: Option<u64>,
    key_bytes: usize,
    /// The key, if there is one, and the value.
    bytes: Vec<u8>,
}

/// A whole state.
pub(super) struct Joined {
    pub(super) bytes: Vec<u8>,
    /// The offset from which on the bytes come from each line.
    lines: Vec<(usize, u64)>,
}

impl Rows {
    pub(super) fn add(&mut self, line: &Line<'_>) -> Result<()> {
        let key: &[u8] = line.find("key").unwrap_or_default();
        line.allow(&["shard", "field", if key.is_empty() { "index" } else { "key" }, "value"])?;
        let (index, bytes) = (line.optional("index")?, [key, line.raw("value")?].concat());
        let row = Row { line: line.number, index, key_bytes: key.len(), bytes };
        self.fields.entry(line.get("field")?).or_default().push(row);
        Ok(())
    }

    pub(super) fn join(mut self) -> Result<Joined> {
        let (first, structs) = self.structs.ok_or("the line with the field `state` is missing")?;
        let (mut bytes, mut lines) = (Vec::new(), vec![(0, first)]);
        rebuild(&mut Tokens(&structs), "", &mut bytes, &mut |path, tokens, out| {
            let Ok(empty @ (Token::Array(0) | Token::Map(0))) = tokens.peek() else { return Ok(false) };
            let Some(mut rows) = self.fields.remove(path) else { return Ok(false) };
            let is_map = empty == Token::Map(0);
            rows.sort_by_key(|row| row.index.unwrap_or(u64::MAX));
            check(&rows, path, is_map)?;
            let marker = if is_map { Marker::Map32 } else { Marker::Array32 };
            set_count(rows.len().try_into()?, begin(marker, out), out);
            for row in rows {
                lines.push((out.len(), row.line));
                out.extend(row.bytes);
            }
            lines.push((out.len(), first));
            Ok(true)
        })?;
        match self.fields.iter().min_by_key(|(_, rows)| rows[0].line) {
            Some((path, rows)) => Err(in_line(rows[0].line)(format!(
                "the field `{path:.80}` is not an empty collection in the `state` on line {first}"
            ))),
            None => Ok(Joined { bytes, lines }),
        }
    }
}

fn check(rows: &[Row], path: &str, is_map: bool) -> Result<()> {
    let mut seen: HashMap<(Option<u64>, &[u8]), u64> = HashMap::new();
    for Row { line, index, key_bytes, bytes } in rows {
        let key = &bytes[..*key_bytes];
        if key.is_empty() == is_map {
            let problem =
                if is_map { "is a map, so `key` is missing" } else { "is a list, so it has no `key`" };
            return Err(in_line(*line)(format!("`{path}` {problem}")));
        }
        if let Some(earlier) = seen.insert((*index, key), *line).filter(|_| is_map || index.is_some()) {
            let what = index.map_or_else(|| format!("key {}", shown(key)), |index| format!("index {index}"));
            return Err(in_line(*line)(format!("`{path}` already has the {what}, from line {earlier}")));
        }
    }
    Ok(())
}

impl Joined {
    /// Returns the last line with an event of this number, or else that of the `state`.
    pub(super) fn line_of_event(&self, number: u64) -> u64 {
        let has_event = |(offset, _): &&(usize, u64)| {
            let mut tokens = Tokens(&self.bytes[*offset..]);
            [Token::Array(2), Token::U64(number)].into_iter().all(|it| tokens.next().ok() == Some(it))
        };
        self.lines.iter().rfind(has_event).unwrap_or(&self.lines[0]).1
    }

    pub(super) fn explain(&self, fault: Fault) -> raft_actor::StateMachineError {
        let later = self.lines.partition_point(|(offset, _)| *offset <= fault.offset);
        in_line(self.lines[later - 1].1)(fault)
    }
}
