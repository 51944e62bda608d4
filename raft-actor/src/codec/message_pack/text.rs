//! Shows a command to an operator, without knowing its type.

use std::fmt::{self, Write};

use super::{
    MARK,
    items::take_value,
    tokens::{Token, Tokens},
};

const TEXT_BYTES_MAX: usize = 4096;

/// Returns a command in a notation like JSON, with escaped control characters. Long text ends with `...`.
/// Returns `None` unless `bytes` are exactly one command in MessagePack.
///
/// This function is public only for `raft-storage`.
pub fn command_text(bytes: &[u8]) -> Option<String> {
    let tokens = Tokens(bytes.strip_suffix(&MARK)?);
    let mut rest = tokens;
    // This also limits the depth for `write_value`.
    take_value(&mut rest, 0).ok()?;
    let can_have_fields = matches!(tokens.peek().ok()?, Token::Array(1..) | Token::Map(1..));
    let is_complete = rest.0.is_empty() || (can_have_fields && are_field_names(rest));
    is_complete.then(|| value_text(tokens, TEXT_BYTES_MAX))
}

/// Returns the next value. Each level of nesting takes at least one of the `bytes_max`.
pub(super) fn value_text(mut tokens: Tokens<'_>, bytes_max: usize) -> String {
    let mut text = Bounded(String::new(), bytes_max);
    match write_value(&mut tokens, &mut text) {
        Ok(()) => text.0,
        Err(fmt::Error) => text.0 + "...",
    }
}

/// Returns whether `tokens` are the list of empty fields that can follow a command.
fn are_field_names(mut tokens: Tokens<'_>) -> bool {
    let Ok(Token::Array(count @ 1..)) = tokens.next() else { return false };
    (0..count).all(|_| matches!(tokens.next(), Ok(Token::Str(_)))) && tokens.0.is_empty()
}

fn write_value(tokens: &mut Tokens<'_>, out: &mut Bounded) -> fmt::Result {
    match tokens.next().map_err(|_| fmt::Error)? {
        Token::Null => out.write_str("null"),
        Token::SomeNull(somes) => {
            write!(out, "{}null{}", "Some(".repeat(somes.into()), ")".repeat(somes.into()))
        }
        Token::Bool(value) => write!(out, "{value}"),
        Token::U64(number) => write!(out, "{number}"),
        Token::I64(number) => write!(out, "{number}"),
        Token::U128(number) => write!(out, "{number}"),
        Token::I128(number) => write!(out, "{number}"),
        Token::F32(bits) => write!(out, "{:?}", f32::from_bits(bits)),
        Token::F64(bits) => write!(out, "{:?}", f64::from_bits(bits)),
        Token::Str(text) => write!(out, "{text:?}"),
        Token::Bytes(bytes) => {
            out.write_str("0x")?;
            bytes.iter().try_for_each(|byte| write!(out, "{byte:02x}"))
        }
        Token::Array(count) => write_items(count, ['[', ']'], out, |out| write_value(tokens, out)),
        Token::Map(count) => write_items(count, ['{', '}'], out, |out| {
            write_value(tokens, out)?;
            out.write_str(": ")?;
            write_value(tokens, out)
        }),
    }
}

fn write_items(
    count: usize,
    [open, close]: [char; 2],
    out: &mut Bounded,
    mut write_item: impl FnMut(&mut Bounded) -> fmt::Result,
) -> fmt::Result {
    out.write_char(open)?;
    for position in 0..count {
        out.write_str(if position == 0 { "" } else { ", " })?;
        write_item(out)?;
    }
    out.write_char(close)
}

/// Fails once it has this many bytes.
struct Bounded(String, usize);

impl Write for Bounded {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let fitting = text.floor_char_boundary(self.1 - self.0.len());
        self.0.push_str(&text[..fitting]);
        if fitting == text.len() { Ok(()) } else { Err(fmt::Error) }
    }
}
