//! Finds the fields that have the value that an error quotes.
//!
//! serde buffers the content of tagged enums and of `flatten`. So neither the position of an error nor a
//! wrapper such as `serde_path_to_error` can name a field there.

use serde::de::Unexpected;
use serde_json::Error;

use super::{Path, Step, outline::Outline, pointer};

const POINTERS_MAX: usize = 4;

/// Returns the text of `error`, with the JSON pointers of its value in `body`.
pub(in crate::api) fn explain(body: &[u8], error: &Error) -> String {
    let message = error.to_string();
    let mut pointers = Vec::new();
    if let Some(("invalid type" | "invalid value", quote)) = message.split_once(": ")
        && let Some(request) = Outline::of(body)
    {
        find(&request, quote, &mut Vec::new(), &mut pointers);
    }
    match pointers.len() {
        0 => return message,
        1..=POINTERS_MAX => {}
        // These fields may all be valid, and the position says more.
        _ if error.line() > 0 => return message,
        _ => pointers[POINTERS_MAX] = "elsewhere".to_owned(),
    }
    format!("{message}; check the value at {}", pointers.join(" and "))
}

fn find<'a>(value: &'a Outline<'_>, quote: &str, path: &mut Path<'a>, pointers: &mut Vec<String>) {
    let items = value.items().iter().enumerate().map(|(index, item)| (Step::Index(index), item));
    let fields = value.fields().iter().map(|(name, field)| (Step::Name(name), field));
    for (step, inner) in items.chain(fields) {
        if pointers.len() > POINTERS_MAX {
            return;
        }
        path.push(step);
        if is_quoted(inner, quote) {
            pointers.push(format!("{:?}", format!("{:.200}", pointer(path))));
        }
        find(inner, quote, path, pointers);
        path.pop();
    }
}

/// `quote` is a text such as `string "3", expected u32`.
fn is_quoted(value: &Outline<'_>, quote: &str) -> bool {
    let unexpected = match value {
        Outline::Null => return quote.starts_with("null,"),
        Outline::Bool(value) => Unexpected::Bool(*value),
        Outline::Unsigned(number) => Unexpected::Unsigned(*number),
        Outline::Signed(number) => Unexpected::Signed(*number),
        // serde_json formats floats in its own way.
        Outline::Float(number) => {
            let digits = quote.strip_prefix("floating point `").and_then(|rest| rest.split('`').next());
            return digits.is_some_and(|digits| digits.parse() == Ok(*number));
        }
        Outline::Text(text) => Unexpected::Str(text),
        Outline::Array(_) => Unexpected::Seq,
        Outline::Object(_) => Unexpected::Map,
    };
    quote.starts_with(&unexpected.to_string())
}
