//! Appends each step of a node's core to a file. `raftctl trace` prints such files.

use std::{
    fs::{File, OpenOptions},
    io::{self, BufWriter, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::{SystemTime, UNIX_EPOCH},
};

use raft_actor::trace::Trace;

use crate::common::line_queue::LineQueue;

/// How far the file may fall behind the node.
const QUEUE_BYTES_MAX: usize = 16 << 20;

/// Creates a trace that appends to `file` on a thread of its own. A step depends on the earlier ones, so the
/// trace has no gaps: if the file fails or falls behind, the trace ends, and the node continues without it.
pub(super) fn open(file: &Path) -> io::Result<Trace> {
    let opened: File = OpenOptions::new().create(true).append(true).mode(0o600).open(file)?;
    let shared = Arc::new(Shared { path: file.to_owned(), queue: LineQueue::new(QUEUE_BYTES_MAX) });
    let sink: Sink = Sink(shared.clone());
    // The last line of an earlier run may be incomplete.
    sink.push("");
    thread::Builder::new().name("trace writer".to_owned()).spawn(move || {
        if let Err(error) = shared.write_lines(opened) {
            shared.end(&error.to_string());
        }
    })?;
    let trace: Trace = Trace::new(move |line| sink.push(line));
    Ok(trace.with_clock(|| SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()))
}

struct Shared {
    path: PathBuf,
    queue: LineQueue,
}

impl Shared {
    fn write_lines(&self, file: File) -> io::Result<()> {
        let mut writer: BufWriter<File> = BufWriter::new(file);
        while let Some(line) = self.queue.next().filter(|line| line.dropped_before == 0) {
            writer.write_all(&line.text)?;
            if self.queue.is_empty() {
                writer.flush()?;
            }
        }
        writer.flush()
    }

    fn end(&self, error: &str) {
        if self.queue.close() {
            tracing::error!(file = %self.path.display(), %error, "the trace ends here");
        }
    }
}

/// The node's end of the queue.
struct Sink(Arc<Shared>);

impl Sink {
    fn push(&self, line: &str) {
        if !self.0.queue.push([line.as_bytes(), b"\n"].concat()) {
            self.0.end("the file does not accept the steps fast enough");
        }
    }
}

impl Drop for Sink {
    fn drop(&mut self) {
        self.0.queue.flush();
        self.0.queue.close();
    }
}
