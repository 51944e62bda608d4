//! Appends each step of a node's core to a file. `raftctl trace` prints such files.

use std::{
    fs::{File, OpenOptions},
    io::{self, BufWriter, Write},
    os::unix::fs::OpenOptionsExt,
    path::Path,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use raft_actor::trace::Trace;

/// How often the buffered steps are written to the file while the node is active.
const FLUSH_EVERY: Duration = Duration::from_secs(1);

/// Creates a trace that appends to `file`. If the process is killed, up to a second of the trace is lost. If
/// writing to the file fails, the trace ends, and the node continues without it.
pub(super) fn open(file: &Path) -> io::Result<Trace> {
    let opened = OpenOptions::new().create(true).append(true).mode(0o600).open(file)?;
    let mut appended = Some(Appended { writer: BufWriter::new(opened), flushed: None });
    if let Some(appended) = &mut appended {
        // The last line of an earlier run may be incomplete.
        appended.writer.write_all(b"\n")?;
    }
    let path = file.to_owned();
    let trace = Trace::new(move |line| {
        if let Some(Err(error)) = appended.as_mut().map(|appended| appended.write(line)) {
            tracing::error!(file = %path.display(), %error, "the trace ends here");
            appended = None;
        }
    });
    Ok(trace.with_clock(|| SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()))
}

struct Appended {
    writer: BufWriter<File>,
    /// `None` before the first line.
    flushed: Option<Instant>,
}

impl Appended {
    fn write(&mut self, line: &str) -> io::Result<()> {
        self.writer.write_all(line.as_bytes())?;
        self.writer.write_all(b"\n")?;
        if self.flushed.is_none_or(|flushed| flushed.elapsed() >= FLUSH_EVERY) {
            self.writer.flush()?;
            self.flushed = Some(Instant::now());
        }
        Ok(())
    }
}
