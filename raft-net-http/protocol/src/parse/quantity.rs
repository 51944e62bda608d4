//! Integers, sizes and durations. The arithmetic is exact, so no value is ever rounded.
//!
//! `humantime` is no substitute: it reads `1 5s` as 15 seconds, and `5M` as five months.

use std::time::Duration;

use super::{ParseError, trim};

/// The names of each unit in lower case, and its multiple of the smallest unit.
type Units = &'static [(&'static [&'static str], u128)];

const SIZES: Units = &[
    (&["b", "byte", "bytes"], 1),
    (&["kb"], 1_000),
    (&["mb"], 1_000_000),
    (&["gb"], 1_000_000_000),
    (&["tb"], 1_000_000_000_000),
    (&["kib", "ki"], 1 << 10),
    (&["mib", "mi"], 1 << 20),
    (&["gib", "gi"], 1 << 30),
    (&["tib", "ti"], 1 << 40),
];

const SECOND: u128 = 1_000_000_000;

const TIMES: Units = &[
    (&["ns"], 1),
    (&["us", "µs", "μs"], 1_000),
    (&["ms", "msec", "millis", "millisecond", "milliseconds"], 1_000_000),
    (&["s", "sec", "secs", "second", "seconds"], SECOND),
    (&["m", "min", "mins", "minute", "minutes"], 60 * SECOND),
    (&["h", "hr", "hrs", "hour", "hours"], 3_600 * SECOND),
    (&["d", "day", "days"], 86_400 * SECOND),
    (&["w", "week", "weeks"], 7 * 86_400 * SECOND),
];

const TOO_LARGE: &str = "it is too large";

/// Parses a whole number that is not negative: `1000`, `1_000` or `1,000`.
///
/// # Errors
///
/// The text has a unit, a fraction or a minus sign, or the number does not fit.
pub fn parse_integer(text: &str) -> Result<u64, ParseError> {
    integer(trim(text)).map_err(|cause| ParseError::new(text, "a whole number", cause))
}

/// Parses a size such as `64MiB`, `8 GB` or `1.5Gi` into bytes. A number without a unit is in bytes.
///
/// # Errors
///
/// The unit is unknown or ambiguous, as `M` is, or the size is negative, too large, or has part of a byte.
pub fn parse_size(text: &str) -> Result<u64, ParseError> {
    let units: &str = "use one of the units B, kB, MB, GB, TB (powers of 1000), or KiB, MiB, GiB, TiB";
    let bytes: Result<u64, &str> = match terms(trim(text)).as_deref() {
        Ok([(_, "")]) => integer(trim(text)),
        Ok([(number, unit)]) => factor(SIZES, unit)
            .ok_or(units)
            .and_then(|factor| multiply(number, factor)?.ok_or("it has a fraction of a byte"))
            .and_then(|bytes| u64::try_from(bytes).map_err(|_| TOO_LARGE)),
        Ok(_) => Err("write one number and one unit, such as 64MiB"),
        Err(cause) => Err(*cause),
    };
    bytes.map_err(|cause| ParseError::new(text, "a size", cause))
}

/// Parses a duration such as `500ms`, `1.5 s` or `1m30s`. Only `0` needs no unit.
///
/// # Errors
///
/// A unit is missing or unknown, or the duration is negative or too long.
pub fn parse_duration(text: &str) -> Result<Duration, ParseError> {
    let duration: Result<Duration, &str> =
        if trim(text) == "0" { Ok(Duration::ZERO) } else { duration(trim(text)) };
    duration.map_err(|cause| ParseError::new(text, "a duration", cause))
}

/// Parses a duration into a multiple of `unit`. A number without a unit already is such a multiple.
///
/// # Errors
///
/// The same as [`parse_duration`], or the duration is no multiple of `unit`.
pub fn parse_duration_in(text: &str, unit: Duration) -> Result<u64, ParseError> {
    let refuse = |cause: &str| ParseError::new(text, "a duration", cause);
    if matches!(terms(trim(text)).as_deref(), Ok([(_, "")])) {
        return integer(trim(text)).map_err(refuse);
    }
    let nanoseconds: u128 = parse_duration(text)?.as_nanos();
    if nanoseconds.checked_rem(unit.as_nanos()) != Some(0) {
        return Err(ParseError::new(text, "a usable duration", format!("it must be a multiple of {unit:?}")));
    }
    u64::try_from(nanoseconds / unit.as_nanos()).map_err(|_| refuse(TOO_LARGE))
}

fn duration(text: &str) -> Result<Duration, &'static str> {
    let (mut total, mut previous): (u128, u128) = (0, u128::MAX);
    for (number, unit) in terms(text)? {
        let factor: u128 = factor(TIMES, unit).ok_or("each number needs a unit: ms, s, m, h or d")?;
        if std::mem::replace(&mut previous, factor) <= factor {
            return Err("each unit must be smaller than the one before it, as in 1m30s");
        }
        let nanoseconds: u128 = multiply(number, factor)?.ok_or("it has a fraction of a nanosecond")?;
        total = total.checked_add(nanoseconds).ok_or(TOO_LARGE)?;
    }
    // With this limit, adding the duration to the current time cannot overflow.
    let milliseconds: u64 = u64::try_from(total / 1_000_000).map_err(|_| TOO_LARGE)?;
    Ok(Duration::from_millis(milliseconds) + Duration::from_nanos((total % 1_000_000) as u64))
}

