//! The lines of an export. Each is an object whose values are MessagePack here.

use std::{
    collections::BTreeMap,
    fmt::Display,
    io::{Read, Write},
    panic::catch_unwind,
};

use raft_actor::{
    StateMachineError,
    internal::offline::{Fault, Origin, Recode, Token, Tokens, decode_edited, difference},
};
use raft_actor_client::{internal::read_objects, printable};
use serde::{Serialize, de::DeserializeOwned};

pub(super) use super::packing::pack;
use super::{
    Result,
    counts::Counts,
    floats::{self, ListedFloats, WholeFloats},
    json,
    packing::Packed,
};

/// Most lines are shorter.
const LINE_BYTES: usize = 512;

/// Writes lines.
pub(super) struct Lines<'a> {
    pub(super) out: &'a mut dyn Write,
    /// Whether the export must refuse what an import would change.
    pub(super) is_exact: bool,
    /// Each line begins with this shard.
    pub(super) shard: Option<u32>,
    pub(super) sorts: bool,
    pub(super) counts: Counts,
    /// The number of rows in each table that a lossy export leaves out.
    pub(super) omitted: BTreeMap<String, u64>,
    /// The floats to mark in the last value that was checked.
    pub(super) floats: WholeFloats,
    /// Set in an export. The comparison of `replay` needs each float marked in its place.
    pub(super) has_plain_floats: bool,
}

