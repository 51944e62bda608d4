//! A bounded queue in front of a file that may block, such as a pipe. Only the consumer's thread waits for
//! the file.

use std::{
    collections::VecDeque,
    mem,
    time::{Duration, Instant},
};

use parking_lot::{Condvar, Mutex, MutexGuard};

/// A file counts as stalled if it has not accepted a line for this long.
const STALLED_AFTER: Duration = Duration::from_secs(1);

/// How long [`LineQueue::flush`] waits for a slow file.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

/// How often an idle consumer gets an empty line, so that it can retry its own work.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// Any number of threads push lines, and one thread consumes them.
pub(crate) struct LineQueue {
    bytes_max: usize,
    state: Mutex<State>,
    filled: Condvar,
    drained: Condvar,
}

#[derive(Default)]
struct State {
    lines: VecDeque<Line>,
    bytes: usize,
    /// The lines that were dropped since the last one in `lines`.
    dropped: u64,
    /// When the consumer took the line that it is writing.
    writing_since: Option<Instant>,
    is_closed: bool,
}

pub(crate) struct Line {
    /// How many lines were dropped directly before this one.
    pub(crate) dropped_before: u64,
    pub(crate) text: Vec<u8>,
}

impl LineQueue {
    pub(crate) fn new(bytes_max: usize) -> LineQueue {
        LineQueue { bytes_max, state: Mutex::default(), filled: Condvar::new(), drained: Condvar::new() }
    }

    /// Never waits. Drops the line and returns false if the queue is full or closed.
    pub(crate) fn push(&self, text: Vec<u8>) -> bool {
        let mut state: MutexGuard<'_, State> = self.state.lock();
        if state.is_closed || state.bytes >= self.bytes_max {
            state.dropped += 1;
            return false;
        }
        state.bytes += size_of::<Line>() + text.len();
        let dropped_before: u64 = mem::take(&mut state.dropped);
        state.lines.push_back(Line { dropped_before, text });
        if state.writing_since.is_none() {
            self.filled.notify_one();
        }
        true
    }

    /// Marks the previous line as written, and returns the next one. Its text is empty if there is only a gap
    /// to report, or after [`IDLE_TIMEOUT`]. Returns `None` once the queue is closed and empty.
    pub(crate) fn next(&self) -> Option<Line> {
        let mut state: MutexGuard<'_, State> = self.state.lock();
        state.writing_since = None;
        if state.lines.is_empty() && state.dropped == 0 {
            self.drained.notify_all();
            let is_idle = |state: &mut State| state.lines.is_empty() && !state.is_closed;
            self.filled.wait_while_for(&mut state, is_idle, IDLE_TIMEOUT);
        }
        let line: Line = match state.lines.pop_front() {
            Some(line) => {
                state.bytes -= size_of::<Line>() + line.text.len();
                line
            }
            None if state.is_closed => return None,
            None => Line { dropped_before: mem::take(&mut state.dropped), text: Vec::new() },
        };
        state.writing_since = Some(Instant::now());
        Some(line)
    }

    /// Waits until the consumer has written all lines. Gives up if the file stalls, or after
    /// [`FLUSH_TIMEOUT`].
    pub(crate) fn flush(&self) {
        let started: Instant = Instant::now();
        let mut state: MutexGuard<'_, State> = self.state.lock();
        while !state.is_closed
            && started.elapsed() < FLUSH_TIMEOUT
            && state.writing_since.map_or(!state.lines.is_empty(), |since| since.elapsed() < STALLED_AFTER)
        {
            self.drained.wait_for(&mut state, STALLED_AFTER / 10);
        }
    }

    #[cfg(feature = "settings")]
    pub(crate) fn is_empty(&self) -> bool {
        self.state.lock().lines.is_empty()
    }

    /// Rejects further lines. Returns whether the queue was open.
    #[cfg(feature = "settings")]
    pub(crate) fn close(&self) -> bool {
        let was_closed: bool = mem::replace(&mut self.state.lock().is_closed, true);
        self.filled.notify_one();
        !was_closed
    }
}
