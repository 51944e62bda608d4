//! The methods that a storage, a transport or a runtime leaves out. The status names them, so that no loss of
//! a feature is silent.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, AtomicU32, Ordering},
};

use crate::model::types::Unsupported;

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

impl Method {
    pub fn name(self) -> &'static str {
        METHODS[self as usize].0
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
    pub fn add_if(&self, is_missing: bool, method: Method) {
        self.bits.fetch_or(u32::from(is_missing) << method as u32, Ordering::Relaxed);
    }

    /// Returns the result of `method`. If it is unsupported, adds the method, and returns an empty value.
    pub fn or_default<T: Default>(&self, method: Method, result: Result<T, Unsupported>) -> T {
        self.add_if(result.is_err(), method);
        result.unwrap_or_default()
    }

    pub fn contains(&self, method: Method) -> bool {
        self.bits.load(Ordering::Relaxed) >> method as u32 & 1 == 1
    }

    pub fn names(&self) -> BTreeSet<String> {
        let bits = self.bits.load(Ordering::Relaxed);
        let missing = METHODS.iter().enumerate().filter(|(bit, _)| bits >> bit & 1 == 1);
        missing.map(|(_, (name, _))| (*name).to_owned()).collect()
    }
}
