//! Writes the log to standard error on a thread of its own, so that the reader can't block or stop a node.

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    io::{self, Write},
    panic::{self, PanicHookInfo},
    ptr,
    sync::{
        LazyLock, Once,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use raft_actor_protocol::printable;
use rustix::io::Errno;

use super::line_queue::LineQueue;

const QUEUE_BYTES_MAX: usize = 1 << 20;

/// The pause before another write, if standard error is full and in non-blocking mode.
const RETRY_EVERY: Duration = Duration::from_millis(10);

static QUEUE: LazyLock<LineQueue> = LazyLock::new(|| LineQueue::new(QUEUE_BYTES_MAX));
static DROPPED: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// Where the system runs the destructors of the main thread, as glibc does, this covers every return from
    /// `main`.
    static AT_EXIT: FlushOnDrop = const { FlushOnDrop };
}

struct FlushOnDrop;

impl Drop for FlushOnDrop {
    fn drop(&mut self) {
        QUEUE.flush();
    }
}

/// A writer for standard error that never blocks and never fails. Pass [`LogWriter::stderr`] to your logger:
///
/// ```text
/// tracing_subscriber::fmt().with_writer(LogWriter::stderr).init();
/// ```
///
/// Each write is one line of the log. Up to 1 MiB of lines wait for a slow reader. Further lines are dropped,
/// and so are lines that standard error rejects. The log reports their number once it works again.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct LogWriter;

impl LogWriter {
    /// Returns the writer. The first call starts its thread. It also sends the messages of panics through
    /// this writer, unless the program has set a panic hook.
    pub fn stderr() -> LogWriter {
        static STARTED: Once = Once::new();
        STARTED.call_once(|| {
            // Without the thread, the queue fills up, and further lines count as dropped.
            let _ = thread::Builder::new().name("log writer".to_owned()).spawn(write_lines);
            replace_default_panic_hook();
        });
        if thread::current().name() == Some("main") {
            // An error means that the thread is already ending.
            let _ = AT_EXIT.try_with(|_| ());
        }
        LogWriter
    }

    /// Waits until all lines are written: at most 3 s, or 1 s if the reader has stopped.
    /// [`run()`](crate::run()) and [`cannot_start`](crate::cannot_start) call this. Call it yourself before
    /// you end the process in another way.
    pub fn drain() {
        QUEUE.flush();
    }

    /// Returns how many lines this process has dropped.
    pub fn dropped_lines() -> u64 {
        DROPPED.load(Ordering::Relaxed)
    }
}

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if !line.is_empty() && !QUEUE.push(line.to_vec()) {
            DROPPED.fetch_add(1, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    /// Does nothing, because a logger may call this after each line. [`LogWriter::drain`] waits.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write_lines() {
    let mut output: Output = Output { is_torn: false };
    let mut unreported: u64 = 0;
    while let Some(line) = QUEUE.next() {
        unreported += line.dropped_before;
        if unreported > 0 && output.write_line(gap(unreported).as_bytes()) {
            unreported = 0;
        }
        if !line.text.is_empty() && !output.write_line(&line.text) {
            DROPPED.fetch_add(1, Ordering::Relaxed);
            unreported += 1;
        }
    }
}

/// This line bypasses the logger, so that no filter hides it.
fn gap(lines: u64) -> String {
    format!("WARN raft_net_http: dropped {lines} log lines, because standard error did not accept them\n")
}

struct Output {
    /// Whether a write has failed in the middle of a line.
    is_torn: bool,
}

impl Output {
    fn write_line(&mut self, line: &[u8]) -> bool {
        (!self.is_torn || self.write_all(b"\n")) && self.write_all(line)
    }

    /// Avoids the lock of the standard library, which a blocked write would hold.
    fn write_all(&mut self, mut bytes: &[u8]) -> bool {
        while !bytes.is_empty() {
            match rustix::io::write(io::stderr(), bytes) {
                Ok(written @ 1..) => {
                    bytes = &bytes[written..];
                    self.is_torn = !bytes.is_empty();
                }
                Err(Errno::AGAIN | Errno::INTR) => thread::sleep(RETRY_EVERY),
                Ok(_) | Err(_) => return false,
            }
        }
        true
    }
}

/// A panic can quote a whole value, so a few requests could otherwise fill the disk with its log.
pub(crate) const PANIC_CHARS_MAX: usize = 10_000;

/// The default hook writes to standard error itself. With a full pipe, a thread that panics would hang
/// instead of unwinding, so its node would neither work nor stop.
fn replace_default_panic_hook() {
    type Hook = Box<dyn Fn(&PanicHookInfo<'_>) + Send + Sync>;
    if thread::panicking() {
        return;
    }
    // The second call returns the default hook. The comparison includes the vtables. If it misses an equal
    // hook, that hook merely stays in place.
    let (current, default): (Hook, Hook) = (panic::take_hook(), panic::take_hook());
    let hook: Hook = if ptr::eq(&*current, &*default) { Box::new(log_panic) } else { current };
    panic::set_hook(Box::new(move |panic| {
        hook(panic);
        // The process may abort next.
        QUEUE.flush();
    }));
}

fn log_panic(panic: &PanicHookInfo<'_>) {
    // The message can quote a user's text, which must not become a line of its own.
    let message = printable(&format!("{:.PANIC_CHARS_MAX$}", panic.payload_as_str().unwrap_or("no message")));
    let place = panic.location().map(|place| format!(" at {place}")).unwrap_or_default();
    let thread = thread::current();
    let mut text = format!("thread '{}' panicked{place}: {message}\n", thread.name().unwrap_or("<unnamed>"));
    let backtrace: Backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        text += &format!("stack backtrace:\n{backtrace}");
    }
    let _ = LogWriter.write(text.as_bytes());
}
