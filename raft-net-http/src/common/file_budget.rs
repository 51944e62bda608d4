//! Divides the limit on open files, so that clients can't take the file descriptors of the storage, the peers
//! and the probes.

use rustix::process::{Resource, getrlimit};

/// The file descriptors for the storage, outgoing links and the runtime, if the limit is high enough.
const RESERVED_MAX: usize = 512;

/// The maximum number of client connections, even if the system allows more.
const CLIENTS_MAX: usize = 25_600;

#[derive(Clone, Copy)]
pub(crate) struct FileBudget {
    limit: usize,
}

impl FileBudget {
    pub(crate) fn of_this_process() -> FileBudget {
        let limit: Option<u64> = getrlimit(Resource::Nofile).current;
        FileBudget { limit: limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX) }
    }

    /// How many connections each server keeps for peers and probes. Each takes up to two file descriptors.
    pub(crate) fn spare_connections(self) -> usize {
        (self.limit / 16).clamp(8, 512)
    }

    /// How many requests to other nodes may be open. Clients cause them, for example by reading the metrics.
    pub(crate) fn peer_requests(self) -> usize {
        2 * self.spare_connections()
    }

    /// How many connections remain for clients, if the process runs this many servers.
    pub(crate) fn client_connections(self, servers: usize) -> usize {
        let reserved: usize = RESERVED_MAX.min(self.limit / 8 * 3);
        let taken: usize = reserved + self.peer_requests() + servers * 2 * self.spare_connections();
        self.limit.saturating_sub(taken).clamp(8, CLIENTS_MAX)
    }
}
