//! Finds the edits that serde accepts, but does not keep.
//!
//! A map overwrites a repeated key, and an `f32` turns a large number into infinity. Other types keep both,
//! so only the decoded value can tell.

use std::collections::HashMap;

use super::{
    DEPTH_MAX, Error, Fault, Value,
    encoder::Encoder,
    tokens::{Token, Tokens},
    too_deep,
};

/// Fails if `value`, which was decoded from `input`, lacks a repeated key or a large number of it.
pub(super) fn check_kept(input: &[u8], value: Value<'_>) -> Result<(), Fault> {
    let given = Risks::of(input)?;
    if given.repeated_keys.is_empty() && given.large_numbers.is_empty() {
        return Ok(());
    }
    let encoded = value(Encoder::new(DEPTH_MAX))?.bytes;
    let kept = Risks::of(&encoded)?;
    let fail = |lost: Part<'_>, problem| Err(Fault::at(input, input.len() - lost.left, problem));
    // The encoder may spell a key differently, so only the counts tell whether one is lost.
    if kept.repeated_keys.len() < given.repeated_keys.len()
        && let Some(key) = first_lost(&given.repeated_keys, &kept.repeated_keys)
    {
        return fail(key, "this key is there twice");
    }
    let number = first_lost(&given.large_numbers, &kept.large_numbers);
    number.map_or(Ok(()), |number| fail(number, "the number is too large for its type"))
}

fn first_lost<'a>(given: &[Part<'a>], kept: &[Part<'_>]) -> Option<Part<'a>> {
    let mut counts: HashMap<&[u8], usize> = HashMap::new();
    kept.iter().for_each(|part| *counts.entry(part.bytes).or_default() += 1);
    given.iter().copied().find(|part| match counts.get_mut(part.bytes) {
        Some(count @ 1..) => {
            *count -= 1;
            false
        }
        _ => true,
    })
}

#[derive(Clone, Copy)]
struct Part<'a> {
    bytes: &'a [u8],
    /// The number of bytes from its start to the end of the whole value.
    left: usize,
}

impl<'a> Part<'a> {
    fn between(start: Tokens<'a>, end: Tokens<'a>) -> Part<'a> {
        Part { bytes: &start.0[..start.0.len() - end.0.len()], left: start.0.len() }
    }
}

#[derive(Default)]
struct Risks<'a> {
    repeated_keys: Vec<Part<'a>>,
    large_numbers: Vec<Part<'a>>,
    /// The keys so far of all maps around the current token.
    keys: Vec<Part<'a>>,
}

impl<'a> Risks<'a> {
    fn of(value: &'a [u8]) -> Result<Risks<'a>, Error> {
        let mut risks = Risks::default();
        risks.take(&mut Tokens(value), 0).map(|_| risks)
    }

    /// Skips the next value, and returns it.
    fn take(&mut self, tokens: &mut Tokens<'a>, depth: usize) -> Result<Part<'a>, Error> {
        if depth > DEPTH_MAX {
            return Err(too_deep(DEPTH_MAX));
        }
        let start = *tokens;
        match tokens.next()? {
            Token::F64(bits) if overflows_f32(f64::from_bits(bits)) => {
                self.large_numbers.push(Part::between(start, *tokens));
            }
            Token::Array(count) => (0..count).try_for_each(|_| self.take(tokens, depth + 1).map(drop))?,
            Token::Map(count) => {
                let outer = self.keys.len();
                for _ in 0..count {
                    let key = self.take(tokens, depth + 1)?;
                    self.keys.push(key);
                    self.take(tokens, depth + 1)?;
                }
                let keys = &mut self.keys[outer..];
                keys.sort_by_key(|key| key.bytes);
                let repeated = keys.windows(2).filter(|pair| pair[0].bytes == pair[1].bytes);
                self.repeated_keys.extend(repeated.map(|pair| pair[1]));
                self.keys.truncate(outer);
            }
            _ => {}
        }
        Ok(Part::between(start, *tokens))
    }
}

fn overflows_f32(number: f64) -> bool {
    number.is_finite() && (number as f32).is_infinite()
}
