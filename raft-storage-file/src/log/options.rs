//! The settings of the log.

use std::{thread, time::Duration};

use raft_actor::runtime::Runtime;

/// The maximum number of threads. More threads would only wait for the disk or for memory.
const RECOVERY_THREADS_MAX: usize = 16;

/// The settings of a [`FileLog`](crate::FileLog). The defaults suit a server with an SSD.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Options {
    /// Size of a segment in bytes. Default: 64 MiB. The minimum is 16 KiB, and the size is rounded up to
    /// blocks of 4 KiB. The first segments are smaller (1, 4 and 16 MiB). A write that does not fit gets a
    /// larger segment.
    pub segment_bytes: u64,
    /// How many bytes of the newest entries `recover` returns in
    /// [`LogState::tail`](raft_actor::entry::LogState). Default: 8 MiB.
    pub tail_bytes: u64,
    /// How long the log must be idle before it writes a mark. The mark proves that the last write was
    /// acknowledged. Default: 3 ms.
    pub idle_mark_after: Duration,
    /// Whether a background thread prepares the next segment before it is needed. If this is off, a write
    /// that needs a new segment waits until the segment is ready. Default: true.
    pub preallocate_in_background: bool,
    /// How many threads read the log when it is opened. With 1, only the calling thread reads the log.
    /// Default: 0, which means two per CPU core, at most 16.
    pub recovery_threads: usize,
    /// Makes the random numbers of the log (its incarnation and the salts) reproducible. Use it only to test
    /// the file format: two logs must never have the same numbers. Default: `None`.
    pub seed: Option<u64>,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            segment_bytes: 64 << 20,
            tail_bytes: 8 << 20,
            idle_mark_after: Duration::from_millis(3),
            preallocate_in_background: true,
            recovery_threads: 0,
            seed: None,
        }
    }
}

impl Options {
    /// Sets [`segment_bytes`](Options::segment_bytes).
    pub fn with_segment_bytes(mut self, bytes: u64) -> Options {
        self.segment_bytes = bytes;
        self
    }

    /// Sets [`tail_bytes`](Options::tail_bytes).
    pub fn with_tail_bytes(mut self, bytes: u64) -> Options {
        self.tail_bytes = bytes;
        self
    }

    /// Sets [`idle_mark_after`](Options::idle_mark_after).
    pub fn with_idle_mark_after(mut self, time: Duration) -> Options {
        self.idle_mark_after = time;
        self
    }

    /// Sets [`preallocate_in_background`](Options::preallocate_in_background).
    pub fn with_preallocate_in_background(mut self, background: bool) -> Options {
        self.preallocate_in_background = background;
        self
    }

    /// Sets [`recovery_threads`](field@Options::recovery_threads).
    pub fn with_recovery_threads(mut self, threads: usize) -> Options {
        self.recovery_threads = threads;
        self
    }

    /// The settings for tools, which open the log only to read or repair it.
    pub(crate) fn for_tools() -> Options {
        Options::default().with_tail_bytes(0).with_preallocate_in_background(false)
    }

    /// The same settings without threads, and with the random numbers of the simulator.
    pub(crate) fn for_simulator(self, runtime: &dyn Runtime) -> Options {
        let seed = self.seed.unwrap_or_else(|| runtime.random());
        self.with_seed(seed).with_preallocate_in_background(false).with_recovery_threads(1)
    }

    pub(crate) fn recovery_threads(&self) -> usize {
        match self.recovery_threads {
            0 => thread::available_parallelism()
                .map_or(1, |threads| RECOVERY_THREADS_MAX.min(2 * threads.get())),
            threads => threads,
        }
    }

    /// Sets [`seed`](Options::seed).
    pub fn with_seed(mut self, seed: u64) -> Options {
        self.seed = Some(seed);
        self
    }
}
