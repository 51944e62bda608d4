//! Writes MessagePack as JSON. A value that JSON lacks becomes an object with one key that begins with `$`.

use core::fmt::NumBuffer;
use std::fmt::{Display, Write};

use base64::{Engine, prelude::BASE64_STANDARD};
use raft_actor::internal::offline::{Fault, Token, Tokens};
use rmp::Marker;

/// Many programs read each number as a float, and would round larger ones.
const INTEGER_MAX: u128 = (1 << 53) - 1;

/// Gets each whole float with the name of the innermost field around it, and can return other JSON for it.
type WholeFloat<'a> = &'a mut dyn FnMut(&str, f64) -> Option<String>;

/// Appends a value. With `sorts`, the entries of each map are in the order of their text.
pub(super) fn write(value: &[u8], sorts: bool, out: &mut String, whole: WholeFloat<'_>) -> Result<(), Fault> {
    Writer { tokens: Tokens(value), sorts, name: "", whole }.value(out)
}

/// Returns whether any JSON tool and an import return the same tokens, without a mark for a float.
pub(super) fn is_plain(value: &[u8]) -> bool {
    let mut tokens: Tokens<'_> = Tokens(value);
    // The longest header marks the key of a flattened map.
    while tokens.0.first().is_some_and(|marker| *marker != Marker::Str32.to_u8()) {
        match tokens.next() {
            Ok(Token::F64(bits)) if f64::from_bits(bits).fract().abs() > 0.0 => {}
            Ok(Token::F32(_) | Token::F64(_)) | Err(_) => return false,
            Ok(_) => {}
        }
    }
    tokens.0.is_empty()
}

struct Writer<'a> {
    tokens: Tokens<'a>,
    sorts: bool,
    name: &'a str,
    whole: WholeFloat<'a>,
}

impl Writer<'_> {
    fn value(&mut self, out: &mut String) -> Result<(), Fault> {
        match self.tokens.next()? {
            Token::Null => out.push_str("null"),
            Token::SomeNull(somes) => {
                put(
                    out,
                    format_args!("{}null{}", r#"{"$some":"#.repeat(somes.into()), "}".repeat(somes.into())),
                );
            }
            Token::Bool(value) => out.push_str(if value { "true" } else { "false" }),
            Token::U64(number) if u128::from(number) <= INTEGER_MAX => {
                out.push_str(number.format_into(&mut NumBuffer::new()));
            }
            Token::U64(number) => integer(out, number, number.into()),
            Token::I64(number) => integer(out, number, number.unsigned_abs().into()),
            Token::U128(number) => integer(out, number, number),
            Token::I128(number) => integer(out, number, number.unsigned_abs()),
            Token::F32(bits) => self.float(out, shortest(f32::from_bits(bits))),
            Token::F64(bits) => self.float(out, f64::from_bits(bits)),
            Token::Str(text) => string(out, text),
            Token::Bytes(bytes) => {
                put(out, format_args!(r#"{{"$bytes":"{}"}}"#, BASE64_STANDARD.encode(bytes)))
            }
            Token::Array(count) => {
                out.push('[');
                for position in 0..count {
                    out.push_str(if position == 0 { "" } else { "," });
                    self.value(out)?;
                }
                out.push(']');
            }
            Token::Map(count) => self.map(count, out)?,
        }
        Ok(())
    }

    fn float(&mut self, out: &mut String, number: f64) {
        let is_whole = number.fract() == 0.0 && number.abs() <= u64::MAX as f64;
        match is_whole.then(|| (self.whole)(self.name, number)).flatten() {
            Some(text) => put(out, text),
            None if number.is_finite() => put(out, serde_json::Value::from(number)),
            None => put(out, marked_float(number)),
        }
    }

    fn map(&mut self, count: usize, out: &mut String) -> Result<(), Fault> {
        let mut ahead = self.tokens;
        let is_object = (0..count).all(|_| {
            matches!(ahead.next(), Ok(Token::Str(key)) if !key.starts_with('$')) && ahead.value().is_ok()
        });
        out.push_str(if is_object { "{" } else { r#"{"$map":["# });
        let mut entries: Vec<String> = Vec::new();
        for position in 0..count {
            if position > 0 && !self.sorts {
                out.push(',');
            }
            let (start, outer, mut after_key) = (out.len(), self.name, self.tokens);
            self.name = if let Token::Str(name) = after_key.next()? { name } else { outer };
            if is_object {
                self.tokens = after_key;
                string(out, self.name);
                out.push(':');
                self.value(out)?;
            } else {
                for separator in ['[', ','] {
                    out.push(separator);
                    self.value(out)?;
                }
                out.push(']');
            }
            self.name = outer;
            if self.sorts {
                entries.push(out.split_off(start));
            }
        }
        entries.sort_unstable();
        out.push_str(&entries.join(","));
        out.push_str(if is_object { "}" } else { "]}" });
        Ok(())
    }
}

fn put(out: &mut String, text: impl Display) {
    write!(out, "{text}").expect("writing to a string can't fail");
}

fn string(out: &mut String, text: &str) {
    if text.bytes().any(|byte| matches!(byte, ..b' ' | b'"' | b'\\')) {
        return put(out, serde_json::Value::from(text));
    }
    out.push('"');
    out.push_str(text);
    out.push('"');
}

fn integer(out: &mut String, number: impl Display, magnitude: u128) {
    if magnitude <= INTEGER_MAX {
        put(out, number)
    } else {
        put(out, format_args!(r#"{{"$int":"{number}"}}"#))
    }
}

/// Returns 0.1 instead of 0.10000000149011612, if that rounds to the same `f32`.
fn shortest(number: f32) -> f64 {
    let short = number.to_string().parse::<f64>().ok();
    short.filter(|it| (*it as f32).to_bits() == number.to_bits()).unwrap_or(number.into())
}

pub(super) fn marked_float(number: f64) -> String {
    let sign = if number.is_sign_negative() { "-" } else { "" };
    format!(r#"{{"$float":"{sign}{}"}}"#, number.abs())
}
