//! Converts the keys of rows to the MessagePack of an export, and back.

use bytes::Bytes;
use raft_actor::{
    Encoding,
    internal::offline::{Token, Tokens},
};
use serde::Serialize;
use uuid::Uuid;

use crate::store::key::{Encode, Shape};

impl Shape {
    /// Takes a key from `stored`. A tuple becomes an array.
    pub(in crate::store) fn export(&self, stored: &mut &[u8], out: &mut Vec<u8>) -> Option<()> {
        match self {
            &Shape::Integer { bytes, is_signed } => {
                let number =
                    stored.split_off(..bytes)?.iter().fold(0, |it, byte| it << 8 | u128::from(*byte));
                out.extend(if is_signed {
                    pack(&(number.wrapping_sub(sign_bit(bytes)) as i128))?
                } else {
                    pack(&number)?
                });
            }
            Shape::Text => out.extend(pack(&String::take_from(stored)?)?),
            Shape::Bytes { .. } => out.extend(pack(&Bytes::from(Vec::take_from(stored)?))?),
            Shape::Uuid => out.extend(pack(&Uuid::take_from(stored)?.to_string())?),
            Shape::Bool => out.extend(pack(&bool::take_from(stored)?)?),
            Shape::Option(inner) => match (bool::take_from(stored)?, &**inner) {
                (false, _) => out.extend(pack(&())?),
                // Without the array, `Some(None)` would be null, too.
                (true, Shape::Option(_)) => {
                    rmp::encode::write_array_len(out, 1).ok()?;
                    inner.export(stored, out)?;
                }
                (true, _) => inner.export(stored, out)?,
            },
            Shape::Tuple(parts) => {
                rmp::encode::write_array_len(out, parts.len() as u32).ok()?;
                parts.iter().try_for_each(|part| part.export(stored, out))?;
            }
        }
        Some(())
    }

    /// Reverses [`Shape::export`].
    pub(in crate::store) fn import(&self, tokens: &mut Tokens<'_>, stored: &mut Vec<u8>) -> Option<()> {
        if let Shape::Option(inner) = self {
            let is_some: bool = tokens.peek().ok()? != Token::Null;
            if !is_some || matches!(**inner, Shape::Option(_)) {
                tokens.next().ok().filter(|it| matches!(it, Token::Null | Token::Array(1)))?;
            }
            is_some.append_to(stored);
            return if is_some { inner.import(tokens, stored) } else { Some(()) };
        }
        match (self, tokens.next().ok()?) {
            (&Shape::Integer { bytes, is_signed }, token) => {
                let integer = |it: i64| it.try_into().map_or(Token::I64(it), Token::U64);
                let number: u128 = match (token.whole_float().map_or(token, integer), is_signed) {
                    (Token::U64(number), false) => number.into(),
                    (Token::U128(number), false) => number,
                    (Token::U64(number), true) => shifted(number.into(), bytes)?,
                    (Token::I64(number), true) => shifted(number.into(), bytes)?,
                    (Token::U128(number), true) => shifted(number.try_into().ok()?, bytes)?,
                    (Token::I128(number), true) => shifted(number, bytes)?,
                    _ => return None,
                };
                let all = number.to_be_bytes();
                let (high, low) = all.split_at(all.len() - bytes);
                high.iter().all(|byte| *byte == 0).then(|| stored.extend(low))
            }
            (Shape::Text, Token::Str(text)) => {
                text.append_to(stored);
                Some(())
            }
            (Shape::Bytes { length }, Token::Bytes(bytes)) => {
                length.is_none_or(|it| it == bytes.len()).then(|| bytes.append_to(stored))
            }
            (Shape::Uuid, Token::Bytes(bytes)) => Uuid::from_slice(bytes).ok().map(|it| it.append_to(stored)),
            (Shape::Uuid | Shape::Bytes { length: Some(16) }, Token::Str(text)) => {
                Uuid::try_parse(text).ok().map(|it| it.append_to(stored))
            }
            (Shape::Bool, Token::Bool(value)) => {
                value.append_to(stored);
                Some(())
            }
            (Shape::Tuple(parts), Token::Array(count)) if count == parts.len() => {
                parts.iter().try_for_each(|part| part.import(tokens, stored))
            }
            _ => None,
        }
    }

    /// Describes the key for an error.
    pub(in crate::store) fn name(&self) -> String {
        match self {
            Shape::Integer { bytes, is_signed } => {
                format!("{}{}", if *is_signed { 'i' } else { 'u' }, bytes * 8)
            }
            Shape::Text => "a string".to_owned(),
            Shape::Bytes { length: None } => "`$bytes`".to_owned(),
            Shape::Bytes { length: Some(length) } => format!("`$bytes` of length {length}"),
            Shape::Uuid => "a UUID".to_owned(),
            Shape::Bool => "bool".to_owned(),
            Shape::Option(inner) => format!("{} or null", inner.name()),
            Shape::Tuple(parts) => format!("[{}]", Vec::from_iter(parts.iter().map(Shape::name)).join(", ")),
        }
    }
}

fn pack(value: &impl Serialize) -> Option<Vec<u8>> {
    Encoding::encode_row_value(value).ok()
}

fn sign_bit(bytes: usize) -> u128 {
    1 << (bytes * 8 - 1)
}

/// A stored signed number counts from the lowest one.
fn shifted(number: i128, bytes: usize) -> Option<u128> {
    sign_bit(bytes).checked_add_signed(number)
}
