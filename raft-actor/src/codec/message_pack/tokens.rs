//! Splits MessagePack into its values and the headers of its arrays and maps.

#![allow(missing_docs, reason = "the module is no part of the stable API")]

use rmp::Marker;
use serde::de::Error as _;

use super::Error;

/// The extension type for a null inside `Some`. Its one byte counts the `Some`s.
pub const SOME_NULL: i8 = 1;
/// The extension types for integers that need more than 64 bits.
pub const U128: i8 = 2;
pub const I128: i8 = 3;

/// serde_json may have rounded a larger float.
const EXACT_MAX: f64 = 1e14;

/// Floats are their bits, so that tokens can be compared and hashed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Token<'a> {
    Null,
    SomeNull(u8),
    Bool(bool),
    U64(u64),
    I64(i64),
    U128(u128),
    I128(i128),
    F32(u32),
    F64(u64),
    Str(&'a str),
    Bytes(&'a [u8]),
    Array(usize),
    Map(usize),
}

impl Token<'_> {
    /// Returns the integer that a float such as `2.0` stands for.
    pub fn whole_float(self) -> Option<i64> {
        let Token::F64(bits) = self else { return None };
        let number = f64::from_bits(bits);
        (number.fract() == 0.0 && number.abs() < EXACT_MAX).then_some(number as i64)
    }
}

/// The bytes that are left.
#[derive(Clone, Copy)]
pub struct Tokens<'a>(pub &'a [u8]);

impl<'a> Tokens<'a> {
    /// Returns whether a null, or an empty string or collection comes next. Inside `Some`, an empty value has
    /// a longer header, and counts as data.
    pub(super) fn next_has_no_data(self) -> bool {
        let marker: Option<Marker> = self.0.first().copied().map(Marker::from_u8);
        matches!(marker, Some(Marker::Null | Marker::FixStr(0) | Marker::FixArray(0) | Marker::FixMap(0)))
            || self.0.starts_with(&[Marker::Bin8.to_u8(), 0])
    }

    /// Returns whether the `Default` of a standard type comes next.
    pub(super) fn next_is_empty(self) -> bool {
        let is_zero =
            |token| matches!(token, Token::Bool(false) | Token::U64(0) | Token::F32(0) | Token::F64(0));
        self.next_has_no_data() || self.peek().is_ok_and(is_zero)
    }

    /// Returns whether the next string is the key of a flattened map, rather than the name of a field.
    pub(super) fn next_is_flattened_key(self) -> bool {
        self.0.starts_with(&[Marker::Str32.to_u8()])
    }

    /// If a null comes next, returns the number of `Some`s around it.
    #[inline]
    pub(super) fn next_null(self) -> Option<u8> {
        match *self.0 {
            [marker, ..] if marker == Marker::Null.to_u8() => Some(0),
            [marker, kind, count, ..] if marker == Marker::FixExt1.to_u8() && kind == SOME_NULL as u8 => {
                Some(count)
            }
            _ => None,
        }
    }

    /// If a string or binary data comes next, returns its length.
    pub(super) fn next_length(mut self) -> Option<usize> {
        match Marker::from_u8(*self.0.split_off_first()?) {
            Marker::FixStr(length) => Some(length.into()),
            Marker::Str8 | Marker::Bin8 => self.length::<1>().ok(),
            Marker::Str16 | Marker::Bin16 => self.length::<2>().ok(),
            Marker::Str32 | Marker::Bin32 => self.length::<4>().ok(),
            _ => None,
        }
    }

    /// Skips this short text if it comes next, and returns whether it did.
    #[inline]
    pub(super) fn take_text(&mut self, text: &str) -> bool {
        let rest: Option<&[u8]> = match self.0.split_first() {
            Some((marker, rest))
                if text.len() < 32 && *marker == Marker::FixStr(text.len() as u8).to_u8() =>
            {
                rest.strip_prefix(text.as_bytes())
            }
            _ => None,
        };
        rest.map(|rest| self.0 = rest).is_some()
    }

