//! Lists, booleans, kinds of reads and log filters.

use std::{env, ffi::OsString, time::Duration};

use raft_actor::Consistency;

use super::{ParseError, address::is_ipv6, is_blank, quantity::parse_duration_in, trim, without_mark};

/// Splits a list at commas, semicolons, white space and line breaks, and drops empty items. An item can be a
/// pair such as `1 = db:7001`, which becomes `1=db:7001`. The quotes and brackets of an array are ignored.
pub fn parse_list(text: &str) -> Vec<String> {
    let text: &str = trim(text);
    let array: Option<&str> = text.strip_prefix('[').and_then(|text| text.strip_suffix(']'));
    let text: &str = array.filter(|inside| !inside.split(']').next().is_some_and(is_ipv6)).unwrap_or(text);
    let mut items: Vec<String> = Vec::new();
    for part in text.split([',', ';']) {
        let first: usize = items.len();
        let words = part.split(|it: char| it.is_whitespace() || it == '"' || it == '\'');
        for word in words.map(without_mark).filter(|word| !word.is_empty()) {
            match items[first..].last_mut() {
                Some(pair) if pair.ends_with('=') || word.starts_with('=') => pair.push_str(word),
                _ => items.push(word.to_owned()),
            }
        }
    }
    items
}

/// Parses `true`, `yes`, `on` or `1`, and `false`, `no`, `off` or `0`, in any letter case.
///
/// # Errors
///
/// The text is none of these words.
pub fn parse_bool(text: &str) -> Result<bool, ParseError> {
    match trim(text).to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err(ParseError::new(text, "a boolean", "write true or false")),
    }
}

/// Parses `linearizable`, `lease`, `local`, or `within=` and a duration, in any letter case. A duration
/// without a unit is in milliseconds.
///
/// # Errors
///
/// The text is none of these words, or the duration is invalid.
pub fn parse_consistency(text: &str) -> Result<Consistency, ParseError> {
    let plain: String = trim(text).to_ascii_lowercase();
    match plain.split_once('=') {
        Some((word, age)) if word.trim_end() == "within" => {
            Ok(Consistency::Within(Duration::from_millis(parse_duration_in(age, Duration::from_millis(1))?)))
        }
        _ => plain.parse().map_err(|advice: &str| ParseError::new(text, "a kind of read", advice)),
    }
}

/// Returns whether an environment variable is set to anything but a blank text or a word for `false`.
pub fn is_variable_on(name: &str) -> bool {
    let value: OsString = env::var_os(name).unwrap_or_default();
    value.to_str().is_none_or(|text| !is_blank(text) && parse_bool(text) != Ok(false))
}

/// Rewrites a list of log directives, such as `WARNING, raft_actor = debug`, in the syntax of
/// `tracing_subscriber::EnvFilter`. Does not check them.
pub fn normalize_log_filter(text: &str) -> String {
    // The fields of a span can contain spaces and quotes.
    let split = |part: &str| if part.contains('[') { vec![part.trim().to_owned()] } else { parse_list(part) };
    let with_level = |directive: String| {
        let (target, level): (&str, &str) = directive.split_at(directive.rfind('=').map_or(0, |at| at + 1));
        match level.to_ascii_lowercase().as_str() {
            "warning" => format!("{target}warn"),
            level @ ("off" | "error" | "warn" | "info" | "debug" | "trace") => format!("{target}{level}"),
            _ => directive.clone(),
        }
    };
    trim(text).split(',').flat_map(split).map(with_level).collect::<Vec<_>>().join(",")
}
