//! In JSON Schema, `2.0` is an integer. serde refuses it.
//!
//! A type such as `serde_json::Value` tells 2 from 2.0, so a number changes only where the type needs that.

use std::{collections::BTreeMap, ops::Range};

use raft_actor::internal::offline::Token;

use super::{Failure, budget::accept_whole_floats};

pub(super) fn decode<T>(json: &[u8], read: &dyn Fn(&[u8]) -> Result<T, Failure>) -> Result<T, Failure> {
    accept_whole_floats();
    read(json).or_else(|failure| read(&with_integers(json, &|json| read(json).is_ok()).ok_or(failure)?))
}

/// Replaces each fraction that is zero with spaces, and then bisects for those that can stay.
fn with_integers(json: &[u8], decodes: &dyn Fn(&[u8]) -> bool) -> Option<Vec<u8>> {
    let (groups, mut changed) = (Vec::from_iter(zero_fractions(json).into_values()), json.to_vec());
    groups.iter().flatten().for_each(|fraction| changed[fraction.clone()].fill(b' '));
    Token::restore_floats(json, changed, groups, decodes)
}

/// Returns the places of the fractions that are zero, by the last name before them.
fn zero_fractions(json: &[u8]) -> BTreeMap<&[u8], Vec<Range<usize>>> {
    let mut found = BTreeMap::<_, Vec<_>>::new();
    let (mut is_text, mut text_start, mut name, mut index) = (false, 0, &json[..0], 0);
    while let Some(byte) = json.get(index) {
        match byte {
            b'\\' => index += 1,
            b'"' if is_text => is_text = false,
            b'"' => (is_text, text_start) = (true, index),
            b':' if !is_text => name = &json[text_start..index],
            b'.' if !is_text && json[..index].last().is_some_and(u8::is_ascii_digit) => {
                let end = index + 1 + json[index + 1..].iter().take_while(|it| **it == b'0').count();
                if end > index + 1 && !matches!(json.get(end), Some(b'1'..=b'9' | b'e' | b'E')) {
                    found.entry(name).or_default().push(index..end);
                }
            }
            _ => {}
        }
        index += 1;
    }
    found
}