/// Splits a text into at least one number, each with the letters that follow it.
fn terms(text: &str) -> Result<Vec<(&str, &str)>, &'static str> {
    let mut rest: &str = text.strip_prefix('+').unwrap_or(text);
    let mut terms: Vec<(&str, &str)> = Vec::new();
    while terms.is_empty() || !rest.is_empty() {
        let (number, after): (&str, &str) = take_while(rest, |it| it.is_ascii_digit() || "_.,".contains(it));
        if !number.contains(|it: char| it.is_ascii_digit()) {
            return Err(if rest.starts_with('-') { "it must not be negative" } else { "expected a number" });
        }
        let (unit, after): (&str, &str) = take_while(after.trim_start(), char::is_alphabetic);
        terms.push((number, unit));
        rest = after.trim_start();
    }
    Ok(terms)
}

fn take_while(text: &str, belongs: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|character| !belongs(character)).unwrap_or(text.len()))
}

fn factor(units: Units, unit: &str) -> Option<u128> {
    let unit: String = unit.to_ascii_lowercase();
    units.iter().find(|(names, _)| names.contains(&unit.as_str())).map(|(_, factor)| *factor)
}

fn integer(text: &str) -> Result<u64, &'static str> {
    let [(number, "")] = terms(text)?[..] else { return Err("expected only digits") };
    // Spreadsheets and templates add this.
    let number: &str = number.strip_suffix(".0").filter(|it| !it.is_empty()).unwrap_or(number);
    // Depending on the country, `1.000` is one or a thousand.
    if number.contains('.') {
        return Err("a number without a unit must not have a decimal point");
    }
    let groups: Vec<&str> = number.split(',').collect();
    let is_grouped: bool = (1..=3).contains(&groups[0].len())
        && !number.starts_with('0')
        && groups[1..].iter().all(|group| group.len() == 3);
    let value: u128 = if is_grouped { digits(&groups.concat())? } else { digits(number)? };
    u64::try_from(value).map_err(|_| TOO_LARGE)
}

/// Returns the product of a decimal number and `factor`, or `None` if it is not whole.
fn multiply(number: &str, factor: u128) -> Result<Option<u128>, &'static str> {
    let (whole, fraction): (&str, &str) = number.split_once('.').unwrap_or((number, ""));
    // Depending on the country, `2.500` is two and a half, or 2500. A decimal fraction needs no last zero.
    let is_grouped: bool = (1..=3).contains(&whole.len()) && !whole.starts_with('0') && fraction.len() == 3;
    if is_grouped && fraction.ends_with('0') {
        return Err("the point could separate thousands; remove it, or the zeros at the end of the fraction");
    }
    let fraction: &str = fraction.trim_end_matches('0');
    let product: u128 = digits(&format!("0{whole}{fraction}"))?.checked_mul(factor).ok_or(TOO_LARGE)?;
    let divisor: u128 = (fraction.chars().filter(char::is_ascii_digit))
        .try_fold(1, |divisor: u128, _| divisor.checked_mul(10))
        .ok_or("it has too many decimal places")?;
    Ok(product.is_multiple_of(divisor).then_some(product / divisor))
}

fn digits(text: &str) -> Result<u128, &'static str> {
    if text.contains([',', '.']) {
        return Err("write at most one decimal point, and group digits with _");
    }
    text.replace('_', "").parse().map_err(|_| TOO_LARGE)
}
