//! Follows the log file of a node, for what a developer must see without opening it.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Seek, SeekFrom},
    path::Path,
};

pub(super) struct Output {
    file: BufReader<File>,
    /// The beginning of an incomplete line.
    line: Vec<u8>,
    has_logged: bool,
    /// The last error among the log messages.
    error: Option<String>,
}

impl Output {
    /// Follows what the next process appends.
    pub(super) fn open(path: &Path) -> io::Result<Output> {
        let mut file: File = File::open(path)?;
        file.seek(SeekFrom::End(0))?;
        Ok(Output { file: BufReader::new(file), line: Vec::new(), has_logged: false, error: None })
    }

    /// Returns the new lines that precede the first log message, such as those of cargo and the compiler.
    pub(super) fn preamble(&mut self) -> Vec<String> {
        let mut lines: Vec<String> = Vec::new();
        while self.file.read_until(b'\n', &mut self.line).is_ok() && self.line.ends_with(b"\n") {
            let line: String = String::from_utf8_lossy(&std::mem::take(&mut self.line)).trim_end().to_owned();
            self.has_logged |= is_log_message(&line);
            if !self.has_logged {
                lines.push(line);
            } else if line.contains("ERROR") {
                self.error = Some(line);
            }
        }
        lines
    }

    /// Returns the last error that [`Output::preamble`] has passed.
    pub(super) fn take_error(&mut self) -> Option<String> {
        self.error.take()
    }
}

/// A message is JSON, or begins with its date.
fn is_log_message(line: &str) -> bool {
    line.starts_with("{\"") || line.split_once('-').is_some_and(|(year, _)| year.parse::<u16>().is_ok())
}
