//! Paths of files and directories.

use std::{
    env,
    ffi::OsStr,
    path::{Path, PathBuf},
};

use super::{ParseError, trim};

/// Parses a path. Removes surrounding white space and quotes, and replaces a leading `~` with the home
/// directory.
///
/// A path that exists exactly as it is written stays unchanged. So a node whose data is in a directory with
/// the name `~` keeps that data.
///
/// # Errors
///
/// The path is blank, contains a variable, or begins with `~user/`, or the home directory is unknown.
pub fn parse_path(path: impl AsRef<OsStr>) -> Result<PathBuf, ParseError> {
    let literal: &Path = Path::new(&path);
    let Some(parsed) = literal.to_str().map(parse) else { return Ok(literal.to_owned()) };
    // A usual path needs no look at the file system, which blocks while a share is down.
    if parsed.as_ref().is_ok_and(|it| it.as_os_str() == literal) || literal.symlink_metadata().is_err() {
        return parsed;
    }
    Ok(literal.to_owned())
}

fn parse(text: &str) -> Result<PathBuf, ParseError> {
    let refuse = |cause: &str| ParseError::new(text, "a usable path", cause);
    let path: &str = trim(text);
    if path.is_empty() || path.contains('\0') {
        return Err(refuse("it is empty, or contains a NUL character"));
    }
    // A name such as `DOMAIN$USERS` has no variable.
    let is_variable =
        |word: &str| word.strip_prefix('$').is_some_and(|it| it.starts_with(char::is_alphabetic));
    let has_variable: bool = path.split(['/', '-', '_', '.']).any(is_variable);
    if path.starts_with('$') || path.contains("${") || path.contains("$(") || has_variable {
        return Err(refuse("it contains a variable that was not expanded; write the full path"));
    }
    match path.split_once('/').unwrap_or((path, "")) {
        ("~", rest) => match env::home_dir().filter(|home| home.is_absolute()) {
            Some(home) => Ok(home.join(rest.trim_start_matches('/'))),
            None => Err(refuse("the home directory is unknown; set HOME, or write the full path")),
        },
        (first, _) if first.starts_with('~') && first != path => {
            Err(refuse("only ~/ is expanded, not the home directory of a user; write the full path"))
        }
        _ => Ok(PathBuf::from(path)),
    }
}
