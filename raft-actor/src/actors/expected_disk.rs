//! Decides whether a connection has reached the right process. A member is an id and a disk, and a transport
//! checks only the id.

use crate::{environment::transport::TransportError, model::types::NodeId};

/// The processes that may be at the other end of the connection to one peer. The default accepts all.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct ExpectedDisk {
    /// The member's disk, which may respond at any address. 0 if it is unknown.
    pub(crate) incarnation: u64,
    /// The only addresses at which another disk may respond, and so be repaired.
    pub(super) replaceable_at: Vec<String>,
    /// The disks that must give way even there.
    pub(super) excluded: Vec<u64>,
    /// The addresses that only another disk has announced, each with that disk.
    pub(super) foreign: Vec<(u64, String)>,
}

impl ExpectedDisk {
    /// Returns the disk at an address. Older releases and some transports report none.
    pub(super) fn disk_at(&self, address: &str, reported: Option<u64>) -> Option<u64> {
        reported.or_else(|| self.foreign.iter().rfind(|it| it.1 == address).map(|it| it.0))
    }

    /// Returns whether `disk` is known not to be that of the member.
    pub(crate) fn is_other(&self, disk: u64) -> bool {
        self.incarnation != 0 && disk != 0 && disk != self.incarnation
    }

    /// Returns an error if a connection to this address must close.
    pub(crate) fn check(
        &self,
        peer: NodeId,
        address: &str,
        reported: Option<u64>,
    ) -> Result<(), TransportError> {
        let other = self.disk_at(address, reported).filter(|disk| self.is_other(*disk));
        let is_replaceable = || self.replaceable_at.iter().any(|it| it == address);
        if other.is_none_or(|disk| !self.excluded.contains(&disk) && is_replaceable()) {
            return Ok(());
        }
        let source = "the process there has another data directory than the member".into();
        Err(TransportError::Unreachable { peer, address: address.to_owned(), source })
    }
}
