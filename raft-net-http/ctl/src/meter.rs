//! Shows how far a long command is, on standard error.

use std::time::{Duration, Instant};

use crate::terminal::{can_replace_line, note, replace_line};

/// How often the progress appears in a terminal, and how often in a log.
const REPLACE_EVERY: Duration = Duration::from_millis(100);
const NOTE_EVERY: Duration = Duration::from_secs(5);

/// Dropping it clears the line in a terminal.
pub(crate) struct Meter {
    json: bool,
    shown: Instant,
}

impl Meter {
    pub(crate) fn new(json: bool) -> Meter {
        Meter { json, shown: Instant::now() }
    }

    pub(crate) fn show(&mut self, text: &str) {
        let (every, print): (Duration, fn(&str, bool)) =
            if can_replace_line(self.json) { (REPLACE_EVERY, replace_line) } else { (NOTE_EVERY, note) };
        if self.shown.elapsed() >= every {
            self.shown = Instant::now();
            print(text, self.json);
        }
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        replace_line("", self.json);
    }
}
