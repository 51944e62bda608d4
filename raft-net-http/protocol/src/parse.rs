//! Parsers for what people type into settings, arguments and requests. Each kind of value has one parser,
//! which returns what the text means, or an error with the cause.

pub(crate) mod address;
pub(crate) mod objects;
pub(crate) mod path;
pub(crate) mod quantity;
pub(crate) mod text;
pub(crate) mod words;

use text::without_mark;

/// Why a text is not a valid value. The caller adds the name of the setting or argument.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not {expected}: {cause}")]
#[non_exhaustive]
pub struct ParseError {
    text: String,
    pub(crate) expected: &'static str,
    cause: String,
}

impl ParseError {
    fn new(text: &str, expected: &'static str, cause: impl Into<String>) -> ParseError {
        ParseError { text: text.to_owned(), expected, cause: cause.into() }
    }
}

/// Returns whether a text is empty, apart from white space, a byte order mark and a pair of quotes. Such a
/// value means "not set".
pub fn is_blank(text: &str) -> bool {
    trim(text).is_empty()
}

/// Removes what editors and env files leave around a value: white space, a byte order mark, and quotes.
fn trim(text: &str) -> &str {
    let text: &str = without_mark(text).trim();
    let inside = |quote: char| text.strip_prefix(quote)?.strip_suffix(quote).filter(|it| !it.contains(quote));
    inside('"').or_else(|| inside('\'')).map_or(text, |inside| without_mark(inside).trim())
}
