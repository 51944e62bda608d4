//! An error that names its place in the value, such as `lots[7].price`.

use std::fmt;

use super::{
    Error,
    text::value_text,
    tokens::{Token, Tokens},
};

const KEY_BYTES_MAX: usize = 48;

/// A longer path shows only its first and last steps.
const STEPS_MAX: usize = 12;

/// Why a value can't be decoded, and where.
#[derive(Debug)]
pub struct Fault {
    message: String,
    path: String,
    /// Where the wrong part begins in the bytes.
    pub offset: usize,
}

impl Fault {
    /// Creates the error for the part of `bytes` that begins at `offset`.
    #[cold]
    pub fn at(bytes: &[u8], offset: usize, message: impl fmt::Display) -> Fault {
        Fault { message: message.to_string(), path: path_to(bytes, offset), offset }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.path.as_str() {
            "" => f.write_str(&self.message),
            path => write!(f, "{}, at `{path}`", self.message),
        }
    }
}

impl std::error::Error for Fault {}

impl From<Error> for Fault {
    fn from(error: Error) -> Fault {
        Fault::at(&[], 0, error)
    }
}

/// An array or a map around the offset.
struct Step<'a> {
    /// The last key so far, if this is a map.
    key: Option<Tokens<'a>>,
    /// A map has two items per entry.
    begun: usize,
    items: usize,
}

/// Reads each byte once, because a client can choose the value.
fn path_to(bytes: &[u8], offset: usize) -> String {
    let (mut tokens, mut steps): (Tokens<'_>, Vec<Step<'_>>) = (Tokens(bytes), Vec::new());
    loop {
        if let Some(step) = steps.last_mut() {
            step.key = step.key.map(|key| if step.begun % 2 == 0 { tokens } else { key });
            step.begun += 1;
        }
        if bytes.len() - tokens.0.len() >= offset {
            break;
        }
        match tokens.next() {
            Ok(Token::Array(items @ 1..)) => steps.push(Step { key: None, begun: 0, items }),
            Ok(Token::Map(count @ 1..)) => {
                steps.push(Step { key: Some(tokens), begun: 0, items: count.saturating_mul(2) });
            }
            Ok(_) => while steps.pop_if(|step| step.begun == step.items).is_some() {},
            Err(_) => break,
        }
    }
    let (first, rest) = steps.split_at(steps.len().min(STEPS_MAX / 2));
    let (left_out, last) = rest.split_at(rest.len().saturating_sub(STEPS_MAX / 2));
    let text = |steps: &[Step<'_>]| steps.iter().map(Step::text).collect::<String>();
    let path = text(first) + if left_out.is_empty() { "" } else { " ... " } + &text(last);
    path.trim_start_matches('.').to_owned()
}

impl Step<'_> {
    fn text(&self) -> String {
        let Some(key) = self.key else { return format!("[{}]", self.begun - 1) };
        let is_name = |text: &str| {
            (1..=KEY_BYTES_MAX).contains(&text.len())
                && text.chars().all(|it| it.is_alphanumeric() || it == '_')
        };
        match key.peek() {
            Ok(Token::Str(name)) if is_name(name) => format!(".{name}"),
            _ => format!("[{}]", value_text(key, KEY_BYTES_MAX)),
        }
    }
}
