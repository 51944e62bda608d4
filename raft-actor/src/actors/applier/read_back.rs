//! Reads a snapshot back while it is written.
//!
//! A storage makes a snapshot durable as soon as the view returns, and the next start restores it. So the
//! check is part of the view. For a large snapshot, it runs on a second thread, which keeps the snapshot out
//! of memory.

use std::{
    io::{self, BufWriter, Cursor, Read, Write},
    sync::mpsc::{Receiver, SyncSender, sync_channel},
    thread::{self, JoinHandle},
};

use crate::{
    codec::{guard::guarded, own_check::OwnCheck},
    model::{entry::SnapshotView, error::SnapshotError},
    state::state_machine::CheckSnapshot,
};

const PIECE_BYTES: usize = 64 << 10;

/// How many pieces wait for the check. When the queue is full, the check starts, and the view waits.
const PIECES_MAX: usize = 4;

type Check = Box<dyn FnOnce() -> Result<(), String> + Send>;

/// Returns a view that fails unless `check_snapshot` accepts what `view` has written. If the application is
/// the cause, the error contains a [`SnapshotError::Failed`]. An error of the writer stays unchanged.
pub(super) fn with_read_back(
    view: SnapshotView,
    check_snapshot: CheckSnapshot,
    own: OwnCheck,
) -> SnapshotView {
    Box::new(move |writer| {
        let (pieces, received) = sync_channel(PIECES_MAX);
        let check: Check = Box::new(move || {
            own.offer(|| guarded(|| check_snapshot(&mut Pieces { received, current: Cursor::default() })))
        });
        let tee = Tee { writer, pieces, sent: 0, check: Some(check), thread: None, error: None };
        let mut tee = BufWriter::with_capacity(PIECE_BYTES, tee);
        let written: Result<(), String> = guarded(|| Ok(view(&mut tee).and_then(|()| tee.flush())?));
        let (Tee { pieces, check, thread, error, .. }, _) = tee.into_parts();
        drop(pieces);

        // The application may have wrapped, unwrapped or ignored the error of the writer.
        error.map_or(Ok(()), Err)?;
        written.map_err(|reason| failed(format!("cannot write the state: {reason}")))?;
        let checked: Option<Result<(), String>> = match thread {
            Some(thread) => thread.join().ok(),
            None => check.map(|check| check()),
        };
        checked
            .unwrap_or_else(|| Err("its thread has ended".to_owned()))
            .map_err(|reason| failed(format!("cannot read the snapshot back: {reason}")))
    })
}

fn failed(reason: String) -> io::Error {
    io::Error::other(SnapshotError::Failed { reason })
}

/// Writes to the storage, and sends a copy to the check.
struct Tee<'a> {
    writer: &'a mut dyn Write,
    pieces: SyncSender<Vec<u8>>,
    sent: usize,
    /// The check until it moves to `thread`.
    check: Option<Check>,
    thread: Option<JoinHandle<Result<(), String>>>,
    /// The first error that is not the application's.
    error: Option<io::Error>,
}

impl Tee<'_> {
    /// Keeps the error, and returns a copy for the application.
    fn keep(&mut self, error: io::Error) -> io::Error {
        let copy = io::Error::new(error.kind(), error.to_string());
        self.error.get_or_insert(error);
        copy
    }
}

impl Write for Tee<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece: &[u8] = &bytes[..bytes.len().min(PIECE_BYTES)];
        self.writer.write_all(piece).map_err(|error| self.keep(error))?;
        self.sent += 1;
        if let Some(check) = self.check.take_if(|_| self.sent > PIECES_MAX) {
            let thread = thread::Builder::new().name("raft-read-back".to_owned()).spawn(check);
            let no_thread =
                |error| failed(format!("cannot start a thread to read the snapshot back: {error}"));
            self.thread = Some(thread.map_err(|error| self.keep(no_thread(error)))?);
        }
        // The check need not read to the end.
        let _ = self.pieces.send(piece.to_vec());
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer.flush().map_err(|error| self.keep(error))
    }
}

/// Reads what a [`Tee`] sends.
struct Pieces {
    received: Receiver<Vec<u8>>,
    current: Cursor<Vec<u8>>,
}

impl Read for Pieces {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.position() == self.current.get_ref().len() as u64 {
            let Ok(piece) = self.received.recv() else { break };
            self.current = Cursor::new(piece);
        }
        self.current.read(buffer)
    }
}
