//! The address of each node, which all groups share.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use super::connection::Channel;
use crate::{
    transport::{PeerLink, Transport, TransportError},
    types::NodeId,
};

/// Knows where the nodes are, and opens connections to them.
pub(super) struct Addresses {
    known: Mutex<BTreeMap<NodeId, String>>,
    transport: Arc<dyn Transport>,
}

impl Addresses {
    pub(super) fn new(known: BTreeMap<NodeId, String>, transport: Arc<dyn Transport>) -> Addresses {
        Addresses { known: Mutex::new(known), transport }
    }

    pub(super) fn known(&self) -> MutexGuard<'_, BTreeMap<NodeId, String>> {
        // Only our own code runs under this lock, so the map is valid even if the lock is poisoned.
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Connects to the known address of a peer. If there is none, or if it fails, tries `listed`: the address
    /// in the member list of a group. A membership change may have added or moved the peer.
    pub(super) async fn connect(
        &self,
        channel: Channel,
        peer: NodeId,
        listed: &str,
    ) -> Result<Box<dyn PeerLink>, TransportError> {
        let known = self.known().get(&peer).filter(|known| *known != listed).cloned();
        let Some(known) = known else { return self.open(channel, peer, listed).await };
        let error = match self.open(channel, peer, &known).await {
            Ok(link) => return Ok(link),
            Err(error) => error,
        };
        let link = self.open(channel, peer, listed).await.map_err(|_| error)?;
        // The program may have set a newer address in the meantime.
        if let Some(address) = self.known().get_mut(&peer).filter(|address| **address == known) {
            listed.clone_into(address);
        }
        Ok(link)
    }

    async fn open(
        &self,
        channel: Channel,
        peer: NodeId,
        address: &str,
    ) -> Result<Box<dyn PeerLink>, TransportError> {
        match channel {
            Channel::Main => self.transport.connect(peer, address).await,
            Channel::Elections => self.transport.connect_for_elections(peer, address).await,
        }
    }
}
