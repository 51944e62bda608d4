//! Compares what an operator has typed with what the type of the row has made of it.
//!
//! A decimal, for example, accepts a float that has already lost digits, and stores it as text.

use std::collections::{HashMap, HashSet};

use raft_actor::internal::offline::{Fault, Token, Tokens, difference};

use super::lines::shown;

/// A value, with its key if it is in a map.
type Item<'a> = (Option<&'a [u8]>, &'a [u8]);

/// A part of the typed value, and what has become of it.
type Altered<'a> = (&'a [u8], Option<&'a [u8]>);

/// Fails unless `stored` has all of `typed`. It may have further fields, and the nearest float for a number.
pub(super) fn check(typed: &[u8], stored: &[u8]) -> Result<(), Fault> {
    let Err((part, other)) = compare(typed, stored) else { return Ok(()) };
    let first = |value: &[u8]| Tokens(value).peek().is_ok_and(|it| matches!(it, Token::F64(_)));
    let message: String = match other {
        Some(other) if first(part) && matches!(Tokens(other).peek(), Ok(Token::Str(_))) => {
            "the type stores this number as text, and would round it; put it in double quotes".to_owned()
        }
        Some(other) => {
            format!("the type would store {} as {}; if you mean that, type it", shown(part), shown(other))
        }
        None => format!("the type would not store {} as it is", shown(part)),
    };
    Err(Fault::at(typed, part.as_ptr().addr() - typed.as_ptr().addr(), message))
}

fn compare<'a>(typed: &'a [u8], stored: &'a [u8]) -> Result<(), Altered<'a>> {
    let altered: Altered<'a> = (typed, Some(stored));
    match (Tokens(typed).peek().map_err(|_| altered)?, Tokens(stored).peek().map_err(|_| altered)?) {
        (Token::Array(_), Token::Array(_)) | (Token::Map(_), Token::Map(_)) => {
            match difference(typed, stored) {
                None => Ok(()),
                Some(_) => compare_items(&items(typed).ok_or(altered)?, &items(stored).ok_or(altered)?),
            }
        }
        (first, second) if is_kept(first, second) => Ok(()),
        _ => Err(altered),
    }
}

/// A set has another order, an alias another name, and serde can omit a field with its default.
fn compare_items<'a>(typed: &[Item<'a>], stored: &[Item<'a>]) -> Result<(), Altered<'a>> {
    let name = |item: &Item<'a>| item.0.and_then(|key| Tokens(key).peek().ok());
    let by_key: HashMap<Token<'a>, &'a [u8]> =
        stored.iter().filter_map(|it| Some((name(it)?, it.1))).collect();
    let keys: HashSet<Token<'a>> = typed.iter().filter_map(name).collect();
    let is_plain = |key: &Token<'a>| !matches!(key, Token::Array(_) | Token::Map(_));
    let others: Vec<&Item<'a>> = stored
        .iter()
        .filter(|it| name(it).is_none_or(|key| !is_plain(&key) || !keys.contains(&key)))
        .collect();
    for (position, item @ &(key, value)) in typed.iter().enumerate() {
        if let Some(other) = name(item).filter(is_plain).and_then(|key| by_key.get(&key)) {
            compare(value, other)?;
        } else if key.is_none() || !(others.is_empty() || is_default(value)) {
            let likely: Option<&&Item<'a>> = others.get(position).or(others.first());
            if !likely.into_iter().chain(&others).any(|other| compare(value, other.1).is_ok()) {
                return likely
                    .filter(|_| key.is_none() || others.len() == 1)
                    .map_or(Err((value, None)), |it| compare(value, it.1));
            }
        }
    }
    Ok(())
}

fn items(collection: &[u8]) -> Option<Vec<Item<'_>>> {
    let (mut tokens, mut items) = (Tokens(collection), Vec::new());
    let is_map: bool = matches!(tokens.next().ok()?, Token::Map(_));
    while !tokens.0.is_empty() {
        items.push((is_map.then(|| tokens.value()).transpose().ok()?, tokens.value().ok()?));
    }
    Some(items)
}

fn is_default(value: &[u8]) -> bool {
    let defaults = [Token::Null, Token::Bool(false), Token::U64(0), Token::F64(0), Token::Str("")];
    Tokens(value)
        .peek()
        .is_ok_and(|it| defaults.contains(&it) || matches!(it, Token::Array(0) | Token::Map(0)))
}

fn is_kept(typed: Token<'_>, stored: Token<'_>) -> bool {
    match (typed, stored) {
        _ if typed == stored => true,
        (Token::Str(text), Token::Bytes(bytes)) => text.as_bytes() == bytes,
        (Token::F64(_), Token::U64(_) | Token::I64(_)) => {
            typed.whole_float().map(|it| it.to_string()) == digits(stored)
        }
        (_, Token::Str(text)) => digits(typed).is_some_and(|digits| digits == text),
        (_, Token::F32(bits)) => {
            float(typed).is_some_and(|it| is_same((it as f32).into(), f32::from_bits(bits).into()))
        }
        (_, Token::F64(bits)) => float(typed).is_some_and(|it| is_same(it, f64::from_bits(bits))),
        _ => false,
    }
}

fn digits(integer: Token<'_>) -> Option<String> {
    match integer {
        Token::U64(number) => Some(number.to_string()),
        Token::I64(number) => Some(number.to_string()),
        Token::U128(number) => Some(number.to_string()),
        Token::I128(number) => Some(number.to_string()),
        _ => None,
    }
}

fn float(number: Token<'_>) -> Option<f64> {
    match number {
        Token::F64(bits) => Some(f64::from_bits(bits)),
        _ => digits(number)?.parse().ok(),
    }
}

fn is_same(first: f64, second: f64) -> bool {
    first == second || (first.is_nan() && second.is_nan())
}
