//! A hash that identifies a whole run. If two runs of the same seed behave differently, their hashes differ.

use std::{hash::Hasher, sync::Arc};

use fnv::FnvHasher;
use parking_lot::Mutex;
use raft_actor::trace::Trace;

/// A hash of the trace lines of any number of nodes, in the order in which the lines arrive. Clones share one
/// hash.
#[derive(Clone, Debug)]
pub struct TraceHash(Arc<Mutex<u64>>);

impl TraceHash {
    /// Creates a hash of no lines.
    pub fn new() -> TraceHash {
        TraceHash(Arc::new(Mutex::new(FnvHasher::default().finish())))
    }

    /// Returns a trace whose lines are added to this hash. Pass it to
    /// [`Cluster::observe`](raft_actor_testkit::cluster::Cluster::observe) or to the builder of a node.
    pub fn trace(&self) -> Trace {
        let hash = self.clone();
        Trace::new(move |line| hash.add(line))
    }

    fn add(&self, line: &str) {
        let mut hash = self.0.lock();
        let mut hasher = FnvHasher::with_key(*hash);
        hasher.write(line.as_bytes());
        hasher.write(b"\n");
        *hash = hasher.finish();
    }

    /// Returns the hash of all lines so far.
    pub fn value(&self) -> u64 {
        *self.0.lock()
    }
}

impl Default for TraceHash {
    fn default() -> TraceHash {
        TraceHash::new()
    }
}
