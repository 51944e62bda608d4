//! Reads serde values from MessagePack.

use std::{any::type_name, iter, mem};

use rmp::Marker;
use serde::{
    Deserialize, Deserializer,
    de::{
        DeserializeSeed, EnumAccess, Error as _, MapAccess, SeqAccess, VariantAccess, Visitor,
        value::{BorrowedStrDeserializer, MapDeserializer},
    },
};

use super::{
    Error,
    stream::Stream,
    tokens::{Token, Tokens},
    too_deep,
};

/// serde_json's `RawValue` asks for a newtype with this name, but writes and expects a map.
const RAW_JSON: &str = "$serde_json::private::RawValue";

/// Limits what a wrong header can allocate if the length of the input is unknown.
const STREAM_HINT_MAX: usize = 1 << 24;

pub(super) struct Decoder<'de> {
    tokens: Tokens<'de>,
    /// If this is set, `tokens` is empty.
    pub(super) stream: Option<Box<Stream<'de>>>,
    /// Whether the type has skipped a value, accepted one of any kind, or read the key of a flattened map.
    pub(super) may_ignore: bool,
    /// The number of `Some`s around the nulls that the type has not skipped.
    pub(super) somes: u64,
    /// How many `Some`s of the next token the type has received.
    opened: u8,
    /// Presents `Some(None)` as a plain null.
    is_flat: bool,
    /// How many bytes were left at the start of the innermost value that has failed.
    pub(super) failed: Option<usize>,
    /// If this is set, an integer may be a whole float. Has the bytes that were left at the start of each.
    pub(super) whole_floats: Option<Vec<usize>>,
    /// The fields of a struct, from the one that probably comes next. A wrong guess costs only time.
    fields: &'static [&'static str],
    depth: usize,
    depth_max: usize,
}

impl<'de> Decoder<'de> {
    pub(super) fn new(bytes: &'de [u8], depth_max: usize, is_flat: bool) -> Decoder<'de> {
        let tokens: Tokens<'de> = Tokens(bytes);
        let (stream, failed) = (None, None);
        Decoder {
            tokens,
            stream,
            may_ignore: false,
            somes: 0,
            opened: 0,
            is_flat,
            failed,
            whole_floats: None,
            fields: &[],
            depth: 0,
            depth_max,
        }
    }

    pub(super) fn rest(&self) -> &'de [u8] {
        self.tokens.0
    }

    /// Returns at least the header of the next token.
    #[inline]
    fn ahead(&self) -> Tokens<'_> {
        self.stream.as_ref().map_or(self.tokens, |stream| stream.ahead())
    }

    #[inline]
    fn next(&mut self) -> Result<Token<'de>, Error> {
        match &mut self.stream {
            None => self.tokens.next(),
            Some(stream) => stream.next_borrowed(),
        }
    }

    /// Returns the next token. A null stays in the input until the type has received all its `Some`s.
    #[inline]
    fn next_or_some(&mut self) -> Result<Token<'de>, Error> {
        match self.tokens.0.first() {
            Some(&marker) if marker != Marker::FixExt1.to_u8() => self.tokens.next(),
            _ => self.next_streamed_or_some(),
        }
    }

    /// Is separate so that commands, which never stream, don't pay for it.
    #[inline(never)]
    fn next_streamed_or_some(&mut self) -> Result<Token<'de>, Error> {
        match self.ahead().next_null() {
            None => self.next(),
            Some(count) if self.open(count) => Ok(Token::SomeNull(count)),
            Some(_) => self.next().map(|_| Token::Null),
        }
    }

    /// Skips the name of the expected field. Half of all tokens are such names, which need no check of UTF-8.
    fn take_field(&mut self) -> Option<&'static str> {
        let name: &'static str = self.fields.first()?;
        if !self.tokens.take_text(name) {
            return None;
        }
        self.fields = &self.fields[1..];
        Some(name)
    }

    /// Skips a `None`, and returns whether there was one.
    fn take_none(&mut self) -> Result<bool, Error> {
        Ok(self.ahead().next_null().is_some() && matches!(self.next_or_some()?, Token::Null))
    }

    fn nested<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        self.deeper(|decoder| seed.deserialize(decoder))
    }

    fn deeper<T>(&mut self, read: impl FnOnce(&mut Decoder<'de>) -> Result<T, Error>) -> Result<T, Error> {
        if self.depth == self.depth_max {
            return Err(too_deep(self.depth_max));
        }
        self.depth += 1;
        let left: usize = self.tokens.0.len();
        let value: Result<T, Error> = read(self);
        self.depth -= 1;
        if value.is_err() {
            self.failed.get_or_insert(left);
        }
        value
    }

    /// Passes the next value to the visitor. Nested values recurse here, so this frame is small.
    fn visit<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, Error> {
        let (token, left): (Token<'de>, usize) = match self.next_or_some()? {
            token @ (Token::Array(left) | Token::Map(left)) => (token, left),
            Token::SomeNull(_) => return visitor.visit_some(self),
            token => return visit_leaf(token, visitor),
        };
        let mut items: Items<'_, 'de> = Items { decoder: self, left };
        let value: V::Value = match token {
            Token::Map(_) => visitor.visit_map(&mut items),
            _ => visitor.visit_seq(&mut items),
        }?;
        items.finish().map(|()| value)
    }

    /// Like [`Decoder::visit`], for a visitor that copies a string, so a stream need not keep it.
    fn visit_owned<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, Error> {
        if let Some(stream) = &mut self.stream {
            match stream.next_transient()? {
                Some(Token::Str(text)) => return visitor.visit_str(text),
                Some(Token::Bytes(bytes)) => return visitor.visit_bytes(bytes),
                _ => {}
            }
        }
        self.visit(visitor)
    }

    fn visit_integer<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, Error> {
        if let Some(floats) = &mut self.whole_floats
            && let Some(integer) = self.tokens.peek()?.whole_float()
        {
            floats.push(self.tokens.0.len());
            return self.tokens.next().and_then(|_| visitor.visit_i64(integer));
        }
        self.visit(visitor)
    }

    /// Returns whether the null that comes next has another `Some` around it.
    fn open(&mut self, count: u8) -> bool {
        if self.opened == 0 {
            self.somes += u64::from(count);
        }
        let opens: bool = !self.is_flat && self.opened < count;
        self.opened = if opens { self.opened + 1 } else { 0 };
        opens
    }
}

