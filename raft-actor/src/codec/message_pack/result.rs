//! Hashes an output or a row for a receipt. Logs contain the hash, so another rule needs another version.
//!
//! Two builds with the same rules must get the same hash. So these don't count: the order of items, because a
//! hash map can fill a list; empty fields, because a release can add one; and the content of an `Err`.

use super::{
    DEPTH_MAX,
    tokens::{Token, Tokens},
};
use crate::codec::digest::{hash_of_bytes, mix};

/// Returns `None` unless the bytes begin with a value.
pub(crate) fn result_hash(bytes: &[u8]) -> Option<u64> {
    take_value(&mut Tokens(bytes), 0)
}

fn take_value(tokens: &mut Tokens<'_>, depth: usize) -> Option<u64> {
    let float = |value: f64| mix(1, if value.is_nan() { u64::MAX } else { value.to_bits() });
    Some(match tokens.next().ok().filter(|_| depth <= DEPTH_MAX)? {
        Token::F32(bits) => float(f32::from_bits(bits).into()),
        Token::F64(bits) => float(f64::from_bits(bits)),
        Token::Null => mix(2, 0),
        Token::SomeNull(count) => mix(2, count.into()),
        Token::Bool(value) => mix(3, value.into()),
        Token::U64(value) => mix(4, value),
        Token::I64(value) => mix(5, value as u64),
        Token::U128(value) => hash_of_bytes(6, &value.to_be_bytes()),
        Token::I128(value) => hash_of_bytes(7, &value.to_be_bytes()),
        Token::Str(text) => hash_of_bytes(8, text.as_bytes()),
        Token::Bytes(bytes) => hash_of_bytes(9, bytes),
        Token::Array(count) => {
            mix(10, (0..count).try_fold(0, |sum, _| Some(take_value(tokens, depth + 1)?.wrapping_add(sum)))?)
        }
        Token::Map(count) => {
            let add = |sum: u64, _| Some(take_pair(tokens, depth + 1, count == 1)?.wrapping_add(sum));
            mix(11, (0..count).try_fold(0, add)?)
        }
    })
}

/// A variant with data is a map with one pair. Only its capital letter tells it from a struct with one field.
fn take_pair(tokens: &mut Tokens<'_>, depth: usize, is_alone: bool) -> Option<u64> {
    let variant: Option<&str> = match is_alone.then(|| tokens.peek()) {
        Some(Ok(Token::Str(name))) if name.starts_with(char::is_uppercase) => Some(name),
        _ => None,
    };
    let key: u64 = take_value(tokens, depth)?;
    let (is_empty, value) = (tokens.next_is_empty(), take_value(tokens, depth)?);
    Some(match variant {
        Some("Err") => key,
        None if is_empty => 0,
        _ => mix(key, value),
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::{Value, json};

    use super::{super::encode, *};

    fn of(value: Value) -> u64 {
        result_hash(&encode(&value).unwrap()).unwrap()
    }

    #[test]
    fn only_another_result_has_another_hash() {
        for [old, new] in [
            [json!({"a": null}), json!({"a": null, "note": null, "tags": [], "count": 0})],
            [json!({"Ok": [1, 2]}), json!({"Ok": [2, 1]})],
            [json!({"result": {"Err": "too poor"}}), json!({"result": {"Err": "no funds"}})],
        ] {
            assert_eq!(of(old), of(new));
        }
        let nan = |value: f64| result_hash(&encode(&value).unwrap());
        assert_eq!(nan(f64::NAN), nan(-f64::NAN));
        let others = json!([
            {"Ok": null}, {"Err": null}, {"Denied": []}, {"Ok": 1}, {"Ok": -1}, {"Ok": "1"}, {"Ok": [1]},
            {"Ok": [1, 1]}, {"a": 1, "b": 2}, {"a": 2, "b": 1}, {"a": 1}, {}, [], null, 0, 0.5, false
        ]);
        let others = others.as_array().unwrap();
        assert_eq!(BTreeSet::from_iter(others.iter().cloned().map(of)).len(), others.len());
    }
}
