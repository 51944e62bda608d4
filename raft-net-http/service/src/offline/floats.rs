//! jq 1.6 and JavaScript print 2.0 as 2. A field of the type `f64` reads both alike, but a
//! `serde_json::Value` or an untagged enum does not. An export marks those floats, and leaves the others
//! readable. The mark is an object with `$float`, or in format 3 an entry in the field `floats` of the line.

use std::collections::{BTreeMap, BTreeSet};

use raft_actor::internal::offline::{Fault, Token, Tokens};
use rmp::Marker;

use super::{
    json,
    packing::{Packed, begin, pack, set_count},
};

/// Decodes a value, and encodes it again.
pub(super) type Import<'a> = &'a mut dyn FnMut(&[u8]) -> Result<Vec<u8>, Fault>;

/// Counts whole floats by their bits and the name of their field. A hash map changes their order.
#[derive(Default)]
pub(super) struct WholeFloats(BTreeMap<(u64, String), u64>);

impl WholeFloats {
    /// Returns the floats of a value that would not return from an integer.
    pub(super) fn at_risk(value: &[u8], import: Import<'_>) -> WholeFloats {
        let (mut floats, text) = WholeFloats::as_integers(value);
        if !floats.0.is_empty()
            && let Ok(Packed(packed)) = Packed::parse(&{ text })
            && let Ok(again) = import(&packed)
        {
            let (kept, _) = WholeFloats::as_integers(&again);
            floats.0.retain(|float, count| kept.0.get(float) != Some(count));
        }
        floats
    }

    fn as_integers(value: &[u8]) -> (WholeFloats, String) {
        let (mut floats, mut text) = (WholeFloats::default(), String::new());
        // The export itself reports a malformed value.
        let _ = json::write(value, false, &mut text, &mut |name, number| {
            *floats.0.entry((number.to_bits(), name.to_owned())).or_default() += 1;
            Some((number as i128).to_string())
        });
        (floats, text)
    }

    /// Returns the JSON for one of these floats. The value of a line has lost the name of its field.
    pub(super) fn mark(&self, name: &str, number: f64) -> Option<String> {
        let ((bits, known), _) = self.0.range((number.to_bits(), name.to_owned())..).next()?;
        (*bits == number.to_bits() && (name.is_empty() || name == known)).then(|| json::marked_float(number))
    }
}

pub(super) const FIELD: &str = "floats";

pub(super) type Listed = BTreeMap<String, BTreeSet<i64>>;

/// jq keeps the digits of an integer up to this one.
const EXACT_MAX: f64 = (1_u64 << 53) as f64;

/// The whole floats of one line, by the name of the innermost field around them. A filter can add or remove
/// items of a list, so their positions would not do.
#[derive(Default)]
pub(super) struct ListedFloats {
    floats: Listed,
    /// The same for the integers of the line, once a float needs them.
    integers: Option<BTreeSet<(String, i64)>>,
}

impl ListedFloats {
    /// Returns `false` if an import could not tell the float from an integer in these `fields`.
    pub(super) fn add(&mut self, name: &str, number: f64, fields: &[(&str, &[u8])]) -> bool {
        let integers = self.integers.get_or_insert_with(|| {
            let mut integers = BTreeSet::new();
            let mut note = |name: &str, integer: i64| {
                integers.insert((name.to_owned(), integer));
                false
            };
            // The export itself reports a malformed value.
            fields.iter().for_each(|(field, value)| {
                _ = copy(&mut Tokens(value), field, field, &mut Vec::new(), &mut note)
            });
            integers
        });
        let is_exact: bool = number.abs() < EXACT_MAX && (number != 0.0 || number.is_sign_positive());
        let is_clear: bool = is_exact && !integers.contains(&(name.to_owned(), number as i64));
        if is_clear {
            self.floats.entry(name.to_owned()).or_default().insert(number as i64);
        }
        is_clear
    }

    pub(super) fn write(&self, line: &mut String) {
        if !self.floats.is_empty() {
            line.extend([",\"", FIELD, "\":", &serde_json::json!(self.floats).to_string()]);
        }
    }

    /// Returns a line with these `fields`, in which the integers that `floats` lists are floats.
    pub(super) fn restore(floats: &Listed, fields: &[(&str, &[u8])]) -> Result<Vec<u8>, Fault> {
        let mut is_float =
            |name: &str, integer: i64| floats.get(name).is_some_and(|it| it.contains(&integer));
        let (mut out, others) = (Vec::new(), fields.iter().filter(|(field, _)| *field != FIELD));
        set_count(others.clone().count() as u32, begin(Marker::Map32, &mut out), &mut out);
        for (field, value) in others {
            out.extend(pack(field));
            copy(&mut Tokens(value), field, field, &mut out, &mut is_float)?;
        }
        Ok(out)
    }
}

/// Copies a value in the `field` of a line. `is_float` gets each integer with the innermost name around it.
fn copy(
    tokens: &mut Tokens<'_>,
    field: &str,
    name: &str,
    out: &mut Vec<u8>,
    is_float: &mut dyn FnMut(&str, i64) -> bool,
) -> Result<(), Fault> {
    let (before, token) = (tokens.0, tokens.next()?);
    let integer: Option<i64> = match token {
        Token::U64(number) => number.try_into().ok(),
        Token::I64(number) => Some(number),
        _ => None,
    };
    match integer.filter(|integer| is_float(name, *integer)) {
        Some(integer) => out.extend(pack(&(integer as f64))),
        None => out.extend_from_slice(&before[..before.len() - tokens.0.len()]),
    }
    match token {
        Token::Array(count) => (0..count).try_for_each(|_| copy(tokens, field, name, out, is_float)),
        Token::Map(count) => (0..count).try_for_each(|_| {
            let key: &str = if let Token::Str(key) = tokens.peek()? { key } else { name };
            let name: &str = if key.is_empty() { field } else { key };
            (0..2).try_for_each(|_| copy(tokens, field, name, out, is_float))
        }),
        _ => Ok(()),
    }
}
