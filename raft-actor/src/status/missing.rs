//! Finds the optional methods that a storage, a transport or a runtime lacks, so that no loss is silent.
//!
//! The default of such a method calls [`Method::is_default`]. This also sees through an application's
//! wrapper, and needs no declaration that an existing part would lack.

use std::{
    cell::Cell,
    collections::BTreeSet,
    future::poll_fn,
    pin::pin,
    sync::atomic::{AtomicBool, AtomicU32, Ordering},
};

macro_rules! methods {
    ($($method:ident $name:literal $feature:literal,)*) => {
        #[derive(Clone, Copy, Debug)]
        pub enum Method { $($method),* }
        /// The name of each [`Method`], and the feature that needs it.
        pub const METHODS: &[(&str, &str)] = &[$(($name, $feature)),*];
    };
}

methods! {
    Incarnation "LogState::incarnation" "the detection of a lost disk",
    RecordApplied "LogStorage::record_applied" "local reads after a restart without a leader",
    LastApplied "LogStorage::last_applied" "local reads after a restart without a leader",
    LastHandover "LogStorage::last_handover" "automatic skips after a restart of all nodes",
    LogScrubber "LogStorage::scrubber" "background checks of the log",
    LogErase "LogStorage::erase" "`raftctl purge`",
    SnapshotScrubber "SnapshotStorage::scrubber" "background checks of snapshots",
    SnapshotErase "SnapshotStorage::erase" "the erasure of old snapshots by `raftctl purge`",
    StoredGroups "GroupStorage::stored_groups" "`raftctl purge`, and the wait for a missing volume",
    ProtectReplicas "GroupStorage::protect_replicas" "the protection of a partly missing replica",
    Damage "GroupStorage::damage" "the repair of damaged files",
    Evidence "Transport::evidence" "repairs that need a current leader",
    PollClosed "PeerLink::poll_closed" "an immediate election after a crash of the leader",
    Disk "PeerLink::disk" "the distinction of two processes with one id",
    SpawnApart "Runtime::spawn_apart" "leader tasks that block their thread",
}

thread_local! {
    /// One bit for each default that has run on this thread.
    static DEFAULTS: Cell<u32> = const { Cell::new(0) };
}

impl Method {
    pub fn name(self) -> &'static str {
        METHODS[self as usize].0
    }

    pub(crate) fn is_default(self) {
        DEFAULTS.set(DEFAULTS.get() | 1 << self as u32);
    }
}

/// The methods that the parts of a node lack. The groups of a process share them.
#[derive(Debug, Default)]
pub struct MissingMethods {
    bits: AtomicU32,
    /// Whether the transport is ours, so that it lacks nothing, and no node needs to search for HTTP ports.
    pub(crate) has_http_transport: AtomicBool,
}

impl MissingMethods {
    pub(crate) fn add_if(&self, is_missing: bool, method: Method) {
        self.bits.fetch_or(u32::from(is_missing) << method as u32, Ordering::Relaxed);
    }

    /// Adds the defaults that `call` reaches.
    pub fn probe<T>(&self, call: impl FnOnce() -> T) -> T {
        let outer = DEFAULTS.take();
        let result = call();
        self.bits.fetch_or(DEFAULTS.replace(outer), Ordering::Relaxed);
        result
    }

    /// Adds the defaults that `call` and its future reach.
    pub async fn watch<F: Future>(&self, call: impl FnOnce() -> F) -> F::Output {
        let mut future = pin!(self.probe(call));
        poll_fn(|task| self.probe(|| future.as_mut().poll(task))).await
    }

    pub fn names(&self) -> BTreeSet<String> {
        let bits = self.bits.load(Ordering::Relaxed);
        let missing = METHODS.iter().enumerate().filter(|(bit, _)| bits >> bit & 1 == 1);
        missing.map(|(_, (name, _))| (*name).to_owned()).collect()
    }
}
