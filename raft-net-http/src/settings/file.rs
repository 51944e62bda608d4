//! Reads the TOML file with the settings.

use std::{
    collections::HashMap,
    fs, io,
    path::{Path, PathBuf},
};

use config::{FileFormat, Format, Value, ValueKind};
use raft_actor_protocol::{internal::decode_text, parse_path};

/// Returns the values in the file, or a sentence that says why it can't be read.
pub(super) fn read(path: &Path) -> Result<HashMap<String, Value>, String> {
    let path: PathBuf =
        parse_path(path).map_err(|error| format!("cannot read the configuration: {error}"))?;
    // The name may omit its extension.
    let longer: PathBuf = path.with_added_extension("toml");
    let path: PathBuf = if !path.is_file() && longer.is_file() { longer } else { path };
    let origin: String = path.display().to_string().replace(char::is_control, "?");
    let failed = |cause: String| format!("cannot read the configuration {origin}: {cause}");
    let text: String = read_text(&path).map_err(|error| failed(error.to_string()))?;
    let mut values: HashMap<String, Value> = FileFormat::Toml
        .parse(Some(&origin), &text)
        .map_err(|error| failed(without_excerpt(&error.to_string())))?;
    for (name, value) in &mut values {
        if let (ValueKind::Float(_), Some(spelling)) = (&value.kind, thousands(&text, name)) {
            value.kind = ValueKind::String(spelling.to_owned());
        }
    }
    Ok(values)
}

/// Keeps the position and the reason of a syntax error. Between them, the parser quotes the line, which can
/// contain a secret.
fn without_excerpt(error: &str) -> String {
    let mut lines = error.lines();
    Vec::from_iter(lines.next().into_iter().chain(lines.next_back())).join(": ")
}

/// Invalid bytes become U+FFFD, which is harmless in a comment, and is refused in a value.
fn read_text(path: &Path) -> io::Result<String> {
    // A program may read its settings several times, and a pipe would be empty from the second time on.
    if !fs::metadata(path)?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    decode_text(&fs::read(path)?).map_err(io::Error::other)
}

/// Returns the spelling of a value such as `100.000`. TOML reads it as 100, but many people mean 100000.
fn thousands<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let mut pairs = text.lines().filter_map(|line| line.split('#').next()?.split_once('='));
    let (_, value): (&str, &str) = pairs.find(|(key, _)| key.trim() == name)?;
    Some(value.trim()).filter(|value| value.ends_with(".000"))
}
