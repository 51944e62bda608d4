//! Converts between the JSON of an export and the values of SQLite.

use std::error::Error;

use base64::{Engine, prelude::BASE64_STANDARD};
use rusqlite::types::{Value as Sql, ValueRef};
use serde_json::{Value, json};

/// Many programs read each number of JSON as a float, and would round a larger one.
const EXACT_MAX: u64 = (1 << 53) - 1;

/// No form of an integer beyond `i64` is safe, so the operator chooses.
#[derive(Clone, Copy)]
pub(super) enum LargeIntegers {
    Refused,
    Text,
    Real,
}

pub(super) fn to_sql(json: &str, large: LargeIntegers) -> Result<Sql, Box<dyn Error>> {
    Ok(match json.as_bytes() {
        b"null" => Sql::Null,
        b"true" => Sql::Integer(1),
        b"false" => Sql::Integer(0),
        [b'"', ..] => Sql::Text(serde_json::from_str(json)?),
        [b'{' | b'[', ..] if !json.contains("\"$") => Sql::Text(json.to_owned()),
        [b'{' | b'[', ..] => {
            let mut value: Value = serde_json::from_str(json)?;
            match marked(&value, large)? {
                Some(plain) => plain,
                None => unmark(&mut value, large).map(|()| Sql::Text(value.to_string()))?,
            }
        }
        _ if json.contains(['.', 'e', 'E']) => Sql::Real(json.parse()?),
        _ => integer(json, large)?,
    })
}

fn integer(digits: &str, large: LargeIntegers) -> Result<Sql, Box<dyn Error>> {
    match (digits.parse(), large) {
        (Ok(number), _) => Ok(Sql::Integer(number)),
        (_, LargeIntegers::Text) => Ok(Sql::Text(digits.to_owned())),
        (_, LargeIntegers::Real) => Ok(Sql::Real(digits.parse()?)),
        (_, LargeIntegers::Refused) => Err(format!(
            "{digits:.60} is too large for SQLite; add `--large-integers text`, which sorts wrongly, or \
             `--large-integers real`, which rounds"
        )
        .into()),
    }
}

/// Reads an object that stands for one value, such as `{"$int":"9"}`.
fn marked(value: &Value, large: LargeIntegers) -> Result<Option<Sql>, Box<dyn Error>> {
    let Some((mark, inner)) = value.as_object().filter(|it| it.len() == 1).and_then(|it| it.iter().next())
    else {
        return Ok(None);
    };
    Ok(Some(match (mark.as_str(), inner) {
        ("$some", _) => Sql::Null,
        ("$int", Value::String(digits)) => integer(digits, large)?,
        ("$float", Value::String(text)) => Sql::Real(text.parse()?),
        ("$bytes", Value::String(text)) => Sql::Blob(BASE64_STANDARD.decode(text)?),
        _ => return Ok(None),
    }))
}

/// Makes the numbers inside a value readable for SQLite's JSON functions. Bytes and infinity keep their
/// marks.
fn unmark(value: &mut Value, large: LargeIntegers) -> Result<(), Box<dyn Error>> {
    match (marked(value, large)?, value) {
        (Some(Sql::Null), value) => *value = Value::Null,
        (Some(Sql::Integer(number)), value) => *value = number.into(),
        (Some(Sql::Real(number)), value) if !number.is_infinite() => *value = number.into(),
        (Some(Sql::Text(digits)), value) => *value = digits.into(),
        (None, Value::Array(items)) => items.iter_mut().try_for_each(|it| unmark(it, large))?,
        (None, Value::Object(fields)) => fields.values_mut().try_for_each(|it| unmark(it, large))?,
        _ => {}
    }
    Ok(())
}

/// Returns a result in the form of an export.
pub(super) fn to_json(value: ValueRef<'_>) -> Value {
    match value {
        ValueRef::Null => Value::Null,
        ValueRef::Integer(number) if number.unsigned_abs() > EXACT_MAX => {
            json!({ "$int": number.to_string() })
        }
        ValueRef::Integer(number) => number.into(),
        ValueRef::Real(number) if number.is_infinite() => json!({ "$float": number.to_string() }),
        ValueRef::Real(number) => number.into(),
        ValueRef::Text(text) => String::from_utf8_lossy(text).into(),
        ValueRef::Blob(bytes) => json!({ "$bytes": BASE64_STANDARD.encode(bytes) }),
    }
}
