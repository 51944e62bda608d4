//! All output passes through this module, because it can contain text from any server.

use std::{
    ffi::OsString,
    io::{self, IsTerminal, Write},
};

use raft_actor_client::printable;
use serde_json::json;

/// A writer that applies [`printable`] to each line. Each write must consist of whole characters.
#[derive(Debug)]
pub struct Printable<W>(W);

impl<W: Write> Printable<W> {
    /// Wraps a writer, such as standard output.
    pub fn new(writer: W) -> Printable<W> {
        Printable(writer)
    }
}

impl<W: Write> Write for Printable<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write_all(printable_lines(&String::from_utf8_lossy(bytes)).as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

pub(crate) fn printable_lines(text: &str) -> String {
    Vec::from_iter(text.split('\n').map(printable)).join("\n")
}

/// Returns whether the arguments contain `--json`. Unlike clap, this also works if they are invalid.
pub fn wants_json(arguments: &[OsString]) -> bool {
    arguments.iter().take_while(|argument| *argument != "--").any(|argument| argument == "--json")
}

/// Prints a warning or the progress of a command on standard error.
pub(crate) fn note(text: &str, json: bool) {
    print_error(&if json { json!({ "note": text }).to_string() } else { printable(text) });
}

/// Returns whether [`replace_line`] shows anything.
pub(crate) fn can_replace_line(json: bool) -> bool {
    !json && io::stderr().is_terminal()
}

/// Replaces the last line of standard error, if that is a terminal.
pub(crate) fn replace_line(text: &str, json: bool) {
    if can_replace_line(json) {
        let _ = write!(io::stderr(), "\r\x1b[K{}", printable(text));
    }
}

/// If standard error is closed, the exit code still shows the outcome.
pub(crate) fn print_error(text: &str) {
    let _ = writeln!(io::stderr(), "{}", printable_lines(text));
}
