//! How etcd's JSON represents values: bytes as base64, 64-bit integers as strings, and enums as names or
//! numbers. `null` means the default value.
//!
//! The API and the log share their request types. So these deserializers read etcd's encoding from JSON, and
//! the plain binary encoding from the log.

use std::fmt;

use base64::{
    Engine, alphabet,
    display::Base64Display,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig, general_purpose::STANDARD},
};
use bytes::Bytes;
use serde::{
    Deserialize, Deserializer, Serializer,
    de::{self, IntoDeserializer},
};
use serde_json::Value;

const ANY_PADDING: GeneralPurposeConfig =
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);
const LENIENT: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, ANY_PADDING);
const URL_SAFE: GeneralPurpose = GeneralPurpose::new(&alphabet::URL_SAFE, ANY_PADDING);

/// A float with a larger magnitude may be a rounded integer.
const EXACT_MAX: f64 = ((1u64 << 53) - 1) as f64;

/// Reads standard or URL-safe base64, with or without padding. Ignores line breaks, as etcd does.
pub fn bytes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    struct Visitor;

    impl de::Visitor<'_> for Visitor {
        type Value = Bytes;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a base64 string")
        }

        fn visit_str<E: de::Error>(self, text: &str) -> Result<Bytes, E> {
            let decoded = STANDARD.decode(text).or_else(|_| {
                let engine = if text.contains(['-', '_']) { &URL_SAFE } else { &LENIENT };
                engine.decode(text.replace(['\r', '\n'], ""))
            });
            decoded.map(Bytes::from).map_err(|error| E::custom(format_args!("illegal base64: {error}")))
        }

        fn visit_unit<E>(self) -> Result<Bytes, E> {
            Ok(Bytes::new())
        }
    }

    if deserializer.is_human_readable() {
        deserializer.deserialize_any(Visitor)
    } else {
        Bytes::deserialize(deserializer)
    }
}

/// Reads a 64-bit integer from a string or a number, which can have the form `1.0` or `1e3`.
pub fn number<'de, D: Deserializer<'de>>(deserializer: D) -> Result<i64, D::Error> {
    if !deserializer.is_human_readable() {
        return i64::deserialize(deserializer);
    }
    let number = match Value::deserialize(deserializer)? {
        Value::Null => Some(0),
        Value::String(text) => text.parse().ok(),
        other => other.as_i64().or_else(|| {
            other.as_f64().filter(|it| it.fract() == 0.0 && it.abs() <= EXACT_MAX).map(|it| it as i64)
        }),
    };
    number.ok_or_else(|| de::Error::custom("expected a 64-bit integer, as a string or a number"))
}

/// Reads a value, or the default from `null`.
pub fn nullable<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + Default,
{
    if deserializer.is_human_readable() {
        Ok(Option::deserialize(deserializer)?.unwrap_or_default())
    } else {
        T::deserialize(deserializer)
    }
}

/// Reads an enum from the name of a variant, or from its position.
pub fn named<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + Default,
{
    if !deserializer.is_human_readable() {
        return T::deserialize(deserializer);
    }
    match Value::deserialize(deserializer)? {
        Value::String(name) => T::deserialize(name.into_deserializer()),
        other => {
            let position: u32 = nullable(other).map_err(de::Error::custom)?;
            // Like etcd, this accepts numbers without a meaning.
            T::deserialize(position.into_deserializer()).or_else(|_: D::Error| Ok(T::default()))
        }
    }
}

/// Writes bytes as base64.
pub fn write_bytes<S: Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&Base64Display::new(bytes, &STANDARD))
}

/// Writes a 64-bit integer as a string.
pub fn write_number<S: Serializer>(number: &impl fmt::Display, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(number)
}

/// Returns whether a field has its default value. Answers omit such fields.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
