//! Merges several traces by time.

use std::io::{BufRead, Lines};

use super::{FORMAT, Record};
use crate::model::{error::TraceError, types::Time};

/// Returns the steps of several traces, sorted by time. Steps with the same time are in the order of the
/// traces. If a trace has a clock, its times become nanoseconds since 1970.
///
/// If a process was killed, the last line of its run can be incomplete. `merge` skips such a line.
pub fn merge<R: BufRead>(traces: impl IntoIterator<Item = R>) -> Merge<R> {
    let source = |(place, trace): (usize, R)| Source {
        trace: place + 1,
        line: 0,
        lines: trace.lines(),
        ahead: None,
        offset: 0,
    };
    Merge { sources: traces.into_iter().enumerate().map(source).collect() }
}

/// The iterator that [`merge`] returns. If a trace has an error, its later steps are left out.
pub struct Merge<R> {
    sources: Vec<Source<R>>,
}

struct Source<R> {
    /// The number of the trace, counted from 1.
    trace: usize,
    line: usize,
    lines: Lines<R>,
    /// The next record or error. `None` at the beginning and after the end.
    ahead: Option<Result<Record, TraceError>>,
    /// Added to all times of this run, in nanoseconds. The sum may wrap around.
    offset: u64,
}

impl<R: BufRead> Source<R> {
    fn read(&mut self) -> Option<Result<Record, TraceError>> {
        let mut cut = None;
        loop {
            let text = self.lines.next()?;
            self.line += 1;
            let (trace, line) = (self.trace, self.line);
            let text = match text {
                Ok(text) if text.is_empty() => continue,
                Ok(text) => text,
                // Treat a line that is not UTF-8 as malformed, and continue.
                Err(source) if source.kind() == std::io::ErrorKind::InvalidData => String::new(),
                Err(source) => return Some(Err(TraceError::Io { trace, line, source })),
            };
            let malformed = |what: String| TraceError::Malformed { trace, line, what };
            match (serde_json::from_str::<Record>(&text), cut.take()) {
                // An incomplete line is allowed if a new run starts after it.
                (Ok(record), Some(error)) if record.start.is_none() => return Some(Err(error)),
                (Err(_), Some(error)) => return Some(Err(error)),
                (Ok(record), _) => return Some(self.timed(record).map_err(malformed)),
                (Err(error), None) => cut = Some(malformed(error.to_string())),
            }
        }
    }

    /// Converts the times in a record to the clock that all traces share.
    fn timed(&mut self, mut record: Record) -> Result<Record, String> {
        if let Some(start) = &record.start {
            if start.format != FORMAT {
                return Err(format!(
                    "it has format {}, but this version reads only format {FORMAT}",
                    start.format
                ));
            }
            self.offset = start.unix.map_or(0, |unix| unix.wrapping_sub(record.at.0));
        }
        let shift = |time: Time| Time(time.0.wrapping_add(self.offset));
        (record.at, record.state.deadline) = (shift(record.at), shift(record.state.deadline));
        Ok(record)
    }

    /// Returns the time to sort by. Errors come first.
    fn time(&self) -> Option<Time> {
        match &self.ahead {
            Some(Ok(record)) => Some(record.at),
            Some(Err(_)) => Some(Time(0)),
            None => None,
        }
    }
}

impl<R: BufRead> Iterator for Merge<R> {
    type Item = Result<Record, TraceError>;

    fn next(&mut self) -> Option<Result<Record, TraceError>> {
        for source in self.sources.iter_mut().filter(|source| source.ahead.is_none()) {
            source.ahead = source.read();
        }
        let of = |(place, source): (usize, &Source<R>)| Some((source.time()?, place));
        let (_, place) = self.sources.iter().enumerate().filter_map(of).min()?;
        let next = self.sources[place].ahead.take();
        if matches!(next, Some(Err(_))) {
            self.sources.remove(place);
        }
        next
    }
}