impl<'a> Lines<'a> {
    pub(super) fn new(out: &'a mut dyn Write, is_exact: bool) -> Lines<'a> {
        let (counts, omitted, floats) = Default::default();
        Lines { out, is_exact, shard: None, sorts: false, counts, omitted, floats, has_plain_floats: false }
    }

    pub(super) fn write(&mut self, fields: &[(&str, &[u8])]) -> Result<()> {
        let mut text = String::with_capacity(LINE_BYTES);
        text.extend(self.shard.map(|shard| format!(r#","shard":{shard}"#)));
        let mut listed = ListedFloats::default();
        for (field, value) in fields {
            text.extend([",\"", field, "\":"]);
            json::write(value, self.sorts, &mut text, &mut |name, number| {
                let marked: String = self.floats.mark(name, number)?;
                let name: &str = if name.is_empty() { field } else { name };
                (!(self.has_plain_floats && listed.add(name, number, fields))).then_some(marked)
            })?;
        }
        listed.write(&mut text);
        self.counts.add(fields);
        text.replace_range(..1, "{");
        if !text.is_ascii() || text.contains('\x7F') {
            text = printable(&text);
        }
        text.push_str("}\n");
        Ok(self.out.write_all(text.as_bytes())?)
    }

    /// Replaces [`Lines::check`] for most rows and outputs. Returns whether an import gives these very bytes.
    pub(super) fn accepts_as_stored(&mut self, value: &[u8], recode: Recode) -> bool {
        self.floats = WholeFloats::default();
        let returns = || recode(value, Origin::Text).is_ok_and(|imported| imported == value);
        json::is_plain(value) && catch_unwind(returns).unwrap_or(false)
    }

    /// Precedes the lines of a value. Fails if an import would give another value. `import` decodes one, and
    /// encodes it again.
    pub(super) fn check(
        &mut self,
        value: &[u8],
        mut import: impl FnMut(&[u8]) -> Result<Vec<u8>, Fault>,
    ) -> Result<()> {
        self.floats = WholeFloats::at_risk(value, &mut import);
        if !self.is_exact {
            return Ok(());
        }
        let mut text = String::new();
        json::write(value, false, &mut text, &mut |_, _| None).map_err(inexact)?;
        let Packed(packed) = Packed::parse(&text)?;
        drop(text);
        let changed = |offset| Err(Fault::at(value, offset, "the value would come back as another one"));
        let same = import(&packed).and_then(|again| difference(value, &again).map_or(Ok(()), changed));
        same.map_err(inexact)
    }
}

/// Returns the error for data that would not survive an export and an import.
pub(super) fn inexact(problem: impl Display) -> StateMachineError {
    format!("an import would not give the same state: {problem}; to see the data anyway, add --lossy").into()
}

/// Returns a key or another short value as JSON.
pub(super) fn shown(value: &[u8]) -> String {
    let mut text = String::new();
    // The text then simply ends early.
    let _ = json::write(value, false, &mut text, &mut |_, _| None);
    format!("{text:.100}")
}

/// A line that was read.
pub(super) struct Line<'a> {
    pub(super) number: u64,
    pub(super) fields: Vec<(&'a str, &'a [u8])>,
}

impl<'a> Line<'a> {
    pub(super) fn new(number: u64, object: &'a [u8]) -> Result<Line<'a>> {
        let (mut tokens, mut fields) = (Tokens(object), Vec::new());
        let Token::Map(count) = tokens.next()? else {
            return Err("this is not an object; to turn an array into lines, use `jq -c '.[]'`".into());
        };
        for _ in 0..count {
            let Token::Str(name) = tokens.next()? else { return Err("this is not an object".into()) };
            fields.push((name, tokens.value()?));
        }
        Ok(Line { number, fields })
    }

    /// Visits the only object in a text.
    #[cfg(feature = "redb")]
    pub(super) fn parse<T>(text: &str, visit: impl FnOnce(Line<'_>) -> Result<T>) -> Result<T> {
        let Packed(object) =
            Packed::parse(text).map_err(|error| format!("this is not valid JSON: {error}"))?;
        Line::new(1, &object)?.with_floats(visit)
    }

    /// Visits this line, in which the integers that it lists as floats are floats again.
    fn with_floats<T>(self, visit: impl FnOnce(Line<'_>) -> Result<T>) -> Result<T> {
        match self.optional(floats::FIELD)? {
            Some(listed) => visit(Line::new(self.number, &ListedFloats::restore(&listed, &self.fields)?)?),
            None => visit(self),
        }
    }

    pub(super) fn find(&self, name: &str) -> Option<&'a [u8]> {
        self.fields.iter().find(|(it, _)| *it == name).map(|(_, value)| *value)
    }

    pub(super) fn raw(&self, name: &str) -> Result<&'a [u8]> {
        Ok(self.find(name).ok_or_else(|| format!("the field `{name}` is missing"))?)
    }

    pub(super) fn get<T: Serialize + DeserializeOwned>(&self, name: &str) -> Result<T> {
        decode_edited(self.raw(name)?).map_err(in_field(name))
    }

    pub(super) fn optional<T: Serialize + DeserializeOwned>(&self, name: &str) -> Result<Option<T>> {
        self.find(name).map(|_| self.get(name)).transpose()
    }

    /// Fails if a field is not among `names`, or is there twice.
    pub(super) fn allow(&self, names: &[&str]) -> Result<()> {
        for (position, (name, _)) in self.fields.iter().enumerate() {
            if !names.contains(name) {
                return Err(
                    format!("the field `{name:.80}` is unknown; expected {}", names.join(", ")).into()
                );
            }
            if self.fields[..position].iter().any(|(earlier, _)| earlier == name) {
                return Err(format!("the field `{name}` is there twice").into());
            }
        }
        Ok(())
    }
}

pub(super) fn in_field<E: Display>(name: &str) -> impl Fn(E) -> StateMachineError {
    move |error| format!("in `{name}`: {error}").into()
}

pub(super) fn in_line<E: Display>(number: u64) -> impl Fn(E) -> StateMachineError {
    move |error| format!("line {number}: {error}").into()
}

/// Visits each object of a file.
pub(super) fn read(mut file: impl Read, visit: &mut dyn FnMut(Line<'_>) -> Result<()>) -> Result<()> {
    read_objects(&mut file, &mut |number, text| {
        let Packed(object) = Packed::parse(text)?;
        Ok(Line::new(number, &object).and_then(|it| it.with_floats(&mut *visit)).map_err(in_line(number)))
    })
}