    pub fn peek(mut self) -> Result<Token<'a>, Error> {
        self.next()
    }

    #[allow(clippy::should_implement_trait, reason = "the end of the bytes is an error")]
    pub fn next(&mut self) -> Result<Token<'a>, Error> {
        Ok(match Marker::from_u8(self.array::<1>()?[0]) {
            Marker::Null => Token::Null,
            Marker::True => Token::Bool(true),
            Marker::False => Token::Bool(false),
            Marker::FixPos(number) => Token::U64(number.into()),
            Marker::U8 => Token::U64(u8::from_be_bytes(self.array()?).into()),
            Marker::U16 => Token::U64(u16::from_be_bytes(self.array()?).into()),
            Marker::U32 => Token::U64(u32::from_be_bytes(self.array()?).into()),
            Marker::U64 => Token::U64(u64::from_be_bytes(self.array()?)),
            Marker::FixNeg(number) => Token::I64(number.into()),
            Marker::I8 => Token::I64(i8::from_be_bytes(self.array()?).into()),
            Marker::I16 => Token::I64(i16::from_be_bytes(self.array()?).into()),
            Marker::I32 => Token::I64(i32::from_be_bytes(self.array()?).into()),
            Marker::I64 => Token::I64(i64::from_be_bytes(self.array()?)),
            Marker::F32 => Token::F32(u32::from_be_bytes(self.array()?)),
            Marker::F64 => Token::F64(u64::from_be_bytes(self.array()?)),
            Marker::FixStr(length) => text(self.take(length.into())?)?,
            Marker::Str8 => text(self.sized::<1>()?)?,
            Marker::Str16 => text(self.sized::<2>()?)?,
            Marker::Str32 => text(self.sized::<4>()?)?,
            Marker::Bin8 => Token::Bytes(self.sized::<1>()?),
            Marker::Bin16 => Token::Bytes(self.sized::<2>()?),
            Marker::Bin32 => Token::Bytes(self.sized::<4>()?),
            Marker::FixArray(length) => Token::Array(length.into()),
            Marker::Array16 => Token::Array(self.length::<2>()?),
            Marker::Array32 => Token::Array(self.length::<4>()?),
            Marker::FixMap(length) => Token::Map(length.into()),
            Marker::Map16 => Token::Map(self.length::<2>()?),
            Marker::Map32 => Token::Map(self.length::<4>()?),
            marker => self.extension(marker)?,
        })
    }

    /// Returns the bytes of the next value.
    pub fn value(&mut self) -> Result<&'a [u8], Error> {
        let (all, mut left) = (self.0, 1_u64);
        while left > 0 {
            // Most tokens are the names of fields, and this check is much faster than that for UTF-8.
            if let Some((marker, rest)) = self.0.split_first()
                && let Marker::FixStr(length) = Marker::from_u8(*marker)
                && let Some((name, rest)) = rest.split_at_checked(length.into())
                && name.is_ascii()
            {
                (self.0, left) = (rest, left - 1);
                continue;
            }
            left = match self.next()? {
                Token::Array(count) => left.saturating_add(count as u64),
                Token::Map(count) => left.saturating_add(2 * count as u64),
                _ => left,
            } - 1;
        }
        Ok(&all[..all.len() - self.0.len()])
    }

    fn extension(&mut self, marker: Marker) -> Result<Token<'a>, Error> {
        Ok(match (marker, i8::from_be_bytes(self.array()?)) {
            (Marker::FixExt1, SOME_NULL) => Token::SomeNull(self.array::<1>()?[0]),
            (Marker::FixExt16, U128) => Token::U128(u128::from_be_bytes(self.array()?)),
            (Marker::FixExt16, I128) => Token::I128(i128::from_be_bytes(self.array()?)),
            _ => return Err(Error::custom("the value contains an unknown extension of MessagePack")),
        })
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], Error> {
        self.0.split_off(..length).ok_or_else(|| Error::custom("the value ends too early"))
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let mut array: [u8; N] = [0; N];
        array.copy_from_slice(self.take(N)?);
        Ok(array)
    }

    fn length<const N: usize>(&mut self) -> Result<usize, Error> {
        Ok(self.take(N)?.iter().fold(0, |length, byte| length << 8 | usize::from(*byte)))
    }

    fn sized<const N: usize>(&mut self) -> Result<&'a [u8], Error> {
        let length: usize = self.length::<N>()?;
        self.take(length)
    }
}

fn text(bytes: &[u8]) -> Result<Token<'_>, Error> {
    str::from_utf8(bytes).map(Token::Str).map_err(Error::custom)
}