fn visit_leaf<'de, V: Visitor<'de>>(token: Token<'de>, visitor: V) -> Result<V::Value, Error> {
    match token {
        Token::Bool(value) => visitor.visit_bool(value),
        Token::U64(value) => visitor.visit_u64(value),
        Token::I64(value) => visitor.visit_i64(value),
        Token::U128(value) => visitor.visit_u128(value),
        Token::I128(value) => visitor.visit_i128(value),
        Token::F32(bits) => visitor.visit_f32(f32::from_bits(bits)),
        Token::F64(bits) => visitor.visit_f64(f64::from_bits(bits)),
        Token::Str(value) => visitor.visit_borrowed_str(value),
        Token::Bytes(value) => visitor.visit_borrowed_bytes(value),
        _ => visitor.visit_unit(),
    }
}

macro_rules! typed {
    ($visit:ident: $($method:ident($($argument:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $(_: $argument,)* visitor: V) -> Result<V::Value, Error> {
            self.$visit(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Decoder<'de> {
    type Error = Error;

    typed! { visit_integer:
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64() deserialize_u128()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64() deserialize_i128()
    }

    typed! { visit:
        deserialize_bool() deserialize_char() deserialize_f32() deserialize_f64()
        deserialize_str() deserialize_bytes()
        deserialize_unit() deserialize_unit_struct(&'static str) deserialize_map()
        deserialize_seq() deserialize_tuple(usize) deserialize_tuple_struct(&'static str, usize)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.struct_variant(fields, visitor)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.take_field() {
            Some(name) => visitor.visit_borrowed_str(name),
            None => self.visit(visitor),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.visit_owned(visitor)
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.visit_owned(visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.may_ignore = true;
        if self.stream.is_some() && type_name::<V::Value>() == type_name::<serde_json::Value>() {
            return self.visit_owned(visitor);
        }
        self.visit(visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let somes: u64 = self.somes;
        let value: V::Value = (&mut *self).deserialize_any(visitor)?;
        self.somes = somes;
        Ok(value)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.take_none()? { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        if name == RAW_JSON { self.visit(visitor) } else { visitor.visit_newtype_struct(self) }
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.next()? {
            Token::Str(variant) => visitor.visit_enum(UnitVariant(variant)),
            Token::Map(1) => self.deeper(|decoder| visitor.visit_enum(decoder)),
            _ => Err(Error::custom(format_args!("expected a variant of the enum {name}"))),
        }
    }
}

impl<'de> EnumAccess<'de> for &mut Decoder<'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((seed.deserialize(&mut *self)?, self))
    }
}

impl<'de> VariantAccess<'de> for &mut Decoder<'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        <()>::deserialize(self)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.visit(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let outer: &'static [&'static str] = mem::replace(&mut self.fields, fields);
        let value: Result<V::Value, Error> = self.visit(visitor);
        self.fields = outer;
        value
    }
}

/// A variant without fields. A newer build may have given it some.
struct UnitVariant<'de>(&'de str);

impl<'de> EnumAccess<'de> for UnitVariant<'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((seed.deserialize(BorrowedStrDeserializer::new(self.0))?, self))
    }
}

impl<'de> VariantAccess<'de> for UnitVariant<'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, _: S) -> Result<S::Value, Error> {
        Err(Error::custom(format_args!("the variant {} lacks its value", self.0)))
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, _: V) -> Result<V::Value, Error> {
        Err(Error::custom(format_args!("the variant {} lacks its values", self.0)))
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_map(MapDeserializer::new(iter::empty::<((), ())>()))
    }
}

/// The rest of an array or a map.
struct Items<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    left: usize,
}

impl Items<'_, '_> {
    fn finish(&self) -> Result<(), Error> {
        match self.left {
            0 => Ok(()),
            left => Err(Error::custom(format_args!("a tuple has {left} more fields than in this build"))),
        }
    }
}

impl<'de> SeqAccess<'de> for Items<'_, 'de> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(None) };
        self.left = left;
        self.decoder.nested(seed).map(Some)
    }

    /// The header may be wrong, so the hint does not exceed the bytes that are left.
    fn size_hint(&self) -> Option<usize> {
        Some(self.left.min(if self.decoder.stream.is_some() {
            STREAM_HINT_MAX
        } else {
            self.decoder.rest().len()
        }))
    }
}

impl<'de> MapAccess<'de> for Items<'_, 'de> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        self.decoder.may_ignore |= self.decoder.ahead().next_is_flattened_key();
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        self.decoder.nested(seed)
    }

    fn size_hint(&self) -> Option<usize> {
        SeqAccess::size_hint(self)
    }
}
