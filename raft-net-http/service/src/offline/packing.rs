//! Reads JSON as MessagePack. This reverses [`json`](super::json).

use std::{fmt, iter};

use base64::{Engine, prelude::BASE64_STANDARD};
use raft_actor::internal::offline::{SOME_NULL, Token, Tokens};
use rmp::{Marker, encode};
use serde::{
    Deserialize, Deserializer, Serialize,
    de::{DeserializeSeed, Error, MapAccess, SeqAccess, Visitor},
};

/// The key under which serde_json passes a number if the program has its feature `arbitrary_precision`.
const LONG_NUMBER: &str = "$serde_json::private::Number";

/// A state has at most 400 levels, and a `$map` needs three for one. serde_json would stop at 128.
const DEPTH_MAX: usize = 1500;

/// Encodes a value of our own.
pub(super) fn pack(value: &impl Serialize) -> Vec<u8> {
    raft_actor::Encoding::encode_row_value(value).expect("our own types can be encoded")
}

/// Encodes a map with the fields that have a value. The values are MessagePack.
pub(super) fn object(fields: &[(&str, Option<&[u8]>)]) -> Vec<u8> {
    let fields: Vec<Vec<u8>> =
        fields.iter().filter_map(|(name, value)| Some([&pack(name), (*value)?].concat())).collect();
    collection(Marker::Map32, &fields)
}

/// Encodes an array of these values, or a map of these entries.
pub(super) fn collection(marker: Marker, items: &[Vec<u8>]) -> Vec<u8> {
    let mut header: Vec<u8> = Vec::new();
    set_count(items.len() as u32, begin(marker, &mut header), &mut header);
    [header, items.concat()].concat()
}

/// A JSON value as MessagePack.
pub(super) struct Packed(pub(super) Vec<u8>);

impl Packed {
    pub(super) fn parse(text: &str) -> serde_json::Result<Packed> {
        let mut from = serde_json::Deserializer::from_str(text);
        // `Append` has a limit of its own.
        from.disable_recursion_limit();
        Packed::deserialize(&mut from).and_then(|packed| from.end().map(|()| packed))
    }
}

impl<'de> Deserialize<'de> for Packed {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Packed, D::Error> {
        let mut bytes = Vec::with_capacity(256);
        Append(&mut bytes, 0).deserialize(from).map(|()| Packed(bytes))
    }
}

/// Appends the header of an array or a map. [`set_count`] completes it.
pub(super) fn begin(marker: Marker, out: &mut Vec<u8>) -> usize {
    out.extend([marker.to_u8(), 0, 0, 0, 0]);
    out.len()
}

pub(super) fn set_count(count: u32, after_header: usize, out: &mut [u8]) {
    out[after_header - 4..after_header].copy_from_slice(&count.to_be_bytes());
}

/// The output, and the depth of the next value.
struct Append<'a>(&'a mut Vec<u8>, usize);

impl<'de> DeserializeSeed<'de> for Append<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        if self.1 > DEPTH_MAX {
            return Err(Error::custom(format_args!("it is nested more than {DEPTH_MAX} levels deep")));
        }
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Append<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        encode::write_nil(self.0).map_err(E::custom)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<(), E> {
        encode::write_bool(self.0, value).map_err(E::custom)
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<(), E> {
        encode::write_uint(self.0, value).map(drop).map_err(E::custom)
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<(), E> {
        encode::write_sint(self.0, value).map(drop).map_err(E::custom)
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<(), E> {
        encode::write_f64(self.0, value).map_err(E::custom)
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<(), E> {
        encode::write_str(self.0, value).map_err(E::custom)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        let (start, mut count) = (begin(Marker::Array32, self.0), 0);
        while items.next_element_seed(Append(self.0, self.1 + 1))?.is_some() {
            count += 1;
        }
        set_count(count, start, self.0);
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        let (before, start, mut count) = (self.0.len(), begin(Marker::Map32, self.0), 0);
        while entries.next_key_seed(Append(self.0, self.1 + 1))?.is_some() {
            entries.next_value_seed(Append(self.0, self.1 + 1))?;
            count += 1;
        }
        set_count(count, start, self.0);
        let mut entry = Tokens(&self.0[start..]);
        if let (1, Ok(Token::Str(tag))) = (count, entry.next())
            && let Some(value) = untagged(tag, entry)
        {
            let value = value.ok_or_else(|| Error::custom(format_args!("`{tag}` has an invalid value")))?;
            self.0.truncate(before);
            self.0.extend(value);
        }
        Ok(())
    }
}

/// Returns `None` unless `tag` is one of ours, and `Some(None)` if the value does not suit it.
fn untagged(tag: &str, mut value: Tokens<'_>) -> Option<Option<Vec<u8>>> {
    let some_null = |count: u8| vec![Marker::FixExt1.to_u8(), SOME_NULL as u8, count];
    let integer = |text: &str| {
        text.parse::<u128>().map(|it| pack(&it)).or_else(|_| text.parse::<i128>().map(|it| pack(&it))).ok()
    };
    let float = |text: &str| text.parse::<f64>().ok().map(|it| pack(&it));
    Some(match (tag, value.next().ok()?) {
        ("$some", Token::Null) => Some(some_null(1)),
        ("$some", Token::SomeNull(count)) => count.checked_add(1).map(some_null),
        ("$int", Token::Str(text)) => integer(text),
        ("$float", Token::Str(text)) => float(text),
        (LONG_NUMBER, Token::Str(text)) => integer(text).filter(|_| text != "-0").or_else(|| float(text)),
        ("$bytes", Token::Str(text)) => BASE64_STANDARD.decode(text).ok().and_then(|bytes| {
            let mut out = Vec::new();
            encode::write_bin(&mut out, &bytes).ok().map(|()| out)
        }),
        ("$map", Token::Array(count)) => pairs(count, value),
        ("$some" | "$int" | "$float" | "$bytes" | "$map", _) => None,
        _ => return None,
    })
}

fn pairs(count: usize, mut tokens: Tokens<'_>) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    set_count(count.try_into().ok()?, begin(Marker::Map32, &mut out), &mut out);
    for () in iter::repeat_n((), count) {
        tokens.next().ok().filter(|it| *it == Token::Array(2))?;
        out.extend(tokens.value().ok()?);
        out.extend(tokens.value().ok()?);
    }
    Some(out)
}
